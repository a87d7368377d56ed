-- Applies the requests that transactions.sql has recorded, in the order of their commits.
--
-- Each call that looks at a queue first *catches up*: it applies a batch of requests in a transaction of its own. That is usually all
-- of them. After a very large commit, it continues only while it depends on those that are left.

CREATE FUNCTION committed_requests(_queue queues) RETURNS SETOF requests LANGUAGE sql STABLE AS $$
    SELECT * FROM requests WHERE queue = _queue.name AND position >= coalesce(_queue.min_change, 0) ORDER BY position, number
$$;

CREATE FUNCTION first_commit(_queue queues) RETURNS timestamptz LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN committed_at FROM committed_requests(_queue) LIMIT 1;
END $$;

-- The requests that can keep a task from starting. The expressions select the index `requests_to_act`.
CREATE FUNCTION committed_actions(_queue queues) RETURNS SETOF requests LANGUAGE sql STABLE AS $$
    SELECT * FROM requests
    WHERE queue = _queue.name AND ARRAY[kind] <@ '{cancel,change}' AND coalesce(position, 0) >= coalesce(_queue.min_change, 0)
$$;

CREATE FUNCTION requests_mentioning(_queue text, _text text) RETURNS SETOF requests LANGUAGE sql STABLE AS $$
    SELECT * FROM (
        SELECT * FROM requests WHERE task = _text UNION ALL SELECT * FROM requests WHERE group_name = _text
        UNION ALL SELECT * FROM requests WHERE idempotency_key = _text UNION ALL SELECT * FROM requests WHERE unique_key = _text
    ) AS mentions WHERE queue = _queue
$$;

-- Returns the tasks with one of two keys under any of these names, the oldest first. As in `KeyLookup`, an idempotency key takes precedence.
CREATE FUNCTION owners_of(_queue int, _names text[], _idempotency_key text, _unique_key text, _at timestamptz) RETURNS SETOF bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY SELECT id_of(owner) FROM unnest(_names) AS own, owner_of(_queue, '{idempotency}', _idempotency_key, own, _now => _at) AS owner
                 WHERE owner IS NOT NULL LIMIT 1;
    IF FOUND THEN
        RETURN;
    END IF;
    RETURN QUERY SELECT id_of(owner) FROM unnest(_names) AS own, owner_of(_queue, '{unique,unique_for_period}', _unique_key, own, _now => _at) AS owner
                 WHERE owner IS NOT NULL;
    RETURN QUERY SELECT task FROM unnest(_names) AS own, members_of(_queue, _unique_key, own, _merges => true) ORDER BY position;
END $$;

-- Returns the tasks that a request names by an id or a key. If a key has a running task and a successor, a signal goes to the former
-- and a change to the latter. A cancellation ends the successor first, so that it never becomes ready.
CREATE FUNCTION named_targets(_queue int, _request requests) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    _at pg_catalog.timestamptz := time_of(_request.committed_at);
    _id pg_catalog.text := resolve_id(_request.task);
BEGIN
    IF _id IS NOT NULL THEN
        RETURN ARRAY(SELECT id FROM find_task(_id, _at));
    END IF;
    RETURN ARRAY(SELECT id FROM owners_of(_queue, _request.names, _request.idempotency_key, _request.unique_key, _at) WITH ORDINALITY AS owner (id)
                 ORDER BY CASE _request.kind WHEN 'signal' THEN ordinality ELSE -ordinality END
                 LIMIT CASE WHEN _request.kind <> 'cancel' THEN 1 END);
END $$;

-- Returns the next batch of unfinished tasks for a request that names a group. They come newest first, so that an ordered group does
-- not advance.
CREATE FUNCTION group_targets(_queue int, _request requests) RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT id FROM tasks
        WHERE nullif(group_name, '') = _request.group_name AND queue = _queue AND status <= 'running'
          AND (_request.names IS NULL OR name = ANY (_request.names))
          AND (nullif(name, ''), id) < (coalesce(_request.cursor_name, after_all_names()), coalesce(_request.cursor_id, 0))
        ORDER BY nullif(name, '') DESC, id DESC LIMIT batch_size());
END $$;

CREATE FUNCTION age_of(_at timestamptz) RETURNS bigint RETURN greatest(to_millis(clock()) - to_millis(time_of(_at)), 0);

