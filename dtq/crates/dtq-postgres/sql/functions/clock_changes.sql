-- After the clock was set back, a wait that began in the future begins again. This never shortens a wait.

-- Restarts a queue's leases and cooldowns, and a batch of its schedules and delays. Returns false if some are left.
CREATE FUNCTION restart_waits(_queue int) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _max_rows constant int := 10000;
    _now timestamptz := clock();
    _schedules int;
    _delays int;
BEGIN
    UPDATE tasks SET lease_until = _now + millis(lease_ms)
    WHERE queue = _queue AND status_name(status) = 'running' AND lease_until > _now + millis(lease_ms);
    UPDATE limits SET cooldown_until = _now + cooldown_length
    WHERE queue = _queue AND cooldown_until > _now + cooldown_length;
    UPDATE group_states SET cooldown_until = _now + cooldown_length
    WHERE queue = _queue AND cooldown_until > _now + cooldown_length;
    -- Claims then recheck all groups, see `continue_recheck`.
    UPDATE queues SET recheck_after = '' WHERE id = _queue;

    -- The new revision rejects a run that was computed before the clock was set back.
    UPDATE schedules
    SET revision = nextval('numbers'), planned_at = _now,
        check_at = CASE WHEN check_at > _now AND NOT is_suspended THEN _now ELSE check_at END
    WHERE queue = _queue
      AND name = ANY (ARRAY(SELECT name FROM schedules WHERE queue = _queue AND planned_at > _now LIMIT _max_rows));
    GET DIAGNOSTICS _schedules := ROW_COUNT;
    UPDATE schedules SET declared_until = _now + declaration_ttl()
    WHERE queue = _queue AND declared_until > _now + declaration_ttl();
    UPDATE schedules SET next_at = NULL, since = _now WHERE queue = _queue AND is_suspended AND next_at > _now;

    UPDATE tasks
    SET (waiting_since, due_at, timer_at) = (
        SELECT _now, due, timer_of(due, expires_at, _now)
        FROM from_millis(to_millis(_now) + to_millis(due_at) - to_millis(waiting_since)) AS due)
    WHERE id = ANY (ARRAY(SELECT id FROM tasks
                          WHERE queue = _queue AND status < 'queued' AND timer_at > _now AND due_at < 'infinity'
                            AND waiting_since > _now AND NOT due_is_absolute
                          LIMIT _max_rows));
    GET DIAGNOSTICS _delays := ROW_COUNT;
    UPDATE workflows SET resume_at = (SELECT due_at FROM tasks WHERE id = task)
    WHERE queue = _queue AND resume_at > _now AND resume_at <> (SELECT due_at FROM tasks WHERE id = task);
    PERFORM note_work(_queue), note_work(_queue, 'resumptions');
    RETURN greatest(_schedules, _delays) < _max_rows;
END $$;

CREATE FUNCTION clock_was_set_back(_queue int) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN cleanup_time(_queue) >= clock() + interval '1 s';
END $$;
