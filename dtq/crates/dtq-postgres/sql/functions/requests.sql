-- Applies the requests that transactions.sql has recorded, in the order of their commits.
--
-- A call that looks at the tasks of a queue first *catches up*: it applies requests as chores, in a transaction of its
-- own. That is usually all of them. Claims work off the rest of a large commit, and another call waits only if it
-- depends on those that are left.

-- `_name` is for a queue that has no row yet.
CREATE FUNCTION committed_requests(_queue queues, _name text DEFAULT NULL) RETURNS SETOF requests
LANGUAGE sql STABLE AS $$
    SELECT * FROM requests WHERE queue = coalesce(_name, _queue.name) AND position >= coalesce(_queue.min_change, 0)
    AND NOT is_set_aside(_queue, number) ORDER BY position, number
$$;

CREATE FUNCTION first_commit(_queue queues) RETURNS timestamptz LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN committed_at FROM committed_requests(_queue) LIMIT 1;
END $$;

-- Returns true if a request may keep a task from starting. The expressions select the index `requests_to_act`.
CREATE FUNCTION has_actions(_queue queues) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM requests WHERE queue = _queue.name AND ARRAY[kind] <@ '{cancel,change}'
                   AND coalesce(position, 0) >= coalesce(_queue.min_change, 0) AND NOT is_set_aside(_queue, number));
END $$;

CREATE FUNCTION requests_mentioning(_queue text, _text text, _kinds_in_group text[] DEFAULT '{}')
RETURNS SETOF requests LANGUAGE sql STABLE AS $$
    SELECT * FROM (
        SELECT * FROM requests WHERE task = _text
        UNION ALL SELECT * FROM requests WHERE group_name = _text AND kind = ANY (_kinds_in_group)
        UNION ALL SELECT * FROM requests WHERE idempotency_key = _text
        UNION ALL SELECT * FROM requests WHERE unique_key = _text
    ) AS mentions WHERE queue = _queue
$$;

-- Returns true if a cancellation or a change of one of these tasks may not be applied yet. It may name a call that will
-- be merged.
CREATE FUNCTION have_pending_actions(_queue queues, _ids bigint[]) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF NOT has_actions(_queue) THEN
        RETURN false;
    END IF;
    RETURN EXISTS (
        SELECT FROM unnest(_ids) AS wanted, task_with_id(wanted) AS own, unnest(
            ARRAY[public_id, group_name, idempotency_key, unique_key]
            || ARRAY(SELECT public_id FROM merged_calls WHERE owner = id)) AS text
        WHERE (SELECT true FROM requests_mentioning(_queue.name, text, '{cancel,change}')
               WHERE kind <> 'signal' AND (own.name = ANY (names)) IS NOT FALSE
                 AND NOT is_set_aside(_queue, number) LIMIT 1));
END $$;

-- Returns the tasks with one of two keys under any of these names, the oldest first. As in `KeyLookup`, an idempotency
-- key takes precedence.
CREATE FUNCTION owners_of(_queue int, _names text[], _idempotency_key text, _unique_key text, _at timestamptz)
RETURNS SETOF bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY SELECT id_of(owner)
                 FROM unnest(_names) AS own,
                      owner_of(_queue, '{idempotency}', _idempotency_key, own, _now => _at) AS owner
                 WHERE owner IS NOT NULL LIMIT 1;
    IF FOUND THEN
        RETURN;
    END IF;
    RETURN QUERY SELECT id_of(owner)
                 FROM unnest(_names) AS own,
                      owner_of(_queue, '{unique,unique_for_period}', _unique_key, own, _now => _at) AS owner
                 WHERE owner IS NOT NULL;
    RETURN QUERY SELECT task FROM unnest(_names) AS own, members_of(_queue, _unique_key, own, _merges => true)
                 ORDER BY position;
END $$;

-- Returns the tasks that a request names by an id or a key. If a key has a running task and a successor, a signal goes
-- to the former unless it is ending, and a change to the latter. A cancellation ends the successor first, so that it
-- never becomes ready.
CREATE FUNCTION named_targets(_queue int, _request requests) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    _at pg_catalog.timestamptz := time_of(_request.committed_at);
    _id pg_catalog.text := resolve_id(_request.task);