-- Converts an enqueue request. Its delay counts from the call, so the time since then is subtracted.
CREATE FUNCTION call_of(_request requests, _is_repeated boolean, OUT _call call) LANGUAGE plpgsql AS $$
BEGIN
    _call := jsonb_populate_record(NULL::call, _request.body);
    _call.public_id := _request.task;
    _call.committed_at := _request.committed_at;
    _call.age_ms := age_of(_request.called_at);
    _call.delay_ms := _call.delay_ms - _call.age_ms;
    -- The task has been ready since its commit, the end of its delay or its due time, whichever is latest.
    _call.waited_ms := greatest(least(age_of(_request.committed_at), -_call.delay_ms, to_millis(clock()) - _call.due_at_ms), 0);
    _call.is_repeated := _is_repeated;
END $$;

-- Enqueues consecutive requests together. They may come from different clients, so only the store can find repeated keys.
CREATE FUNCTION apply_calls(_queue queues, _requests requests[]) RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    _request requests;
    _calls call[];
    _payloads bytea[];
    _keys text[];
    _seen text[] := '{}';
    _contested int[] := '{}';
    _outcomes json;
BEGIN
    FOREACH _request IN ARRAY _requests LOOP
        _keys := array_remove(ARRAY[_request.idempotency_key, _request.unique_key,
                                    CASE WHEN _request.body ->> 'ordering' <> 'merge' THEN _request.group_name END], NULL);
        _calls := array_append(_calls, call_of(_request, _keys && _seen));
        _payloads := array_append(_payloads, _request.payload);
        _seen := _seen || _keys;
    END LOOP;
    IF _seen <> '{}' THEN
        _contested := contested_calls(_queue.id, _calls);
    END IF;

    _outcomes := insert_calls(_queue, _calls, _payloads, _contested, _depth => NULL);
    IF _contested <> '{}' THEN
        INSERT INTO merged_calls (public_id, owner)
        SELECT _calls[ordinality].public_id, owner.id
        FROM json_array_elements(_outcomes) WITH ORDINALITY, task_with_id(id_of(value ->> 'owner')) AS owner;
    END IF;
END $$;

