-- `TaskStore::enqueue`.
--
-- Calls are inserted together, in one statement. Only those that may meet another task or the depth limit are handled
-- one by one. The *outcome* of a call is one of these JSON values:
--
--   "default:5-1700000000000-17"                              the id of its new task
--   {"owner": .., "other_arguments": .., "in_progress": ..,  the task that owns its key
--    "conflict": ..}
--   {"depth": .., "limit": ..}                                the queue is full
--   null                                                      it would overtake a request that is set aside

-- A task to enqueue. Most fields are columns of `tasks`.
CREATE TYPE call AS (
    name text, group_name text, priority int, metadata jsonb, on_failure jsonb,
    delay_ms bigint, due_at_ms bigint, age_ms bigint, max_wait_ms bigint,
    max_attempts bigint, max_crashes bigint, timeout_ms bigint, retention_ms bigint, ttl_ms bigint, dead_letter boolean,
    workflow boolean, idempotency_key text, key_retention_ms bigint,
    unique_key text, unique_period_ms bigint, ordering text,
    payload_hash bigint, has_secrets boolean, schedule text, is_step boolean,
    -- Only in a transaction. `waited_ms` is how long it has been ready.
    public_id text, position bigint, committed_at timestamptz, waited_ms bigint,
    is_repeated boolean,  -- an earlier call of the request has one of its keys
    other_hashes bigint[], replaces_failed boolean, submitter text, order_name text, keeps_record boolean, refusal text
);

CREATE FUNCTION is_new_task(_outcome json) RETURNS boolean IMMUTABLE RETURN json_typeof(_outcome) = 'string';

-- Returns when a call's task becomes ready: now, unless it has a delay or a later time. It uses `_now` only once, so
-- Postgres can inline it with any argument, instead of planning it for each call.
CREATE FUNCTION due_time(_call call, _now timestamptz) RETURNS timestamptz STABLE
RETURN greatest(_now + greatest(millis(_call.delay_ms), '0'), from_millis(_call.due_at_ms));

-- Returns NULL if the call has no time to live. That began `age_ms` ago, if the call comes from a transaction.
CREATE FUNCTION expiry_of(_call call, _now timestamptz) RETURNS timestamptz STABLE
RETURN _now + millis(_call.ttl_ms - coalesce(_call.age_ms, 0));

-- Returns the indexes of the calls that follow another call or a task in their order. One that merges after a delay is
-- `delayed` first, and `as_promoted` lets it wait.
CREATE FUNCTION following_calls(_queue int, _calls call[], _now timestamptz) RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT index FROM (
            SELECT *, row_number() OVER (PARTITION BY name, merges, key ORDER BY index) AS place FROM (
                SELECT ordinality AS index, coalesce(order_name, name) AS name, ordering = 'merge' AS merges,
                       order_key(ordering, unique_key, coalesce(group_name, '')) COLLATE "C" AS key
                FROM unnest(_calls) WITH ORDINALITY WHERE ordering IS NOT NULL) AS ordered) AS own
        WHERE NOT (merges AND due_time(_calls[index], _now) > _now)
          AND (place > 1 OR (SELECT true FROM order_members
                             WHERE (queue, merges, key, name) = (_queue, own.merges, own.key, own.name)
                             ORDER BY position DESC LIMIT 1)));
END $$;

-- The columns of a new task that are not simply those of its call.
CREATE TYPE placement AS (
    id bigint, new_public_id text, enqueued_at timestamptz, waiting_since timestamptz, status status, level int,
    new_position bigint, due_at timestamptz, expires_at timestamptz, timer_at timestamptz, due_is_absolute boolean,
    order_position bigint
);

-- Inserts tasks whose keys are free, and returns their ids. A task waits if its order already has one (order.sql), and
-- with `_must_wait` in any case.
CREATE FUNCTION insert_tasks(_queue queues, _calls call[], _payloads bytea[], _must_wait boolean DEFAULT false)
RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _call call;
    _number bigint;
    _new placement;
    _placements placement[];
    _followers bigint[];
    _ids text[] := '{}';
    -- The same ids, by status.
    _queued text[];
    _delayed text[];
    _waiting text[];
    _lanes lane[];
    _with_keys bigint[];
    _with_order bigint[];
