-- The calls that only read.

CREATE FUNCTION task_json(_task tasks, _failures int) RETURNS json STABLE
RETURN json_build_object(
    'id', _task.public_id, 'name', _task.name, 'status', _task.status, 'attempt', _task.attempt,
    'priority', _task.priority, 'max_attempts', _task.max_attempts, 'crashes', _task.crashes,
    'max_crashes', _task.max_crashes, 'timeout_ms', _task.timeout_ms, 'retention_ms', _task.retention_ms,
    'ttl_ms', _task.ttl_ms, 'dead_letter', _task.dead_letter, 'workflow', _task.workflow,
    'group', nullif(_task.group_name, ''), 'idempotency_key', _task.idempotency_key, 'unique_key', _task.unique_key,
    'order', _task.order_name, 'submitter', _task.submitter, 'keeps_record', _task.keeps_record,
    'ordering', _task.ordering, 'metadata', _task.metadata, 'worker', _task.worker,
    -- The column has the fields of a `call`. The reply needs the name as `task`, and a `max_attempts` even if it is
    -- null.
    'on_failure', _task.on_failure || jsonb_build_object(
        'task', _task.on_failure -> 'name', 'max_attempts', _task.on_failure -> 'max_attempts'),
    'waiting_since', to_millis(_task.waiting_since),
    'timer_at', to_millis(_task.timer_at), 'started_at', to_millis(_task.started_at),
    'finished_at', to_millis(_task.finished_at), 'discarded_at', to_millis(_task.discarded_at),
    'requeued_at', to_millis(_task.requeued_at), 'requeues', _task.requeues, 'earlier_attempts', _task.earlier_attempts,
    'cancel_requested', _task.status <= 'running' AND _task.cancel_reason IS NOT NULL,
    'is_step', _task.is_step, 'is_shared', _task.is_shared, 'workflow_started', _task.workflow_started,
    'waits_for', CASE WHEN _task.workflow_started AND _task.status = 'waiting'
                      THEN (workflow_of(_task.id)).waits_for END,
    'failures', coalesce(last_items(_task.failures, _failures), '{}'));

-- Returns the records of tasks. Each has three attachments: its payload, its result and its checkpoint.
CREATE FUNCTION read_records(_ids bigint[], OUT _reply reply) LANGUAGE plpgsql STABLE AS $$
DECLARE
    _has_finished_task boolean;
BEGIN
    SELECT coalesce(json_agg(json_build_object('task', task_json(own, max_failures()), 'progress', progress,
                                               'log', CASE WHEN log_end > 0 THEN read_log(id, 0, lines_in_record())
                                                           ELSE '[]' END,
                                               'parent', to_json(parent), 'deadline', to_millis(parent.deadline),
                                               'first_claimed_at', to_millis(parent.first_claimed_at),
                                               'blocked_by', CASE WHEN status = 'waiting' THEN blocker(id) END)), '[]'),
           ARRAY(SELECT unnest(array_agg(ARRAY[payload, result, checkpoint]))),
           bool_or(finished_at IS NOT NULL)
    INTO _reply.body, _reply.attachments, _has_finished_task
    FROM unnest(_ids) AS wanted, task_with_id(wanted) AS own LEFT JOIN reports ON reports.task = id
         LEFT JOIN LATERAL (SELECT * FROM parents WHERE is_step AND parents.task = id LIMIT 1) AS parent ON true;
    -- Other calls see a transition before it is durable, but a caller may act on a result. So the reply must wait for
    -- the disk first.
    IF _has_finished_task AND has_sequence_privilege('flushes', 'UPDATE') THEN
        PERFORM set_config('dtq.needs_flush', 'on', true);
    END IF;
END $$;

CREATE FUNCTION get_task(_id text) RETURNS reply LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
BEGIN
    RETURN read_records(ARRAY(SELECT id FROM find_task(_id, _now)));
END $$;