-- Applies a cancellation, a change or a signal. Its caller has gone, so the audit log gets what a task has refused.
CREATE FUNCTION apply_to_tasks(_queue int, _request requests, _ids bigint[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _action action := jsonb_populate_record(NULL::action, _request.body);
    _audit jsonb := _request.body -> 'audit';
    _id bigint;
    _task tasks;
    _outcome jsonb;
    _applied bigint := 0;
    _refused text[];
BEGIN
    _action.delay_ms := _action.delay_ms - age_of(_request.called_at);
    FOREACH _id IN ARRAY _ids LOOP
        _task := lock_task(_id);
        IF _request.kind = 'signal' THEN
            IF accepts_signals(_task) THEN
                PERFORM append_signal(_task, _request.payload, age_of(_request.committed_at));
            END IF;
            CONTINUE;
        END IF;
        _outcome := refusal(_task, _action, _seen_finished_at => NULL);
        IF _outcome IS NULL THEN
            _outcome := apply_action(_task, _action, _payload => NULL);
        END IF;
        IF _outcome ->> 'outcome' IN ('done', 'requested') THEN
            _applied := _applied + 1;
        ELSIF _outcome ->> 'outcome' IN ('unchangeable', 'protected', 'too_late') THEN
            _refused := _refused || format('%s (%s)', _task.public_id, coalesce(_outcome ->> 'other', _outcome ->> 'outcome'));
        END IF;
    END LOOP;

    IF _refused IS NOT NULL THEN
        _audit := _audit || jsonb_build_object('target', format('%s; %s refused, such as %s', _audit ->> 'target', cardinality(_refused), _refused[1]));
    END IF;
    IF _applied > 0 OR _refused IS NOT NULL THEN
        PERFORM write_audit(_queue, _audit, _applied);
    END IF;
END $$;

-- Applies a request other than an enqueue. Returns how many tasks it has reached. After a full batch, the request remains.
CREATE FUNCTION apply_request(_queue int, _request requests) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    _ids bigint[];
BEGIN
    IF _request.kind = 'complete' THEN
        PERFORM finish_if_completed(lock_task(id_of(_request.task)));
        RETURN 1;
    END IF;
    _ids := CASE WHEN _request.group_name IS NULL THEN named_targets(_queue, _request) ELSE group_targets(_queue, _request) END;
    PERFORM apply_to_tasks(_queue, _request, _ids);
    IF cardinality(_ids) = batch_size() THEN
        UPDATE requests SET (cursor_name, cursor_id) = (SELECT name, id FROM task_with_id(_ids[batch_size()])) WHERE number = _request.number;
    END IF;
    RETURN cardinality(_ids);
END $$;

-- Applies a batch. Returns false if requests may be left. The caller holds the lock of the queue.
CREATE FUNCTION apply_requests(_queue queues) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _tasks_left int := 2 * batch_size();
    _bytes_left bigint := batch_bytes();
    _request requests;
    _calls requests[];
    _reached int;
    _applied bigint[];
    _is_done boolean := true;
BEGIN
    FOR _request IN SELECT * FROM committed_requests(_queue) LOOP
        _is_done := _tasks_left > 0 AND _bytes_left > 0;
        EXIT WHEN NOT _is_done;
        IF _request.kind = 'enqueue' THEN
            _calls := array_append(_calls, _request);
            _reached := 1;
        ELSE
            PERFORM apply_calls(_queue, _calls);
            _calls := NULL;
            _reached := apply_request(_queue.id, _request);
            _is_done := _reached < batch_size();
            EXIT WHEN NOT _is_done;
        END IF;
        _applied := array_append(_applied, _request.number);
        _tasks_left := _tasks_left - greatest(_reached, 1);
        _bytes_left := _bytes_left - coalesce(length(_request.payload), 0);
    END LOOP;
    PERFORM apply_calls(_queue, _calls);
    DELETE FROM requests WHERE number = ANY (_applied);

    IF NOT _is_done THEN
        PERFORM note_work(_queue.id);
    ELSIF cardinality(_applied) = 1 AND _calls IS NOT NULL THEN
        -- Its commit has announced this task, and a second message would make the queue seem busy.
        PERFORM forget_work('tasks');
    END IF;
    RETURN _is_done;
END $$;

-- Returns the queues in which a call must catch up. A user who may only read sees the tasks as they are.
CREATE FUNCTION queues_behind(_operation text, _queue queues, _input jsonb, OUT _names text[]) LANGUAGE plpgsql AS $$
BEGIN
    -- `locks` is false for plain successes, see `settle`.
    IF _operation IN ('report', 'heartbeat', 'declare', 'add_to_series', 'series', 'due_kept_steps') OR _input -> 'locks' = 'false' THEN
        _names := '{}';
    ELSIF _queue.name IS NOT NULL AND NOT _input ? 'other_queues' THEN
        _names := ARRAY(SELECT queue FROM committed_requests(_queue) LIMIT 1);
    ELSE
        _names := CASE
            WHEN _queue.name IS NOT NULL THEN _queue.name || texts(_input -> 'other_queues')
            WHEN _operation = 'get' THEN ARRAY[queue_of(_input #>> '{}')]
            WHEN _operation = 'next_work' THEN texts(_input -> 'names')
            WHEN _operation IN ('cancellations', 'events') THEN texts(_input -> 'queues') END;
        _names := ARRAY(SELECT own FROM unnest(_names) AS own, queue_named(own) AS named WHERE (SELECT true FROM committed_requests(named) LIMIT 1));
    END IF;
    IF _names <> '{}' AND (current_setting('transaction_read_only')::boolean OR NOT has_table_privilege('requests', 'DELETE')) THEN
        _names := '{}';
    END IF;
END $$;

-- Returns true if the remaining requests can change the outcome of a call, other than by the order of unrelated tasks.
CREATE FUNCTION depends_on_requests(_operation text, _queue queues, _input jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF _operation IN ('claim', 'claim_resumptions') THEN
        -- A claim may proceed with up to a batch of actions left, because `has_overtaken_action` checks them afterwards.
        RETURN EXISTS (SELECT FROM committed_actions(_queue) OFFSET batch_size());
    ELSIF _operation = 'may_start' AND NOT EXISTS (SELECT FROM committed_actions(_queue)) THEN
        RETURN false;
    ELSIF _operation IN ('list', 'search', 'count') AND NOT _input ?| '{group,key}' THEN
        RETURN true;
    END IF;

    -- Any text in the call may be an id, a key or a group. A request may name the same task in another way.
    RETURN EXISTS (
        WITH texts AS (
            SELECT DISTINCT resolve_id(value #>> '{}') AS text FROM jsonb_path_query(_input, 'strict $.** ? (@.type() == "string")') AS value
        ), related AS (
            SELECT unnest(ARRAY[public_id, group_name, idempotency_key, unique_key]) FROM texts, LATERAL (
                SELECT * FROM tasks WHERE public_id = text
                UNION ALL SELECT task.* FROM keys, task_with_id(id_of(keys.owner)) AS task WHERE keys.queue = _queue.id AND key = text) AS named
        )
        SELECT FROM (SELECT text FROM texts UNION ALL TABLE related) AS own
        WHERE (SELECT true FROM requests_mentioning(_queue.name, own.text) LIMIT 1));
END $$;

-- Applies a batch in the first of the queues `_behind`. Removes that queue from the list once the call may proceed.
-- `_locks` is the result of `locks_for_repeat`.
CREATE FUNCTION catch_up(_operation text, _input jsonb, _deadline timestamptz, _events_to_keep bigint, INOUT _locks int[], INOUT _behind text[])
LANGUAGE plpgsql AS $$
DECLARE
    _queue queues := queue_named(_behind[1]);
    _is_done boolean;
BEGIN
    IF clock_timestamp() > _deadline THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format(
            'queue %s is still applying a large number of calls from transactions; try again in a moment', _queue.name);
    END IF;

    _queue := lock_queue(coalesce(_queue.id, (create_queue(_queue.name)).id));
    _is_done := apply_requests(_queue);
    _locks := locks_for_repeat(_locks, _queue.id);
    IF _locks IS NULL THEN
        PERFORM clean_up_after(late_cleanup_pause('enqueue', _queue), _queue.id, _cleaned_at => NULL, _events_to_keep => _events_to_keep),
                announce_noted_work(_queue);
        IF _is_done OR NOT depends_on_requests(_operation, _queue, _input) THEN
            _behind := _behind[2:];
        END IF;
    END IF;
END $$;

-- Returns true if a cancellation or a change that is not applied yet may concern a task that a claim has started.
CREATE FUNCTION has_overtaken_action(_queue queues, _started bigint[]) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _action requests;
BEGIN
    FOR _action IN SELECT * FROM committed_actions(_queue) LOOP
        IF _started && named_targets(_queue.id, _action)
           OR _action.group_name IN (SELECT group_name FROM unnest(_started) AS own, task_with_id(own)) THEN
            RETURN true;
        END IF;
    END LOOP;
    -- After a loop, FOUND says whether it has run at all.
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    -- An action may also name a call that will be merged into such a task.
    RETURN EXISTS (SELECT FROM unnest(_started) AS own, task_with_id(own), unnest(ARRAY[idempotency_key, unique_key]) AS key
                   WHERE (SELECT true FROM requests_mentioning(_queue.name, key) LIMIT 1));
END $$;

CREATE FUNCTION pending_calls(_queue queues) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN count(*) FROM committed_requests(_queue) WHERE kind = 'enqueue';
END $$;

-- Like `counts_of`, but calls that have not been applied yet count as queued.
CREATE FUNCTION counts_with_requests(_queue queues, OUT _counts jsonb) LANGUAGE plpgsql STABLE AS $$
BEGIN
    _counts := counts_of(_queue);
    _counts := _counts || jsonb_build_object('queued', coalesce((_counts -> 'queued')::bigint, 0) + pending_calls(_queue));
END $$;

-- A loose index scan adds the queues that have only requests so far.
CREATE FUNCTION queue_names() RETURNS SETOF text LANGUAGE sql STABLE AS $$
    WITH RECURSIVE requested (name) AS (
        SELECT '' COLLATE "C"
        UNION ALL
        SELECT next.queue FROM requested, LATERAL (
            SELECT queue FROM requests WHERE queue > requested.name AND position IS NOT NULL ORDER BY queue LIMIT 1) AS next
    )
    SELECT name FROM queues UNION SELECT name FROM requested WHERE name <> '' ORDER BY name
$$;