BEGIN
    FOREACH _call IN ARRAY _calls LOOP
        _new := NULL;
        _number := nextval('numbers');
        IF _call.public_id IS NULL THEN
            _new.id := _number;
            _new.new_public_id := public_id_of(_queue.name, _call.priority, _now, _new.id);
        ELSE
            -- A call from a transaction already has its id, its age and its position.
            _new.id := id_of(_call.public_id);
            _new.new_public_id := _call.public_id;
            _new.enqueued_at := _now - millis(_call.age_ms);
            _new.waiting_since := _now - millis(_call.waited_ms);
        END IF;
        _ids := _ids || _new.new_public_id;

        IF _call.delay_ms IS NOT NULL OR _call.due_at_ms IS NOT NULL THEN
            _new.due_at := nullif(due_time(_call, _now), _now);
            _new.due_is_absolute := _call.due_at_ms > to_millis(_now);
        END IF;
        IF _call.ordering IS NOT NULL THEN
            _followers := coalesce(_followers, following_calls(_queue.id, _calls, _now));
            _with_order := _with_order || _new.id;
            _new.order_position := _number;
        END IF;
        IF _must_wait OR cardinality(_ids) = ANY (_followers) THEN
            _new.due_at := 'infinity';
        END IF;
        IF _call.ttl_ms IS NOT NULL OR _new.due_at IS NOT NULL THEN
            _new.expires_at := expiry_of(_call, _now);
            _new.timer_at := timer_of(_new.due_at, _new.expires_at, _now);
        END IF;

        IF _new.due_at IS NULL THEN
            _new.status := 'queued';
            _new.level := level_of(_call.priority);
            _new.new_position := coalesce(_call.position, _number);
            _queued := _queued || _new.new_public_id;
            IF _call.group_name <> '' THEN
                _lanes := _lanes || (_call.name, _call.group_name, _new.level, _new.new_position)::lane;
            ELSIF _call.is_step THEN
                _new.level := begun_level(_new.level);
            END IF;
        ELSIF _new.due_at < 'infinity' THEN
            _new.status := 'delayed';
            _delayed := _delayed || _new.new_public_id;
        ELSE
            _new.status := 'waiting';
            _waiting := _waiting || _new.new_public_id;
        END IF;
        -- A unique key that merges calls has an order instead of an owner.
        IF _call.idempotency_key IS NOT NULL OR _call.unique_key IS NOT NULL AND _call.ordering IS DISTINCT FROM 'merge'
        THEN
            _with_keys := _with_keys || _new.id;
        END IF;
        _placements := _placements || _new;
    END LOOP;

    INSERT INTO tasks (
        queue, id, public_id, enqueued_at, waiting_since,
        status, level, position, due_at, expires_at, timer_at, due_is_absolute,
        group_name, has_group, has_secrets, is_step,
        name, priority, metadata, on_failure, payload, payload_hash,
        max_attempts, max_crashes, timeout_ms, retention_ms, ttl_ms, dead_letter, workflow,
        idempotency_key, key_retention_ms, unique_key, unique_period_ms, ordering, schedule,
        order_position, order_name, submitter, keeps_record)
    SELECT _queue.id, id, new_public_id, coalesce(enqueued_at, _now), coalesce(waiting_since, _now),
           status, level, new_position, due_at, expires_at, timer_at, due_is_absolute IS TRUE,
           coalesce(group_name, ''), (group_name <> '') IS TRUE, has_secrets IS TRUE, is_step IS TRUE,
           name, priority, metadata, on_failure, _payloads[ordinality], payload_hash,
           max_attempts, max_crashes, timeout_ms, retention_ms, ttl_ms, dead_letter, workflow,
           idempotency_key, key_retention_ms, unique_key, unique_period_ms, ordering, schedule,
           order_position, CASE WHEN ordering <> 'merge' THEN coalesce(order_name, name) END, submitter,
           keeps_record IS TRUE
    FROM unnest(_calls, _placements) WITH ORDINALITY;
    INSERT INTO changes (queue, at, event, became, subjects, attempts)
    SELECT _queue.id, _now, 'queued', status, ids, array_fill(1::bigint, ARRAY[cardinality(ids)])
    FROM (VALUES ('delayed'::status, _delayed), ('waiting', _waiting), ('queued', _queued)) AS own (status, ids)
    WHERE ids IS NOT NULL;

    IF _lanes IS NOT NULL THEN
        PERFORM join_turns(_queue.id, _lanes);
    END IF;
    IF _with_keys IS NOT NULL THEN
        PERFORM take_keys(_with_keys);
    END IF;
    IF _with_order IS NOT NULL THEN
        PERFORM join_order(_with_order), set_latest_calls(_queue.id, _calls, _ids);
    END IF;
    PERFORM note_work(_queue.id);
    RETURN _ids;