-- Returns a query for the ids of a `TaskSearch`. It has a part for each range of an index, and each part ends with
-- `_tail`.
CREATE FUNCTION search_query(_queue int, _search jsonb, _tail text) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    _names text[] := nullif(texts(_search -> 'names'), '{}');
    _conditions text := concat_ws(' AND ',
        format($c$queue = %L AND coalesce(delete_at, 'infinity') > %L AND discarded_at IS NULL$c$, _queue, clock()),
        $c$nullif(group_name, '') = $c$ || quote_literal(_search ->> 'group'),
        'status = ANY (' || quote_literal(nullif(texts(_search -> 'statuses'), '{}')) || ')');
    _ranges text[] := CASE
        WHEN _search ? 'key' THEN ARRAY(
            SELECT format('%I = %L AND name = ANY (%L) IS NOT FALSE', own, _search ->> 'key', _names)
            FROM unnest('{idempotency_key,unique_key}'::text[]) AS own)
        WHEN _names IS NOT NULL THEN ARRAY(SELECT format($c$nullif(name, '') = %L$c$, unnest(_names)))
        ELSE '{true}' END;
BEGIN
    RETURN string_agg(format('(SELECT id FROM tasks WHERE %s AND %s %s)', range, _conditions, _tail), ' UNION ')
    FROM unnest(_ranges) AS range;
END $$;

CREATE FUNCTION search_tasks(_queue int, _request jsonb) RETURNS reply LANGUAGE plpgsql STABLE AS $$
DECLARE
    _is_reversed boolean := _request -> 'newest_first';
    _order text := format(' ORDER BY id %s LIMIT %s',
                          CASE WHEN _is_reversed THEN 'DESC' END, (_request -> 'limit')::bigint);
    _range text := CASE WHEN _is_reversed THEN 'AND id < ' ELSE 'AND id > ' END || id_of(_request ->> 'after');
    _ids bigint[];
BEGIN
    EXECUTE format('SELECT ARRAY(SELECT id FROM (%s) AS parts %s)',
                   search_query(_queue, _request, concat(_range, _order)), _order) INTO _ids;
    RETURN read_records(_ids);
END $$;

CREATE FUNCTION count_tasks(_queue int, _request jsonb, OUT _count bigint) LANGUAGE plpgsql STABLE AS $$
BEGIN
    EXECUTE format('SELECT count(*) FROM (%s) AS parts', search_query(_queue, _request, '')) INTO _count;
END $$;

-- Returns the columns by which the tasks with a status are listed.
CREATE FUNCTION listing_order(_status status) RETURNS text[] IMMUTABLE
RETURN CASE WHEN _status < 'queued' THEN '{timer_at,id}' WHEN _status = 'queued' THEN '{level,position}'
            WHEN _status = 'running' THEN '{enqueued_at,id}' WHEN _status = 'dead_lettered' THEN '{dead_place,id}'
            ELSE '{delete_at,id}'::text[] END;

CREATE FUNCTION has_tasks_with(_queue queues, _status status) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF _status < 'queued' THEN
        RETURN EXISTS (SELECT FROM tasks WHERE queue = _queue.id AND status = _status AND timer_at >= _queue.min_time);
    ELSIF _status = 'queued' THEN
        RETURN EXISTS (SELECT FROM tasks WHERE queue = _queue.id AND position IS NOT NULL);
    ELSIF _status = 'running' THEN
        RETURN EXISTS (SELECT FROM running_tasks(_queue));
    END IF;
    RETURN EXISTS (SELECT FROM tasks WHERE queue = _queue.id AND status = _status AND delete_at >= _queue.min_time);
END $$;

