-- The claim of started workflows, see `ClaimKind::Resumptions`. They have their own levels and their own index of due
-- times, so they never wait behind other tasks.

-- `save` calls this whenever the status or the due time of a started workflow has changed. That also ends its
-- suspension or its attempt. Its `resume_at` becomes its due time, or NULL if it has none. If it is cancelled and due,
-- that is '-infinity' instead, which even a paused queue looks for.
CREATE FUNCTION track_resumption(_task tasks) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE workflows
    SET waits_for = NULL, is_interrupted = false,
        resume_at = CASE WHEN _task.cancel_reason IS NOT NULL AND _task.due_at <= clock() THEN '-infinity'
                         ELSE nullif(_task.due_at, 'infinity') END
    WHERE task = _task.id;
    -- It has a due time, or is queued as a resumption.
    IF _task.due_at < 'infinity' OR _task.level < suspect_level() THEN
        PERFORM note_work(_task.queue, 'resumptions');
    END IF;
END $$;

-- Returns the ids of the first queued resumptions, those of cancelled workflows before the others. In a paused queue,
-- the levels end with theirs.
CREATE FUNCTION ready_resumptions(_queue queues, _count int) RETURNS SETOF bigint LANGUAGE sql STABLE AS $$
    SELECT id
    FROM generate_series(first_level(), resumption_level(_is_cancelled => _queue.pause IS NOT NULL)) AS own_level,
         unnest('{false,true}'::boolean[]) AS own_has_group, LATERAL (
        SELECT id, position FROM queued_at(_queue, own_level, own_has_group) ORDER BY position LIMIT _count) AS first
    ORDER BY own_level, position LIMIT _count
$$;

-- The cancelled workflows that are due, see `track_resumption`.
CREATE FUNCTION cancelled_workflows_due(_queue queues) RETURNS SETOF workflows LANGUAGE sql STABLE AS $$
    SELECT * FROM workflows
    WHERE queue = _queue.id AND resume_at = '-infinity' AND NOT is_set_aside(_queue, task) ORDER BY task
$$;

-- The workflows that are due by `_until`, apart from those of `cancelled_workflows_due`.
CREATE FUNCTION workflows_due(_queue queues, _until timestamptz) RETURNS SETOF workflows LANGUAGE sql STABLE AS $$
    SELECT * FROM workflows WHERE queue = _queue.id AND resume_at BETWEEN greatest(_queue.min_time, 'epoch') AND _until
    AND NOT is_set_aside(_queue, task) ORDER BY resume_at, task
$$;

-- Returns when a claim of resumptions has work, or NULL for never. Like `next_timer`, it returns the `horizon` if it
-- finds nothing before that.
CREATE FUNCTION next_resumption(_queue queues) RETURNS timestamptz LANGUAGE plpgsql AS $$
DECLARE
    _horizon timestamptz := horizon(_queue, clock());
BEGIN
    IF EXISTS (SELECT FROM cancelled_workflows_due(_queue)) OR EXISTS (SELECT FROM ready_resumptions(_queue, 1)) THEN
        RETURN clock();
    ELSIF _queue.pause IS NOT NULL THEN
        RETURN NULL;
    END IF;
    RETURN coalesce((SELECT resume_at FROM workflows_due(_queue, _horizon) LIMIT 1), nullif(_horizon, 'infinity'));
END $$;

-- Promotes the due workflows, and starts the first ones. One that this worker does not know joins the ordinary tasks.
CREATE FUNCTION start_resumptions(INOUT _claim claim, _queue queues) LANGUAGE plpgsql AS $$
DECLARE
    -- In a paused queue, only cancelled workflows resume.
    _due_by timestamptz := CASE WHEN _queue.pause IS NULL THEN clock() ELSE '-infinity' END;
    _due bigint[] := ARRAY(SELECT task FROM cancelled_workflows_due(_queue)
                           UNION ALL SELECT task FROM workflows_due(_queue, _due_by) LIMIT batch_size());
    _own record;
    _task tasks;
    _ids bigint[];
BEGIN
    PERFORM promote_all(_queue, _due);
    FOR _own IN SELECT task.* FROM ready_resumptions(_queue, _claim.slots) AS own, LATERAL (
                    SELECT id, name, length(payload) AS bytes FROM tasks WHERE id = own FOR NO KEY UPDATE) AS task
    LOOP
        EXIT WHEN _claim.bytes_left <= 0 OR is_overdue();
        IF _own.name = ANY (_claim.unknown) THEN
            _task := lock_task(_own.id);
            _task.is_reclaimed := false;
            PERFORM save(ARRAY[as_status(_task, 'queued', _level => level_of(_task.priority))]);
        ELSE
            _ids := _ids || _own.id;
            _claim.bytes_left := _claim.bytes_left - _own.bytes;
        END IF;
    END LOOP;
    _claim := start_tasks(_claim, _ids);
END $$;

-- `TaskStore::claim` for resumptions. It takes the queue's lock only if it has work.
CREATE FUNCTION claim_resumptions(_queue queues, _request jsonb, _events_to_keep bigint, _has_requests_left boolean)
RETURNS reply LANGUAGE plpgsql AS $$
DECLARE
    _claim claim := new_claim(_queue.id, _request, _has_requests_left, _is_for_resumptions => true);
    _may_have_lost_reply boolean := _claim.owned_leases IS NOT NULL;
    _next timestamptz;  -- NULL if no workflow will be due
BEGIN
    IF clock_was_set_back(_queue.id) THEN
        -- The cleanup corrects the due times.
        PERFORM clean_up(_queue.id, _events_to_keep);
    END IF;
    _next := next_resumption(_queue);
    IF _next <= clock() OR _may_have_lost_reply THEN
        _queue := lock_queue(_queue.id);
        IF _may_have_lost_reply THEN
            _claim := redeliver(_claim, _queue);
        END IF;
        _claim := start_resumptions(_claim, _queue);
        _next := next_resumption(_queue);
        -- Other workers need no notification of workflows that this claim has promoted and then taken.
        IF _next IS NULL OR _next > clock() THEN
            PERFORM forget_work(_queue.id, 'resumptions');
        END IF;
    END IF;

    _claim.report.next_due_ms := millis_until(_next);
    IF (_claim.report).next_due_ms = 0 THEN
        _claim.report.more := true;
    END IF;
    _claim.report.paused := _queue.pause IS NOT NULL AND (_claim.report).more IS NOT TRUE;
    RETURN claim_reply(_queue, _claim);
END $$;