END $$;

-- Returns true for a dead letter that may owe a cleanup, which it cannot run without its key.
CREATE FUNCTION needs_requeue(_id bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN is_dead_letter(own) AND may_owe_cleanups(own, last_failure(failures) ->> 'kind')
    FROM tasks AS own WHERE id = _id;
END $$;

-- Discards the dead letter of a task whose idempotency key the task `_heir` has taken, unless it has unread signals.
CREATE FUNCTION retire(_old tasks, _heir bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF NOT is_dead_letter(_old) OR EXISTS (SELECT FROM workflows WHERE task = _old.id AND signals > handled_signals)
    THEN
        RETURN;
    END IF;
    UPDATE tasks SET order_position = _old.order_position
    WHERE id = _heir AND _old.ordering = 'hold' AND (order_name, group_name) = (_old.order_name, _old.group_name);
    UPDATE order_members SET position = _old.order_position WHERE FOUND AND task = _heir;
    PERFORM discard_dead_letters(ARRAY[_old.id]);
END $$;

-- Inserts one task, and returns its outcome.
CREATE FUNCTION insert_task(_queue queues, _call call, _payload bytea) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _replaced text := CASE WHEN _call.replaces_failed
                           THEN owner_of(_queue.id, '{idempotency}', _call.idempotency_key, _call.name) END;
    _id text := (insert_tasks(_queue, ARRAY[_call], ARRAY[_payload]))[1];
BEGIN
    IF _replaced IS NOT NULL THEN
        PERFORM retire(lock_task(id_of(_replaced)), id_of(_id));
    END IF;
    RETURN to_json(_id);
END $$;

CREATE FUNCTION has_other_arguments(_call call, _payload_hash bigint) RETURNS boolean IMMUTABLE
RETURN (_payload_hash <> _call.payload_hash) IS TRUE AND (_payload_hash = ANY (_call.other_hashes)) IS NOT TRUE;

-- Returns the `KeyConflict` between a call and the task that has its idempotency key, `replaces` if the call takes the
-- key, or else NULL.
CREATE FUNCTION conflict_of_repeat(_call call, _owner bigint) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN submitter IS DISTINCT FROM _call.submitter AND _call.submitter IS NOT NULL THEN 'other_caller'
                WHEN status > 'succeeded' AND _call.replaces_failed AND NOT needs_requeue(id) THEN 'replaces'
                WHEN _call.ordering = 'merge' THEN NULL
                WHEN status > 'succeeded' THEN status::text
                WHEN has_other_arguments(_call, payload_hash) THEN 'other_arguments'
                WHEN cancel_reason IS NOT NULL AND is_being_cancelled(id) THEN 'being_cancelled' END
    FROM tasks WHERE id = _owner;
END $$;

-- Stores a call as a dead letter with this error message, and returns its outcome.
CREATE FUNCTION keep_as_dead_letter(_queue queues, _call call, _payload bytea, _message text) RETURNS json
LANGUAGE plpgsql AS $$
DECLARE
    _outcome json := insert_task(_queue, jsonb_populate_record(_call, '{
        "idempotency_key": null, "key_retention_ms": null, "unique_key": null, "unique_period_ms": null,
        "ordering": null, "on_failure": null, "delay_ms": null, "due_at_ms": null, "ttl_ms": null, "dead_letter": true
    }'), _payload);
    _task tasks := lock_task(id_of(_outcome #>> '{}'));
BEGIN
    PERFORM save(ARRAY[as_failed(_task, failure_of(_task, 'refused', _message))]);
    RETURN _outcome;
END $$;

-- Keeps a call as a dead letter, because its caller is gone and the task `_owner` has its key. See `KeyConflict`.
CREATE FUNCTION keep_refused(_queue queues, _call call, _payload bytea, _owner text) RETURNS json
RETURN keep_as_dead_letter(_queue, _call, _payload, format(
    'its key belongs to task %s, which has other arguments or has not succeeded; requeue it to run it anyway', _owner));

-- Returns the outcome of a call if another task has one of its keys, and otherwise NULL.
--
-- A workflow that is closed or being cancelled no longer receives signals, and it is too late to refuse a call whose
-- transaction has committed. So that call takes over the unique key, and its task waits until the workflow has ended.
CREATE FUNCTION task_of_key(_queue queues, _call call, _payload bytea) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _at timestamptz := time_of(_call.committed_at);
    _owner text := owner_of(_queue.id, '{idempotency}', _call.idempotency_key, _call.name, _now => _at);
    _conflict text := CASE WHEN _owner IS NOT NULL THEN conflict_of_repeat(_call, id_of(_owner)) END;
    -- The owner has the same idempotency key, and not only the unique key.
    _is_repeat boolean := _owner IS NOT NULL AND _conflict IS DISTINCT FROM 'replaces';
    _task record;
    _is_cancelled boolean;
    _may_take_over boolean;
BEGIN
    IF NOT _is_repeat THEN
        _conflict := NULL;
        IF _call.ordering = 'merge' THEN
            RETURN merge_call(_queue, _call, _payload);
        END IF;
        _owner := owner_of(_queue.id, '{unique,unique_for_period}', _call.unique_key, _call.name, _now => _at);
        IF _owner IS NULL THEN
            RETURN NULL;
        END IF;
    END IF;

    SELECT id, status, is_step, payload_hash, cancel_reason, workflow_started, unique_period_ms INTO _task FROM tasks
    WHERE id = id_of(_owner);
    _is_cancelled := _task.cancel_reason IS NOT NULL AND is_being_cancelled(_task.id);
    _may_take_over := NOT _is_repeat AND _task.workflow_started AND _call.committed_at IS NOT NULL
                      AND _call.unique_period_ms IS NULL AND _task.unique_period_ms IS NULL;
    IF _is_cancelled AND NOT _is_repeat AND NOT _task.workflow_started THEN
        -- A plain task that is being cancelled gives up its unique key.
        RETURN NULL;
    ELSIF _may_take_over AND (_is_cancelled OR (workflow_of(_task.id)).is_closed) THEN
        -- A call with a delay is `delayed` first, and `as_promoted` lets it wait.
        RETURN to_json((insert_tasks(_queue, ARRAY[_call], ARRAY[_payload],
                                     _must_wait => due_time(_call, clock()) <= clock()))[1]);
    ELSIF _task.is_step AND _task.status <= 'running' AND _call.is_step IS NOT TRUE AND _conflict IS NULL THEN
        -- From now on, this caller relies on the task too, so its failure may have to become a dead letter.
        UPDATE parents SET is_only_for_steps = false WHERE task = _task.id AND kind <> 'undoable';
        IF FOUND AND _call.dead_letter THEN
            UPDATE tasks SET dead_letter = true WHERE id = _task.id AND NOT dead_letter;
        END IF;
    END IF;
    RETURN json_build_object(
        'owner', _owner, 'other_arguments', has_other_arguments(_call, _task.payload_hash),
        'in_progress', _is_repeat AND _task.status <= 'running',
        'conflict', CASE WHEN _is_repeat THEN _conflict WHEN _is_cancelled THEN 'being_cancelled' END);
END $$;

-- Returns the positions of the calls that may meet another task with their key.
CREATE FUNCTION contested_calls(_queue int, _calls call[]) RETURNS int[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT ordinality FROM unnest(_calls) WITH ORDINALITY
        WHERE coalesce(idempotency_key, unique_key) IS NOT NULL AND (
            is_repeated
            OR (SELECT true FROM keys WHERE queue = _queue AND key = idempotency_key LIMIT 1)
            OR (SELECT true FROM keys WHERE queue = _queue AND key = unique_key AND kind <> 'latest_call' LIMIT 1)
            OR (SELECT true FROM order_members WHERE queue = _queue AND merges AND key = unique_key LIMIT 1)));
END $$;

-- Returns the outcome of each call. `_one_by_one` has the ascending indexes of the calls that need their own checks.
-- `_depth` is the depth of the queue, or NULL if no depth limit applies. After `_deadline`, the remaining calls are
-- left out.
CREATE FUNCTION insert_calls(_queue queues, _calls call[], _payloads bytea[], _one_by_one int[], _depth bigint,
                             _deadline timestamptz DEFAULT NULL) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _has_items_set_aside boolean := (_queue.set_aside <> '{}') IS TRUE;
    _next int;
    _done int := 0;
    _outcome json;
    _outcomes json[];
BEGIN
    IF _one_by_one = '{}' THEN
        RETURN to_json(insert_tasks(_queue, _calls, _payloads));
    END IF;

    -- The calls before each of these indexes are inserted together. An index past the end covers the last of them.
    FOREACH _next IN ARRAY _one_by_one || cardinality(_calls) + 1 LOOP
        IF _next > _done + 1 THEN
            _outcomes := _outcomes || ARRAY(
                SELECT to_json(unnest(insert_tasks(_queue, _calls[_done + 1:_next - 1],
                                                   _payloads[_done + 1:_next - 1]))));
        END IF;
        EXIT WHEN _next > cardinality(_calls);
        IF _has_items_set_aside AND would_overtake(_queue, _calls[_next]) THEN
            _outcome := json 'null';
        ELSE
            _outcome := task_of_key(_queue, _calls[_next], _payloads[_next]);
        END IF;
        IF _outcome IS NULL THEN
            IF _depth >= _queue.max_depth THEN
                _outcome := json_build_object('depth', _depth, 'limit', _queue.max_depth);
            ELSE
                _outcome := insert_task(_queue, _calls[_next], _payloads[_next]);
            END IF;
        ELSIF _outcome ->> 'conflict' IS NOT NULL AND _calls[_next].committed_at IS NOT NULL THEN
            _outcome := keep_refused(_queue, _calls[_next], _payloads[_next], _outcome ->> 'owner');
        END IF;
        IF is_new_task(_outcome) THEN
            _depth := _depth + 1;
        END IF;
        _outcomes := _outcomes || _outcome;
        _done := _next;
        EXIT WHEN clock_timestamp() > _deadline;
    END LOOP;
    RETURN to_json(_outcomes);
END $$;

-- `locks` is true if a call has a key, an order or a group.
CREATE TYPE enqueue_request AS (locks boolean, calls call[]);

-- A depth limit needs the lock too, and so does creating the queue.
CREATE FUNCTION enqueue_needs_lock(_queue queues, _request jsonb) RETURNS boolean IMMUTABLE
RETURN _request -> 'locks' = 'true' OR _queue.max_depth IS NOT NULL OR _queue.id IS NULL;

-- `TaskStore::enqueue`. Returns the outcome of each call.
CREATE FUNCTION enqueue_calls(_queue queues, _request jsonb, _payloads bytea[]) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _calls call[] := (jsonb_populate_record(NULL::enqueue_request, _request)).calls;
    _depth bigint;  -- NULL without a depth limit
    _may_overtake boolean;
    _one_by_one int[];
BEGIN
    IF NOT enqueue_needs_lock(_queue, _request) THEN
        RETURN to_json(insert_tasks(begin_without_lock(_queue), _calls, _payloads));
    END IF;

    _queue := create_and_lock(_queue);
    IF _queue.max_depth IS NOT NULL THEN
        _depth := depth_of(_queue) + pending_calls(_queue);
    END IF;
    _may_overtake := (_queue.set_aside <> '{}') IS TRUE AND are_mentioned(_queue, _request, _set_aside => true);
    IF _may_overtake OR _depth + cardinality(_calls) > _queue.max_depth THEN
        -- Any of the calls may be refused.
        _one_by_one := ARRAY(SELECT generate_subscripts(_calls, 1));
    ELSE
        _one_by_one := contested_calls(_queue.id, _calls);
    END IF;
    RETURN insert_calls(_queue, _calls, _payloads, _one_by_one, _depth);
END $$;

-- Like `enqueue_calls`, and keeps the reply for a copy of the request (senders.rs in dtq-core). Fails if it was applied
-- before. The receipt's expiry moves in steps of ten minutes, so that most updates leave the indexes alone.
CREATE FUNCTION enqueue_once(_queue queues, _request jsonb, _payloads bytea[]) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _reply json := enqueue_calls(_queue, _request, _payloads);
    _id int := _queue.id;
    _now timestamptz := clock();
    _expires_at timestamptz := date_bin('10 min', _now, 'epoch') + '20 min';
BEGIN
    IF _id IS NULL THEN
        _id := own_queue();
    END IF;
    INSERT INTO receipts AS old (queue, token, at, expires_at, call, reply)
    VALUES (_id, 'sender ' || (_request ->> 'sender'), _now, _expires_at, (_request -> 'number')::bigint, _reply)
    ON CONFLICT (queue, token) DO UPDATE
    SET expires_at = excluded.expires_at, call = excluded.call, reply = excluded.reply
    WHERE old.call < excluded.call;
    IF NOT FOUND THEN
        RAISE 'a copy of this enqueue has overtaken it' USING ERRCODE = 'duplicate_object';
    END IF;
    RETURN _reply;
END $$;

-- Only a copy pays for the subtransaction.
CREATE FUNCTION enqueue_copy(_queue queues, _request jsonb, _payloads bytea[]) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    RETURN enqueue_once(_queue, _request, _payloads);
EXCEPTION WHEN duplicate_object THEN
    RETURN reply FROM receipts
    WHERE queue = (SELECT id FROM queues WHERE name = _queue.name) AND token = 'sender ' || (_request ->> 'sender');
END $$;

-- Enqueues the `on_failure` task of a task that has failed or expired, like `FailureHandler::task_for`. The payload is
-- joined as text, because the arguments must stay exactly as they were encoded.
CREATE FUNCTION enqueue_failure_handler(_task tasks) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _call call := jsonb_populate_record(NULL::call, _task.on_failure);
    _kind text := last_failure(_task.failures) ->> 'kind';
    _message text := last_failure(_task.failures) ->> 'message';
    _opening text;
    _ids text[];
BEGIN
    IF _task.status = 'expired' THEN
        _kind := 'expired';
        _message := expiry_message(_task);
    END IF;
    _call.metadata := _task.metadata;
    _opening := format('{%s:{"id":"%s","error":{"kind":"%s","message":%s},"args":',
                       _task.on_failure -> 'argument', _task.public_id, _kind, unescaped(to_json(_message)));
    _ids := insert_tasks(read_queue(_task.queue), ARRAY[_call],
                         ARRAY[convert_to(_opening, 'UTF8') || _task.payload || '}}'::bytea]);
    IF _task.workflow_started THEN
        PERFORM append_entry(_task.id, 'on_failure', json_build_object('name', _call.name, 'task', _ids[1]));
    END IF;
END $$;