-- Returns the ids and the positions of a page. The order and its direction vary, so the statement is put together here.
-- Its parameters: $1 the queue, $2 the status, $3 now, $4 the cursor, $5 the limit, $6 `min_time`, $7 the tasks of the
-- group or the name.
CREATE FUNCTION page_of(_queue queues, _request jsonb, _after tasks, _now timestamptz)
RETURNS TABLE (_id bigint, _position text) LANGUAGE plpgsql STABLE SET timezone = 'UTC' AS $$
DECLARE
    _status status := _request ->> 'status';
    _is_reversed boolean := _request -> 'newest_first';
    _columns text[] := listing_order(_status);
    _parts text[] := CASE
        WHEN _status < 'queued' THEN ARRAY['status = $2 AND timer_at >= $6']
        WHEN _status = 'queued' THEN ARRAY[
            'NOT has_group AND position IS NOT NULL AND level <= level_of(0)',
            'NOT has_group AND position IS NOT NULL AND level > level_of(0)', 'has_group AND position IS NOT NULL']
        WHEN _status = 'running' THEN ARRAY[$c$status_name(status) = 'running' AND lease_until >= $6$c$]
        -- `nullif` keeps the planner from using the index on `delete_at`.
        WHEN _status = 'dead_lettered' THEN ARRAY[concat_ws(' AND ',
            $c$status = 'dead_lettered' AND dead_place IS NOT NULL AND discarded_at IS NULL$c$,
            $c$nullif(delete_at, '-infinity') > $3$c$,
            CASE WHEN (_request -> 'only_unfinished_sagas')::boolean
                 THEN $c$failures[cardinality(failures)] ->> 'kind' = 'cleanup'$c$ END)]
        ELSE ARRAY['status = $2 AND delete_at > $3'] END;
    -- What each part has added to the first column.
    _offsets text[] := ARRAY[NULL, CASE _status WHEN 'queued' THEN 'level_of(0)' END];
    _direction text := CASE WHEN _is_reversed THEN 'DESC' END;
    _range text := CASE WHEN _request ? 'after' THEN
        format('AND (%I, %I) %s (($4).%1$I %%s, ($4).%2$I)',
               _columns[1], _columns[2], CASE WHEN _is_reversed THEN '<' ELSE '>' END) END;
    -- A small group or a rare name is read through its own index, see `TaskQuery::group`.
    _few bigint[] := (SELECT ids FROM (
        SELECT ARRAY(SELECT id FROM tasks WHERE nullif(group_name, '') = _request ->> 'group' LIMIT max_scan())
        WHERE _request ? 'group'
        UNION ALL SELECT ARRAY(SELECT id FROM tasks WHERE nullif(name, '') = _request ->> 'name' LIMIT max_scan())
        WHERE _request ? 'name' OFFSET 0) AS found (ids) WHERE cardinality(ids) < max_scan() LIMIT 1);
    _source text := CASE WHEN _few IS NULL THEN 'tasks'
                         ELSE '(SELECT * FROM tasks WHERE id = ANY ($7) OFFSET 0) AS tasks' END;
BEGIN
    RETURN QUERY EXECUTE format(
        $page$SELECT id, replace(to_jsonb(major) #>> '{}', '+00:00', 'Z') || '_' || minor FROM (%s) AS parts
              ORDER BY major %2$s, minor %2$s LIMIT $5$page$,
        (SELECT string_agg(format('(SELECT id, %1$I %3$s AS major, %2$I AS minor FROM %4$s
                                    WHERE queue = $1 AND %5$s %6$s ORDER BY %1$I %7$s, %2$I %7$s LIMIT $5)',
                                  _columns[1], _columns[2], '- ' || _offsets[ordinality], _source, part,
                                  format(_range, '+ ' || _offsets[ordinality]), _direction), ' UNION ALL ')
         FROM unnest(_parts) WITH ORDINALITY AS part),
        _direction)
    USING _queue.id, _status, _now, _after, (_request -> 'limit')::int, _queue.min_time, _few;
END $$;

-- Returns a page of tasks, each with its position, which `after` accepts. Returns NULL if `after` is invalid.
CREATE FUNCTION list_tasks(_queue queues, _request jsonb, OUT _reply reply) LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _status status := _request ->> 'status';
    _after tasks;
    _tasks json;