BEGIN
    IF _id IS NOT NULL THEN
        RETURN ARRAY(SELECT id FROM find_task(_id, _at));
    END IF;
    RETURN ARRAY(SELECT id
                 FROM owners_of(_queue, _request.names, _request.idempotency_key, _request.unique_key, _at)
                      WITH ORDINALITY AS owner (id)
                 ORDER BY _request.kind = 'signal' AND (SELECT NOT accepts_signals(own) OR cancel_reason IS NOT NULL
                                                        FROM task_with_id(owner.id) AS own),
                          CASE _request.kind WHEN 'signal' THEN ordinality ELSE -ordinality END
                 LIMIT CASE WHEN _request.kind <> 'cancel' THEN 1 END);
END $$;

-- Returns the next batch of unfinished tasks for a request that names a group. They come newest first, so that an
-- ordered group does not advance. The expression selects the index `tasks_unfinished_in_groups`.
CREATE FUNCTION group_targets(_queue int, _request requests) RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT id FROM tasks
        WHERE queue = _queue AND has_group AND finished_at IS NULL AND group_name = _request.group_name
          AND -id > -coalesce(_request.cursor, _request.position, 1::bigint << 62)
          AND (_request.names IS NULL OR name = ANY (_request.names))
        ORDER BY -id LIMIT batch_size());
END $$;

CREATE FUNCTION age_of(_at timestamptz) RETURNS bigint RETURN greatest(to_millis(clock()) - to_millis(time_of(_at)), 0);

-- Converts an enqueue request. Its delay counts from the call, so the time since then is subtracted.
CREATE FUNCTION call_of(_request requests, _is_repeated boolean, OUT _call call) LANGUAGE plpgsql AS $$
BEGIN
    _call := jsonb_populate_record(NULL::call, _request.body);
    _call.public_id := _request.task;
    _call.position := _request.task_position;
    _call.committed_at := _request.committed_at;
    _call.age_ms := age_of(_request.called_at);
    _call.delay_ms := _call.delay_ms - _call.age_ms;
    -- The task has been ready since its commit, the end of its delay or its due time, whichever is latest.
    _call.waited_ms := greatest(
        least(age_of(_request.committed_at), -_call.delay_ms, to_millis(clock()) - _call.due_at_ms), 0);
    _call.is_repeated := _is_repeated;
END $$;

-- Enqueues consecutive requests together. They may come from different clients, so only the store can find repeated
-- keys.
--
-- Of the calls with the same keys and options, only the first and the last can have an effect. The others just get the
-- last one's task.
CREATE FUNCTION apply_calls(_queue queues, _numbers bigint[], _deadline timestamptz) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    _own record;
    _calls call[];
    _payloads bytea[];
    _seen text[] := '{}';
    _contested int[] := '{}';
    _applied bigint[];  -- the numbers of `_calls`
    _folded_into bigint[];  -- for each request, one of `_applied`
    _outcomes jsonb;
    _owners text;
