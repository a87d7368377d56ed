-- The stable functions `enqueue`, `cancel` and `signal`, see docs/reference/sql.md.
--
-- They run with the rights of their owner, so that each needs only its own grant. Their callers are not trusted.
--
-- Every function that they or `commit_request` reach names the schema of its variables' types. A session resolves these
-- only once, so a caller could otherwise compile the function first, with a type of its own whose check would then run
-- as the owner.
--
-- `reject(NULL)` does nothing, so `PERFORM reject(prefix || problem)` raises an error only if there is a problem.

CREATE FUNCTION definition_of(_task text, OUT _definition jsonb) LANGUAGE plpgsql AS $$
BEGIN
    SELECT definition::jsonb INTO _definition FROM definitions WHERE name = _task;
    IF NOT FOUND THEN
        PERFORM reject(
            format('no worker has declared the task %L; check its name, or start a worker that defines it', _task));
    END IF;
END $$;

-- Like `check_key` in validation.rs. It also applies the escape of src/json.rs.
CREATE FUNCTION checked_key(_parameter text, _key text) RETURNS text LANGUAGE plpgsql STRICT AS $$
BEGIN
    PERFORM reject(_parameter || CASE
        WHEN octet_length(_key) NOT BETWEEN 1 AND 512 THEN ' must be 1 to 512 bytes long; build it from ids'
        WHEN starts_with(_key, 'dtq-submitter:') THEN ' must not start with the reserved "dtq-submitter:"' END);
    RETURN replace(_key, chr(1), chr(1) || chr(2));
END $$;

-- Returns the key that the caller has passed, or else fills in the task's template.
CREATE FUNCTION key_of_call(_parameter text, _given text, _template text, _arguments argument[]) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    _key pg_catalog.text := coalesce(_given, key_of_template(_template, _arguments));
BEGIN
    IF _key IS NULL AND _template IS NOT NULL THEN
        PERFORM reject(format(
            'SQL can fill in the template "%s" only with integers, booleans, strings and UUIDs that the call has; '
            'pass %s => the text that Rust would build', _template, _parameter));
    END IF;
    RETURN checked_key(_parameter, _key);
END $$;

-- Gives a call that has its keys the options that belong to them, like `key_fields` in enqueue.rs.
CREATE FUNCTION add_key_options(INOUT _call call, _definition jsonb) LANGUAGE plpgsql AS $$
DECLARE
    _mode pg_catalog.jsonb := CASE WHEN _call.unique_key IS NOT NULL THEN _definition -> 'unique_mode' END;