BEGIN
    BEGIN
        _after := jsonb_populate_record(
            NULL::tasks, jsonb_object(listing_order(_status), string_to_array(_request ->> 'after', '_')));
    EXCEPTION WHEN data_exception THEN
        RETURN;
    END;
    -- A listing of all tasks asks for each status, and planning a page costs much more than this check.
    IF has_tasks_with(_queue, _status) THEN
        SELECT json_agg(json_build_object('task', task_json(own, _failures => 1), 'position', _position)),
               array_agg(substr(payload, 1, (_request -> 'preview')::int))
        INTO _tasks, _reply.attachments FROM page_of(_queue, _request, _after, _now), task_with_id(_id) AS own;
    END IF;
    _reply.body := json_build_object('now', to_millis(_now), 'tasks', coalesce(_tasks, '[]'));
END $$;

CREATE FUNCTION queue_status(_queue queues) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    RETURN json_build_object(
        'counts', counts_with_requests(_queue),
        'next_due_ms', millis_until(CASE
            WHEN _queue.pause IS NULL THEN first_timer(_queue, 'infinity')
            -- A read-only caller cannot apply requests, and one of them may cancel a workflow.
            WHEN has_actions(_queue) THEN clock()
            ELSE next_resumption(_queue) END),
        'failing_since', (SELECT to_millis(failing_since) FROM tasks
                          WHERE queue = _queue.id AND failing_since IS NOT NULL
                          ORDER BY failing_since LIMIT 1),
        'oldest_ready', (SELECT to_millis(least(min(waiting_since), first_commit(_queue)))
                         FROM generate_series(first_level(), last_level()) AS own, LATERAL (
            (SELECT waiting_since FROM queued_at(_queue, own, _has_group => false) ORDER BY position LIMIT 1)
            UNION ALL
            (SELECT waiting_since FROM tasks
             WHERE queue = _queue.id AND level = own AND has_group AND position IS NOT NULL
             ORDER BY position LIMIT 1)) AS first));
END $$;

-- Counting groups or throttled tasks stops here.
CREATE FUNCTION max_counted() RETURNS int IMMUTABLE RETURN 100000;

-- Returns a `TaskLimit`.
CREATE FUNCTION describe_name(_queue queues, _limits limits) RETURNS json LANGUAGE plpgsql STABLE AS $$
DECLARE
    _now timestamptz := clock();
    _gate gate := name_gate(_queue, _limits);
    -- An unused rate delays no task.
    _capacity bigint := CASE WHEN _gate.is_stopped OR _gate.rate_used_to >= _now + interval '1 ms' THEN _gate.capacity
                             ELSE int8larger(_limits.concurrency - _gate.running, 0) END;
BEGIN
    RETURN (
        WITH groups AS (
            SELECT group_name, sum(queued) AS queued
            FROM (SELECT * FROM turns_of(_queue) WHERE name = _limits.name LIMIT max_counted()) AS counted
            GROUP BY group_name
        )
        SELECT json_build_object(
            'task', _limits.name, 'declared_concurrency', _limits.declared -> 'concurrency',
            'declared_rate', _limits.declared -> 'rate',
            'concurrency_override', _limits.overrides -> 'concurrency', 'rate_override', _limits.overrides -> 'rate',
            -- See `GroupLimits::parts`.
            'groups', CASE WHEN _limits.declared ? 'has_groups' OR EXISTS (TABLE groups) THEN
                coalesce(_limits.declared -> 'group_concurrency', '0')
                || coalesce(_limits.declared -> 'group_rate', '[0, 0, 0]') END,
            'rate_limited_until', CASE WHEN _limits.cooldown_until > _now THEN to_millis(_limits.cooldown_until) END,
            'running', coalesce(_gate.running, 0),
            'throttled', (SELECT count(*) FROM (SELECT FROM queued_with_name(_queue.id, _limits.name)
                                                WHERE _capacity IS NOT NULL
                                                OFFSET _capacity LIMIT max_counted()) AS counted),
            'queued_groups', (SELECT count(*) FROM groups),
            'busiest_groups', ARRAY(
                SELECT json_build_object('group', group_name, 'queued', queued, 'rate_limited_until', (
                    SELECT CASE WHEN cooldown_until > _now THEN to_millis(cooldown_until) END FROM group_states
                    WHERE (queue, group_name, scope)
                        = (_limits.queue, busiest.group_name, group_scope(_queue, _limits.name))))
                FROM (SELECT * FROM groups
                      ORDER BY queued DESC, group_name DESC LIMIT max_listed_groups()) AS busiest)));