BEGIN
    FOR _own IN
        SELECT request, keys, number, first_value(number) OVER alike AS first, last_value(number) OVER alike AS last
        FROM unnest(_numbers) WITH ORDINALITY AS own (wanted), LATERAL (
            SELECT *, requests AS request, array_remove(ARRAY[idempotency_key, unique_key], NULL) AS keys
            FROM requests WHERE number = wanted LIMIT 1) AS found
        WINDOW alike AS (PARTITION BY CASE WHEN coalesce(idempotency_key, unique_key) IS NULL THEN number END,
                                      idempotency_key, unique_key,
                                      body - '{payload_hash,other_hashes,metadata}'::text[],
                                      CASE WHEN idempotency_key IS NOT NULL THEN body -> 'payload_hash' END,
                                      -- These keys can expire between two commits.
                                      CASE WHEN body ?| '{unique_period_ms,idempotency_key}' THEN position END
                         ORDER BY ordinality ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING)
        ORDER BY ordinality
    LOOP
        _folded_into := array_append(_folded_into, CASE _own.number WHEN _own.first THEN _own.first ELSE _own.last END);
        CONTINUE WHEN _own.number NOT IN (_own.first, _own.last);
        _calls := array_append(_calls, call_of(_own.request, _own.keys && _seen));
        _payloads := array_append(_payloads, (_own.request).payload);
        _applied := array_append(_applied, _own.number);
        _seen := _seen || _own.keys;
    END LOOP;
    IF cardinality(_folded_into) IS DISTINCT FROM cardinality(_numbers) THEN
        -- An operator has just discarded one.
        RETURN false;
    ELSIF _seen <> '{}' THEN
        _contested := contested_calls(_queue.id, _calls);
    END IF;

    _outcomes := insert_calls(_queue, _calls, _payloads, _contested, _depth => NULL, _deadline => _deadline);
    _applied := _applied[:jsonb_array_length(_outcomes)];
    IF _contested <> '{}' THEN
        WITH merged AS (
            SELECT request.task, owner.id, owner.public_id,
                   owner.ordering IS DISTINCT FROM 'merge' AND owner.payload_hash <> hash AS is_ignored
            FROM jsonb_array_elements(_outcomes) WITH ORDINALITY,
                 task_with_id(id_of(coalesce(value ->> 'owner', value #>> '{}'))) AS owner,
                 unnest(array_positions(_folded_into, _applied[ordinality])) AS place,
                 LATERAL (SELECT task, (body -> 'payload_hash')::bigint AS hash FROM requests
                          WHERE number = _numbers[place] LIMIT 1) AS request
            WHERE owner.id <> _numbers[place]
        ), inserted AS (
            INSERT INTO merged_calls (public_id, owner) SELECT task, id FROM merged
        )
        SELECT string_agg(DISTINCT public_id, ', ') INTO _owners FROM merged WHERE is_ignored;
        PERFORM warn('enqueues in transactions found existing tasks that have different arguments: ' || _owners)
        WHERE _owners IS NOT NULL;
    END IF;
    DELETE FROM requests
    WHERE number = ANY (_numbers) AND _folded_into[array_position(_numbers, number)] = ANY (_applied);
    RETURN cardinality(_applied) = cardinality(_calls);
END $$;

-- Applies any other request. Returns false if it has not reached all tasks of its group yet. Its caller has gone, so
-- the audit log gets what a task has refused.
CREATE FUNCTION apply_request(_queue int, _number bigint, _deadline timestamptz) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _request requests := requests FROM requests WHERE number = _number;
    _action action := jsonb_populate_record(NULL::action, _request.body);
    _audit jsonb := _request.body -> 'audit';
    _is_for_group boolean := _request.task IS NULL AND _request.group_name IS NOT NULL;
    _ids bigint[] := CASE WHEN _is_for_group THEN group_targets(_queue, _request)
                          ELSE named_targets(_queue, _request) END;
    _outcomes jsonb[];
    _applied bigint;
    _refused text[];
BEGIN
    IF _request.kind = 'signal' AND _ids = '{}' THEN
        -- The workflow has ended since the call, and has released its key.
        _ids := ARRAY(SELECT id FROM tasks WHERE id = (_request.body -> 'recipient')::bigint);
    END IF;
    -- A request that was set aside must not reach a later task with its key.
    _ids := ARRAY(SELECT id FROM unnest(_ids) WITH ORDINALITY AS own (id)
                  WHERE (id > _request.position AND _request.task IS NULL) IS NOT TRUE
                  GROUP BY id ORDER BY min(ordinality));
    IF _request.kind IN ('cancel', 'change') THEN
        _action.delay_ms := _action.delay_ms - age_of(_request.called_at);
        _outcomes := apply_action(_ids, _action, CASE WHEN _is_for_group THEN _deadline END);
        SELECT count(*) FILTER (WHERE own ->> 'outcome' IN ('done', 'requested')),
               array_agg(format('%s (%s)', (SELECT public_id FROM tasks WHERE id = _ids[ordinality]),
                                coalesce(own ->> 'other', own ->> 'outcome')))
                   FILTER (WHERE own ->> 'outcome' IN ('unchangeable', 'protected', 'too_late'))
        INTO _applied, _refused FROM unnest(_outcomes) WITH ORDINALITY AS outcomes (own);
    ELSIF _request.kind = 'signal' THEN
        PERFORM apply_signal(_queue, lock_task(_ids[1]), _request);
    ELSIF _ids <> '{}' THEN
        PERFORM finish_if_completed(lock_task(_ids[1]));
    END IF;

    IF _refused IS NOT NULL THEN
        _audit := _audit || jsonb_build_object(
            'target', format('%s; %s refused, such as %s', _audit ->> 'target', cardinality(_refused), _refused[1]));
    END IF;
    IF _applied > 0 OR _refused IS NOT NULL THEN
        PERFORM write_audit(_queue, _audit, _applied);
    END IF;
    IF cardinality(_ids) = batch_size() OR cardinality(_outcomes) < cardinality(_ids) THEN
        UPDATE requests SET cursor = _ids[cardinality(_outcomes)] WHERE number = _number;
        RETURN false;
    END IF;
    DELETE FROM requests WHERE number = _number;
    RETURN true;
END $$;

CREATE FUNCTION requests_per_call() RETURNS int IMMUTABLE RETURN 512;

-- Sets aside the next requests that share a task, a key or a group with one that is set aside, so that they keep their
-- order. New tasks do not wait for each other in a group without an order. Returns true if there were any.
CREATE FUNCTION set_followers_aside(_queue queues, _now timestamptz) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    WITH other AS MATERIALIZED (
        SELECT request.*, retry_at
        FROM failed_chores, LATERAL (SELECT * FROM requests WHERE number = items[1] LIMIT 1) AS request
        WHERE failed_chores.queue = _queue.id AND cardinality(items) = 1 AND retry_at > _now
        ORDER BY failed_chores.number
    )
    INSERT INTO failed_chores (queue, kind, items, retry_at)
    SELECT _queue.id, own.kind, ARRAY[own.number], earlier.retry_at
    FROM (SELECT * FROM committed_requests(_queue) LIMIT requests_per_call()) AS own, LATERAL (
        SELECT retry_at FROM other WHERE (other.position, other.number) < (own.position, own.number)
          AND (ARRAY[other.task, other.idempotency_key, other.unique_key]
               && ARRAY[own.task, own.idempotency_key, own.unique_key]
               OR other.group_name = own.group_name
                  AND (own.task IS NULL OR other.task IS NULL OR own.body ->> 'ordering' <> 'merge'))
        LIMIT 1) AS earlier;
    RETURN FOUND;
END $$;

-- Applies a batch. Returns false if requests may be left. The caller holds the lock of the queue.
CREATE FUNCTION apply_requests(_queue queues, OUT _is_done boolean) LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _chores chore[];
BEGIN
    IF _queue.set_aside IS NOT NULL THEN
        _queue := update_set_aside(_queue.id);
    END IF;
    -- Consecutive enqueues form one chore.
    SELECT coalesce(array_agg(chore), '{}'),
           (sum(size) < requests_per_call() AND sum(bytes) < batch_bytes()) IS NOT FALSE
    INTO _chores, _is_done FROM (
        SELECT (kind, array_agg(number ORDER BY position, number))::chore, count(*), sum(bytes) FROM (
            SELECT position, number, kind, bytes, sum(bytes) OVER earlier - bytes AS bytes_before,
                   count(*) FILTER (WHERE kind <> 'enqueue') OVER earlier AS actions
            FROM (SELECT *, coalesce(length(payload), 0) AS bytes
                  FROM committed_requests(_queue) LIMIT requests_per_call()) AS first
            WINDOW earlier AS (ROWS UNBOUNDED PRECEDING)) AS counted
        WHERE bytes_before < batch_bytes()
        GROUP BY actions, kind ORDER BY actions, kind = 'enqueue') AS runs (chore, size, bytes);
    -- This comes second, so that it sees every request of the batch.
    IF (_queue.set_aside <> '{}') IS TRUE AND set_followers_aside(_queue, _now) THEN
        PERFORM update_set_aside(_queue.id);
        _is_done := false;
        RETURN;
    END IF;
    _is_done := do_chores(_queue, _chores) AND _is_done;
    IF cardinality(_chores) = 1 AND _chores[1].kind = 'enqueue' THEN
        -- Their commits have announced these tasks, and a second message would make the store seem busy.
        PERFORM forget_work(_queue.id, 'tasks');
    END IF;
END $$;

-- Returns those of the queues that have requests to apply. A user who may only read sees the tasks as they are.
CREATE FUNCTION queues_behind(_names text[]) RETURNS text[] LANGUAGE plpgsql STRICT AS $$
BEGIN
    RETURN array_agg(own_name) FROM unnest(_names) AS own_name LEFT JOIN queue_with_name(own_name) AS own ON true
    WHERE (SELECT true FROM committed_requests(own, own_name)
           WHERE NOT current_setting('transaction_read_only')::boolean
             AND has_table_privilege('requests', 'DELETE') LIMIT 1);
END $$;

-- Returns true if a request may concern a task that a call names. Any text in the call may be an id, a key or a group,
-- and a request may name the same task in another way. A new task in a group concerns only the calls that list that
-- group, or that follow it.
-- With `_set_aside`, only the requests that are set aside count, and otherwise only the others.
CREATE FUNCTION are_mentioned(_queue queues, _input jsonb, _set_aside boolean DEFAULT false) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    _kinds text[] := '{cancel,change,signal}'::text[]
        || CASE WHEN _input ? 'group' OR _input @? '$.**.ordering ? (@ != "merge")'
                THEN '{enqueue,complete}'::text[] END;
BEGIN
    RETURN EXISTS (
        WITH texts AS (
            SELECT DISTINCT resolve_id(value #>> '{}') AS text
            FROM jsonb_path_query(_input, 'strict $.** ? (@.type() == "string")') AS value
        ), related AS (
            SELECT unnest(ARRAY[public_id, group_name, idempotency_key, unique_key]
                          || ARRAY(SELECT public_id FROM merged_calls WHERE owner = id))
            FROM texts, LATERAL (
                SELECT * FROM tasks WHERE public_id = text
                UNION ALL
                SELECT task.* FROM keys, task_with_id(id_of(keys.owner)) AS task
                WHERE keys.queue = _queue.id AND key = text) AS named
        )
        SELECT FROM (SELECT text FROM texts UNION TABLE related) AS own
        WHERE (SELECT true FROM requests_mentioning(_queue.name, own.text, _kinds)
               -- A settlement applies the completion of its task itself.
               WHERE is_set_aside(_queue, number) = _set_aside
                 AND NOT (kind = 'complete' AND _input ? 'settlements') LIMIT 1));
END $$;

-- Returns true if a direct call would overtake a request that is set aside, with its key or in its ordered group.
CREATE FUNCTION would_overtake(_queue queues, _call call) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN _call.committed_at IS NULL AND are_mentioned(_queue, _set_aside => true, _input => jsonb_build_array(
        _call.idempotency_key, _call.unique_key,
        CASE WHEN _call.ordering <> 'merge'
             THEN jsonb_build_object('ordering', _call.ordering, 'group_name', _call.group_name) END));
END $$;

-- Returns true if the remaining requests can change the outcome of a call, other than by the order of unrelated tasks.
-- `claim_reply` checks a claim afterwards.
CREATE FUNCTION depends_on_requests(_queue queues, _operation text, _input jsonb) RETURNS boolean
RETURN CASE WHEN _operation IN ('claim', 'claim_resumptions') OR _operation = 'may_start' AND NOT has_actions(_queue)
            THEN false
            -- Only a call with a key or an order has a hash.
            WHEN _operation = 'enqueue' AND NOT _input @? '$.calls[*].payload_hash' THEN false
            WHEN _input @> '{"is_exhaustive": true}' AND NOT _input ?| '{group,key}' THEN true
            ELSE are_mentioned(_queue, _input) END;

-- Applies a batch of requests. `_must_wait` is true if the call depends on some that are left.
CREATE FUNCTION catch_up(_name text, _operation text, _input jsonb, _events_to_keep bigint,
                         OUT _has_more boolean, OUT _must_wait boolean) LANGUAGE plpgsql AS $$
DECLARE
    _queue queues := queue_named(_name);
BEGIN
    IF _operation NOT IN ('claim', 'claim_resumptions') THEN
        -- One request for a large group is as much work as a large commit.
        _has_more := (SELECT cursor FROM committed_requests(_queue) LIMIT 1) IS NOT NULL
            OR EXISTS (SELECT FROM committed_requests(_queue) OFFSET requests_per_call());
        IF _has_more AND NOT depends_on_requests(_queue, _operation, _input) THEN
            RETURN;
        END IF;
    END IF;
    _queue := create_and_lock(_queue);
    _has_more := NOT apply_requests(_queue);
    _must_wait := _has_more AND depends_on_requests(_queue, _operation, _input);
    PERFORM clean_up_after_enqueue(_queue, _cleaned_at => NULL, _events_to_keep => _events_to_keep);
END $$;

-- The limit keeps a huge commit from stopping the calls that would report it.
CREATE FUNCTION pending_calls(_queue queues) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN count(*) FROM (SELECT kind FROM committed_requests(_queue) LIMIT 500000) AS first WHERE kind = 'enqueue';
END $$;

-- Like `counts_of`, but calls that have not been applied yet count as queued.
CREATE FUNCTION counts_with_requests(_queue queues, OUT _counts jsonb) LANGUAGE plpgsql STABLE AS $$
BEGIN
    _counts := counts_of(_queue);
    _counts := _counts
        || jsonb_build_object('queued', coalesce((_counts -> 'queued')::bigint, 0) + pending_calls(_queue));
END $$;

-- A loose index scan adds the queues that have only requests so far.
CREATE FUNCTION queue_names() RETURNS SETOF text LANGUAGE sql STABLE AS $$
    WITH RECURSIVE requested (name) AS (
        SELECT '' COLLATE "C"
        UNION ALL
        SELECT next.queue FROM requested, LATERAL (
            SELECT queue FROM requests
            WHERE queue > requested.name AND position IS NOT NULL ORDER BY queue LIMIT 1) AS next
    )
    SELECT name FROM queues UNION SELECT name FROM requested WHERE name <> '' ORDER BY name
$$;
