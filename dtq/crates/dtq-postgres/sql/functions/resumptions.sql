-- The claim of started workflows, see `ClaimKind::Resumptions`. They have their own levels and their own index of due
-- times, so they never wait behind other tasks.

-- Call this whenever the status or the due time of a started workflow has changed. That also ends its suspension or its
-- attempt. A cancelled workflow that is due gets the time '-infinity', so that a paused queue finds it, too.
CREATE FUNCTION track_resumption(_task tasks) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE workflows
    SET waits_for = NULL, is_interrupted = false,
        resume_at = CASE WHEN _task.cancel_reason IS NOT NULL AND _task.due_at <= clock() THEN '-infinity'
                         ELSE nullif(_task.due_at, 'infinity') END
    WHERE task = _task.id;
    IF _task.due_at < 'infinity' OR _task.level < suspect_level() THEN
        PERFORM note_work(_task.queue, 'resumptions');
    END IF;
END $$;

-- Returns the first queued resumptions. In a paused queue, only cancelled workflows resume.
CREATE FUNCTION ready_resumptions(_queue queues, _count int) RETURNS SETOF bigint LANGUAGE sql STABLE AS $$
    SELECT id FROM generate_series(first_level(), resumption_level(_is_cancelled => _queue.pause IS NOT NULL)) AS own,
                   unnest('{false,true}'::boolean[]) AS grouped, LATERAL (
        SELECT id, position FROM queued_at(_queue, own, grouped) ORDER BY position LIMIT _count) AS first
    ORDER BY own, position LIMIT _count
$$;

CREATE FUNCTION cancelled_workflows_due(_queue queues) RETURNS SETOF workflows LANGUAGE sql STABLE AS $$
    SELECT * FROM workflows
    WHERE queue = _queue.id AND resume_at = '-infinity' AND NOT is_set_aside(_queue, task) ORDER BY task
$$;

-- The workflows that are due by `_until`, apart from those of `cancelled_workflows_due`.
CREATE FUNCTION workflows_due(_queue queues, _until timestamptz) RETURNS SETOF workflows LANGUAGE sql STABLE AS $$
    SELECT * FROM workflows WHERE queue = _queue.id AND resume_at BETWEEN greatest(_queue.min_time, 'epoch') AND _until
    AND NOT is_set_aside(_queue, task) ORDER BY resume_at, task
$$;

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
    _due_by timestamptz := CASE WHEN _queue.pause IS NULL THEN clock() ELSE '-infinity' END;
    _id bigint;
    _task tasks;
    _ids bigint[];
BEGIN
    PERFORM do_chores(_queue, chore_for_each('promote', ARRAY(
        SELECT task FROM cancelled_workflows_due(_queue)
        UNION ALL SELECT task FROM workflows_due(_queue, _due_by) LIMIT batch_size())));
    FOR _id IN SELECT * FROM ready_resumptions(_queue, _claim.slots) LOOP
        EXIT WHEN _claim.bytes_left <= 0 OR is_overdue();
        _task := lock_task(_id);
        IF _task.name = ANY (_claim.unknown) THEN
            _task.is_reclaimed := false;
            PERFORM set_status(_task, 'queued', _event => NULL, _level => level_of(_task.priority));
        ELSE
            _ids := _ids || _id;
            _claim.bytes_left := _claim.bytes_left - length(_task.payload);
        END IF;
    END LOOP;
    _claim := start_tasks(_claim, _ids);
END $$;

CREATE FUNCTION claim_resumptions(_queue queues, _request jsonb, _events_to_keep bigint, _has_requests_left boolean)
RETURNS reply LANGUAGE plpgsql AS $$
DECLARE
    _claim claim := new_claim(_queue.id, _request, _has_requests_left, _is_for_resumptions => true);
    _report claim_report;
    _next timestamptz;
    _result record;
BEGIN
    IF clock_was_set_back(_queue.id) THEN
        PERFORM clean_up(_queue.id, _events_to_keep);
    END IF;
    _next := next_resumption(_queue);
    IF _next <= clock() OR _claim.owned_leases IS NOT NULL THEN
        _queue := lock_queue(_queue.id);
        IF _claim.owned_leases IS NOT NULL THEN
            _result := redeliver(_claim, _queue);
            _claim := _result._claim;
            _report.more := _result._more;
        END IF;
        _claim := start_resumptions(_claim, _queue);
        _next := next_resumption(_queue);
        -- Other workers need no notification of workflows that this claim has promoted and then taken.
        IF (_next <= clock()) IS NOT TRUE THEN
            PERFORM forget_work(_queue.id, 'resumptions');
        END IF;
    END IF;
    _report.next_due_ms := millis_until(_next);
    _report.more := (_report.more OR _report.next_due_ms = 0) IS TRUE;
    _report.paused := _queue.pause IS NOT NULL AND NOT _report.more;
    RETURN claim_reply(_queue, _claim, _report);
END $$;