BEGIN
    _call.ordering := coalesce(CASE WHEN _mode = '"latest"' OR _mode ? 'debounce' THEN 'merge' END,
                               _definition ->> 'ordered');
    _call.unique_period_ms := _mode -> 'period_ms';
    _call.max_wait_ms := _mode #> '{debounce,max_wait_ms}';
    _call.delay_ms := coalesce(_call.delay_ms,
                               CASE WHEN _call.due_at_ms IS NULL THEN (_mode #> '{debounce,wait_ms}')::bigint END);
    IF _call.idempotency_key IS NOT NULL THEN
        _call.key_retention_ms := _definition -> 'idempotency_keep_ms';
        _call.retention_ms := greatest(_call.retention_ms, _call.key_retention_ms);
    END IF;
    IF _call.ordering <> 'merge' THEN
        -- See `default_order`.
        _call.order_name := coalesce(_definition ->> 'order', translate(_definition ->> 'group', '{}', ''));
    END IF;
END $$;

-- Like `Metadata::validation_error`.
CREATE FUNCTION is_valid_metadata(_metadata jsonb) RETURNS boolean LANGUAGE plpgsql IMMUTABLE STRICT AS $$
BEGIN
    IF jsonb_typeof(_metadata) <> 'object' THEN
        RETURN false;
    END IF;
    -- The aggregates run over the entries, in the FROM at the end. `every` is NULL for an empty object.
    RETURN count(*) FILTER (WHERE key <> 'traceparent') <= 16 AND every(
        key ~ '^[a-zA-Z0-9_.-]{1,64}$' AND jsonb_typeof(value) = 'string'
        AND octet_length(value #>> '{}') <= 256 AND value #>> '{}' !~ '[[:cntrl:]]'
    ) IS NOT FALSE FROM jsonb_each(_metadata);
END $$;

-- Returns the first rule of validation.rs that a call breaks. 366 days is the default `max_delay`.
CREATE FUNCTION call_error(_call call, _definition jsonb) RETURNS text
RETURN CASE
    WHEN _call.priority NOT BETWEEN 0 AND 9 THEN 'priorities range from 0 (lowest) to 9 (highest)'
    WHEN NOT is_valid_metadata(_call.metadata) THEN
        'metadata must be an object of up to 16 strings with at most 256 bytes and no control characters, '
        'whose keys match [a-zA-Z0-9_.-]{1,64}'
    WHEN _definition ->> 'ordered' IS NOT NULL
         AND (_call.priority <> (_definition -> 'priority')::int OR _call.ordering = 'merge'
              OR coalesce(_call.delay_ms, _call.due_at_ms) IS NOT NULL) THEN
        'its groups are ordered, so leave out priority, delay, due_at and unique_key'
    WHEN _call.replaces_failed AND _call.idempotency_key IS NULL THEN 'replace_failed needs an idempotency key'
    WHEN _call.workflow AND _call.group_name IS NOT NULL THEN
        'group_name does not apply to a workflow; give its steps a group instead'
    WHEN _call.due_at_ms IS NOT NULL AND _call.delay_ms IS NOT NULL THEN 'pass either delay or due_at'
    WHEN millis(_call.delay_ms) NOT BETWEEN '0' AND '366 days' THEN
        'the delay must be between 0 and 366 days; for other times, pass due_at'
    WHEN _call.due_at_ms >= never_ms() THEN 'due_at must be before the year 5138'
    WHEN due_time(_call, clock()) >= expiry_of(_call, clock()) THEN
        'it would expire before it is due; choose an earlier time, or raise its ttl'
END;

-- Completes the options of a caller from a definition, or raises an error.
CREATE FUNCTION checked_call(_options call, _definition jsonb, _given jsonb, OUT _call call) LANGUAGE plpgsql AS $$
DECLARE
    _arguments @schema@.argument[] := checked_arguments(_definition, _given);
BEGIN
    -- A definition has the priority and the policy under the same names. Both also have a `schedule`, but in a call
    -- that is the schedule that created it. The worker applies the timeout.
    _call := jsonb_populate_record(_options, _definition - '{name,schedule,timeout_ms}'::text[]);
    _call.priority := coalesce(_options.priority, _call.priority);
    -- A definition has the name of the failure handler in `task`, and a call has it in `name`.
    _call.on_failure := (_call.on_failure - 'task') || jsonb_build_object('name', _call.on_failure -> 'task');
    _call.group_name := key_of_call('group_name', _options.group_name, _definition ->> 'group', _arguments);
    _call.idempotency_key := key_of_call('idempotency_key', _options.idempotency_key,
                                         _definition ->> 'idempotency_key', _arguments);
    _call.unique_key := key_of_call('unique_key', _options.unique_key, _definition ->> 'unique', _arguments);
    _call := add_key_options(_call, _definition);
    IF has_key_or_order(_call.idempotency_key, _call.unique_key, _call.ordering) THEN
        _call := add_hashes(_call, _given, _arguments);
        _call.has_secrets := false;
    END IF;
    PERFORM reject(format('task "%s": ', _call.name) || call_error(_call, _definition));
END $$;

-- A trigger does not change together with the workers, so a call is accepted if it fits any version of its task. But
-- what has become a secret is never stored as plain text.
CREATE FUNCTION call_for_any_version(_options call, _definition jsonb, _given jsonb) RETURNS call LANGUAGE plpgsql AS $$
DECLARE
    _other pg_catalog.jsonb;
BEGIN
    RETURN checked_call(_options, _definition, _given);
EXCEPTION WHEN invalid_parameter_value THEN
    IF EXISTS (SELECT FROM jsonb_to_recordset(_definition -> 'argument_types') AS own (names text[])
               WHERE _definition -> 'secret_arguments' ? names[1] AND jsonb_strip_nulls(_given) ?| names) THEN
        RAISE;
    END IF;
    FOR _other IN SELECT unnest(others) FROM definitions WHERE name = _options.name LOOP
        BEGIN
            RETURN checked_call(_options, _other, _given);
        EXCEPTION WHEN invalid_parameter_value THEN
            CONTINUE;
        END;
    END LOOP;
    RAISE;
END $$;

-- `arguments` may be `jsonb`, `json` or text. `concat` converts it, because a cast could run the caller's code.
CREATE FUNCTION enqueue(
    task text, arguments anycompatible DEFAULT '{}'::jsonb, priority int DEFAULT NULL, delay interval DEFAULT NULL,
    due_at timestamptz DEFAULT NULL, group_name text DEFAULT NULL, idempotency_key text DEFAULT NULL,
    unique_key text DEFAULT NULL, metadata jsonb DEFAULT NULL, replace_failed boolean DEFAULT false
) RETURNS text LANGUAGE plpgsql SECURITY DEFINER SET synchronous_commit = on
@settings@
AS $$
DECLARE
    _arguments pg_catalog.jsonb := nullif(concat(arguments), '');
    _definition pg_catalog.jsonb := definition_of(task);
    _queue @schema@.queues := begin_request(_definition ->> 'queue');
    _call @schema@.call;
    _outcome pg_catalog.jsonb;
BEGIN
    _call.name := task;
    _call.priority := priority;
    _call.metadata := nullif(metadata, '{}');
    _call.delay_ms := ceil(extract(epoch FROM delay) * 1000);
    -- Unlike `greatest` and `least`, these functions return NULL if there is no `due_at`.
    _call.due_at_ms := to_millis(timestamptz_larger('epoch', timestamptz_smaller(due_at, '9999-01-01')));
    _call.group_name := group_name;
    _call.idempotency_key := idempotency_key;
    _call.unique_key := unique_key;
    _call.replaces_failed := replace_failed;
    _call := call_for_any_version(_call, _definition, _arguments);

    _outcome := submit_calls(_queue, jsonb_build_array(
        jsonb_strip_nulls(to_jsonb(_call))
        || jsonb_build_object('payload', without_defaults(_arguments, _definition)::text)));
    IF _outcome ? 'conflict' THEN
        RAISE unique_violation USING MESSAGE = format(
            'task "%s": its idempotency key belongs to task %s, which %s', task, _outcome ->> 'owner',
            CASE _outcome ->> 'conflict'
                WHEN 'other_arguments' THEN 'has other arguments; give a different call a different key'
                WHEN 'being_cancelled' THEN 'is being cancelled; when it has ended, pass replace_failed => true'
                ELSE format('has ended as %s; %s', _outcome ->> 'conflict', CASE
                    WHEN replace_failed THEN 'that saga has something left to undo, so requeue or discard it first'
                    ELSE 'to run this call in its place, pass replace_failed => true' END) END);
    ELSIF _outcome ? 'full' THEN
        RAISE configuration_limit_exceeded USING MESSAGE = format(
            'queue "%s" is full: its depth limit is %s; try again later, or raise the limit',
            _queue.name, _queue.max_depth);
    END IF;
    RETURN _outcome #>> '{enqueued,0}';
END $$;

-- Returns a request for the task's queue, and one for each queue in which another version has left tasks with the key
-- or the group.
CREATE FUNCTION requests_for(_kind text, _id text, _task text, _key text, _group text) RETURNS SETOF requests
LANGUAGE plpgsql AS $$
DECLARE
    _request @schema@.requests;
    _definition pg_catalog.jsonb;
BEGIN
    PERFORM reject(CASE
        WHEN num_nonnulls(_id, _key, _group) <> 1 OR num_nonnulls(_id, _task) <> 1 THEN
            format('pass either id, or task with key%s; none may be NULL',
                   CASE _kind WHEN 'cancel' THEN ' or group_name' END)
        WHEN _id !~ '^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,63}:[0-9]-[0-9]{1,18}-[0-9]{1,18}$' THEN
            format('%L is not a task id; ids look like default:5-1796025140123-7', left(_id, 100)) END);
    _request.kind := _kind;
    IF _id IS NOT NULL THEN
        _request.task := _id;
        _request.queue := queue_of(_id);
        RETURN NEXT _request;
        RETURN;
    END IF;

    _definition := definition_of(_task);
    IF _kind = 'signal' AND _definition -> 'workflow' = 'false' THEN
        PERFORM reject(format('task "%s" is not a workflow, so it receives no signals', _task));
    END IF;
    _request.queue := _definition ->> 'queue';
    _request.names := (_definition ->> 'name') || texts(_definition -> 'aliases');
    _request.group_name := checked_key('group_name', _group);
    _request.unique_key := checked_key('key', _key);
    _request.idempotency_key := _request.unique_key;
    RETURN NEXT _request;

    FOR _request.queue IN SELECT unnest(others)::jsonb ->> 'queue' FROM definitions WHERE name = _task
                          EXCEPT SELECT _definition ->> 'queue'
    LOOP
        IF EXISTS (SELECT FROM requests_mentioning(_request.queue,
                                                   coalesce(_request.unique_key, _request.group_name), '{enqueue}'))
           OR named_targets((queue_named(_request.queue)).id, _request)
              || group_targets((queue_named(_request.queue)).id, _request) <> '{}'
        THEN
            RETURN NEXT _request;
        END IF;
    END LOOP;
END $$;

CREATE FUNCTION cancel(
    id text DEFAULT NULL, reason text DEFAULT '',
    task text DEFAULT NULL, key text DEFAULT NULL, group_name text DEFAULT NULL
) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET synchronous_commit = on
@settings@
AS $$
DECLARE
    _request @schema@.requests;
    _reason pg_catalog.text := coalesce(reason, '');
    _target pg_catalog.text := concat_ws(' ', id, 'task:' || task, 'key:' || key, 'group:' || group_name);
BEGIN
    -- Like `cut` in record.rs.
    IF octet_length(_reason) > 4096 THEN
        _reason := left(_reason, 4090);
        WHILE octet_length(_reason) > 4090 LOOP
            _reason := left(_reason, -1);
        END LOOP;
        _reason := _reason || ' [cut]';
    END IF;
    FOR _request IN SELECT * FROM requests_for('cancel', id, task, key, group_name) LOOP
        -- The statuses up to `running` are the unfinished ones.
        _request.body := jsonb_build_object(
            'name', 'cancel', 'statuses', enum_range(NULL, 'running'::status), 'reason', _reason,
            'audit', jsonb_build_object(
                'action', 'cancel', 'target', _target, 'actor', session_user, 'reason', _reason));
        PERFORM submit_action(begin_request(_request.queue), _request);
    END LOOP;
END $$;

-- Returns true if a signal may have a secret that the workers would encrypt, like `Definition::may_have_secrets`.
CREATE FUNCTION may_have_secrets(_task text, _id text, _signal text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN own -> 'encrypts_secrets' = 'true' AND own -> 'signals' -> _signal IS DISTINCT FROM 'false'
    FROM definitions, CAST(definition AS jsonb) AS own
    WHERE name = coalesce(_task, (SELECT name FROM tasks WHERE public_id = resolve_id(_id)),
                          (SELECT body ->> 'name' FROM requests WHERE task = _id AND kind = 'enqueue'));
END $$;

-- The limits are those of signals.rs.
CREATE FUNCTION signal(
    name text, value anycompatible DEFAULT 'null'::jsonb,
    id text DEFAULT NULL, task text DEFAULT NULL, key text DEFAULT NULL, idempotency_key text DEFAULT NULL
) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET synchronous_commit = on
@settings@
AS $$
DECLARE
    _prefix constant pg_catalog.text := 'the signal was not sent: ';
    _request @schema@.requests;
    _value pg_catalog.jsonb := coalesce(nullif(concat(value), ''), 'null');
    _refusal pg_catalog.jsonb;
BEGIN
    PERFORM reject(_prefix || CASE
        WHEN octet_length(name) BETWEEN 1 AND 256 THEN json_error(_value, 64 << 10)
        ELSE 'its name must be 1 to 256 bytes long' END);
    IF _value <> 'null' AND may_have_secrets(task, id, name) THEN
        PERFORM reject(_prefix || 'its value may have a secret, which SQL cannot encrypt; send it from Rust, or if it '
                       'has none, add it to the `signals` option of the workflow');
    END IF;
    FOR _request IN SELECT * FROM requests_for('signal', id, task, key, _group => NULL) LOOP
        _request.body := jsonb_build_object('key', CASE WHEN idempotency_key IS NOT NULL THEN jsonb_build_object(
            'text', format('%s:%s:%s', octet_length(name), checked_key('name', name),
                           checked_key('idempotency_key', idempotency_key)),
            'hashes', jsonb_build_array(payload_hash(_value)::text)) END);
        _request.payload := convert_to(format('{"signal":{"name":%s,"value":%s}}', to_json(name), _value), 'UTF8');
        _refusal := submit_action(begin_request(_request.queue), _request) -> 'signal';
        EXIT WHEN _refusal IN ('"too_many"', '"stored"', '"other_value"') OR _refusal IS NULL;
    END LOOP;
    IF _refusal = '"other_value"' THEN
        RAISE unique_violation
        USING MESSAGE = _prefix || 'its idempotency key belongs to a signal with another value';
    ELSIF _refusal <> '"stored"' THEN
        RAISE object_not_in_prerequisite_state
        USING MESSAGE = format('%sthe task %L ', _prefix, coalesce(id, key)) || CASE _refusal
            WHEN '"not_found"' THEN 'never existed, or its retention period has ended'
            WHEN '"not_a_workflow"' THEN 'is not a workflow, so it receives no signals'
            WHEN '"too_many"' THEN format('has %s unread signals; check that it is running, and that it waits for them',
                                          max_unread_signals())
            ELSE CASE WHEN (_refusal ->> 'finished')::status > 'running'
                      THEN 'has ended as ' || (_refusal ->> 'finished') ELSE 'is ending' END END;
    END IF;
END $$;