END $$;

CREATE FUNCTION describe_limits(_id int) RETURNS json LANGUAGE plpgsql STABLE AS $$
DECLARE
    _queue queues := read_queue(_id);
BEGIN
    RETURN (
        WITH names AS (
            SELECT name FROM limits
            WHERE queue = _queue.id AND ((declared - 'batch_size') || overrides <> '{}' OR cooldown_until > clock())
            UNION SELECT name FROM (SELECT name FROM turns_of(_queue) LIMIT max_counted()) AS counted
        ), overridden AS (
            SELECT * FROM group_overrides WHERE queue = _queue.id
        ), holds AS (
            SELECT member.*, public_id, finished_at, dead_letter.name AS task_name
            FROM order_members AS member, LATERAL (SELECT * FROM tasks WHERE id = member.task LIMIT 1) AS dead_letter
            WHERE member.queue = _queue.id AND held_until IS NOT NULL
        )
        SELECT json_build_object(
            'paused', _queue.pause, 'declared', _queue.declared,
            'max_depth', _queue.max_depth, 'concurrency', _queue.concurrency,
            'rate', _queue.rate, 'depth', depth_of(_queue), 'running', counts_of(_queue) -> 'running',
            'tasks', ARRAY(SELECT describe_name(_queue, limits_of(_queue.id, name)) FROM names ORDER BY name),
            'overridden_group_count', (SELECT count(*) FROM overridden),
            'paused_group_count', (SELECT count(pause) FROM overridden),
            'paused_groups', ARRAY(
                SELECT json_build_object('group', group_name, 'pause', pause, 'queued', (
                    SELECT coalesce(sum(queued), 0) FROM turns_of(_queue) WHERE group_name = paused.group_name))
                FROM (SELECT * FROM overridden WHERE pause IS NOT NULL
                      ORDER BY pause -> 'since', group_name LIMIT max_listed_groups()) AS paused),
            'held_group_count', (SELECT count(*) FROM holds),
            'held_groups', ARRAY(
                SELECT json_build_object(
                    'dead_letter', public_id, 'task', task_name, 'group', key, 'since', to_millis(finished_at),
                    'waiting', (SELECT count(*) - 1 FROM members_of(queue, key, name, _merges => false)))
                FROM (SELECT * FROM holds ORDER BY held_until, task LIMIT max_listed_groups()) AS oldest))
        WHERE _queue.id IS NOT NULL);
END $$;

CREATE FUNCTION read_overrides(_queue int, _request jsonb) RETURNS json STABLE
RETURN to_json(ARRAY(
    SELECT json_build_object(
        'group', group_name,
        'json', json_build_object('paused', pause, 'concurrency', concurrency, 'rate', rates)::text)
    FROM group_overrides WHERE queue = _queue AND group_name >= _request ->> 'from'
    ORDER BY group_name LIMIT (_request -> 'limit')::bigint));

CREATE FUNCTION read_audit(_queue int, _request jsonb) RETURNS json STABLE
RETURN (SELECT coalesce(json_agg(entry), '[]') FROM (
    SELECT number, to_millis(at) AS at, tasks, action, target, actor, reason FROM audit
    WHERE queue = _queue AND number < (_request -> 'before')::bigint
    ORDER BY number DESC LIMIT (_request -> 'limit')::bigint) AS entry);
