-- `TaskStore::claim` and `TaskStore::next_work`. Claims also do the chores of their queue, so there is no leader.
--
-- `claim` takes no queue lock if it only has to start the first tasks, so such claims run in parallel. Anything else
-- goes through `claim_with_lock`: redeliveries, timers, reclaims, limits, groups and suspects. selection.sql chooses
-- the tasks.

-- Returns when a claim must next promote a task, let one expire, return a schedule, or release a group that a dead
-- letter holds. The result is at most `_until`. It is NULL instead of 'infinity'.
CREATE FUNCTION first_timer(_queue queues, _until timestamptz) RETURNS timestamptz LANGUAGE plpgsql AS $$
BEGIN
    RETURN least(min(timer_at), nullif(_until, 'infinity'),
                 (SELECT check_at FROM schedules
                  WHERE queue = _queue.id AND check_at IS NOT NULL ORDER BY check_at LIMIT 1),
                 (SELECT held_until FROM order_members WHERE queue = _queue.id AND held_until IS NOT NULL
                  AND NOT is_set_aside(_queue, task) ORDER BY held_until LIMIT 1))
    FROM unnest('{delayed,retrying,waiting,queued}'::status[]) AS own, LATERAL (
        SELECT timer_at FROM tasks
        WHERE queue = _queue.id AND status = own AND timer_at >= _queue.min_time AND timer_at < _until
          AND NOT is_set_aside(_queue, id)
        ORDER BY timer_at LIMIT 1) AS first;
END $$;

CREATE FUNCTION next_timer(_queue queues) RETURNS timestamptz RETURN first_timer(_queue, horizon(_queue, clock()));

-- `_known` was the first timer before the claim. It may have been the expiry of a task that has now started.
CREATE FUNCTION time_to_timer(_queue queues, _known timestamptz) RETURNS bigint
RETURN millis_until(CASE WHEN _known < horizon(_queue, clock()) THEN next_timer(_queue) ELSE _known END);

-- Takes a batch of each status, so that a retry does not wait for a backlog of delayed tasks.
CREATE FUNCTION due_tasks(_queue queues, _statuses status[], _now timestamptz) RETURNS SETOF bigint
LANGUAGE sql STABLE AS $$
    SELECT id FROM unnest(_statuses) AS own, LATERAL (
        SELECT id, timer_at FROM tasks
        WHERE queue = _queue.id AND status = own AND timer_at BETWEEN _queue.min_time AND _now
          AND NOT is_set_aside(_queue, id)
        ORDER BY timer_at, id LIMIT batch_size()) AS due
    ORDER BY timer_at, own, id
$$;

CREATE FUNCTION promote_if_due(_id bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _task tasks := lock_task(_id);
BEGIN
    IF _task.timer_at <= clock() THEN
        PERFORM promote(_task);
    ELSIF _task.workflow_started AND _task.level >= front_level() THEN
        -- It has yielded, and now becomes a resumption.
        PERFORM set_status(_task, 'queued', _event => NULL);
    ELSE
        -- If it is a workflow, it may have been claimed since it yielded, or changed or deleted by hand.
        UPDATE workflows SET resume_at = nullif(_task.due_at, 'infinity') WHERE task = _id;
    END IF;
END $$;

-- Queued tasks expire first, because that can make their workflows due.
CREATE FUNCTION fire_timers(_queue queues) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _due bigint[];
    _urgent bigint[];
BEGIN
    PERFORM do_chores(_queue, chore_for_each('release', ARRAY(
        SELECT task FROM order_members WHERE queue = _queue.id AND held_until <= _now AND NOT is_set_aside(_queue, task)
        ORDER BY held_until LIMIT batch_size())));
    PERFORM do_chores(_queue, chore_for_each('promote', ARRAY(SELECT * FROM due_tasks(_queue, '{queued}', _now))));
    _due := ARRAY(SELECT * FROM due_tasks(_queue, '{delayed,retrying,waiting}', _now));
    IF cardinality(_due) >= batch_size() THEN
        -- The urgent tasks come first: those with the highest priorities.
        _urgent := ARRAY(SELECT id FROM generate_series(9, 1, -1) AS own, LATERAL (
                             SELECT id FROM tasks
                             WHERE queue = _queue.id AND priority = own AND priority > 0 AND status < 'waiting'
                               AND due_at BETWEEN _queue.min_time AND _now AND NOT is_set_aside(_queue, id)
                             ORDER BY due_at, id LIMIT batch_size()) AS due
                         LIMIT batch_size());
        _due := _urgent || ARRAY(SELECT id FROM unnest(_due) AS id WHERE id <> ALL (_urgent));
    END IF;
    PERFORM do_chores(_queue, chore_for_each('promote', _due));
END $$;

-- Gives new leases to the tasks that the worker owns but does not know of, because a reply was lost. With
-- `releases_unlisted`, it releases them instead.
CREATE FUNCTION redeliver(INOUT _claim claim, _queue queues, OUT _more boolean) LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _task record;
BEGIN
    _more := false;
    _claim.lease := nextval('numbers');
    FOR _task IN SELECT id, public_id, lease, attempt, length(payload) AS bytes FROM tasks
                 WHERE queue = _queue.id AND status_name(status) = 'running' AND lease_until >= _queue.min_time
                   AND worker = _claim.worker AND is_resumption = _claim.is_for_resumptions
                   AND NOT _claim.owned_leases @> jsonb_build_array(jsonb_build_object('id', public_id, 'lease', lease))
                 ORDER BY lease_until, id FOR NO KEY UPDATE
    LOOP
        IF _claim.releases_unlisted THEN
            PERFORM settle_one(jsonb_populate_record(NULL::settlement, jsonb_build_object(
                'id', _task.public_id, 'lease', _task.lease, 'attempt', _task.attempt, 'outcome', 'release')), NULL);
            CONTINUE;
        END IF;
        CONTINUE WHEN NOT try_lock_lease(_task.id) OR finish_if_completed(lock_task(_task.id));
        _more := _claim.slots = 0;
        EXIT WHEN _more;
        -- An `advance` under the old lease may still be committing.
        PERFORM FROM workflows WHERE task = _task.id FOR NO KEY UPDATE;
        UPDATE tasks
        SET lease = _claim.lease, lease_ms = _claim.lease_ms,
            lease_until = _now + millis(_claim.lease_ms), started_at = _now
        WHERE id = _task.id;
        _claim.started := _claim.started || _task.id;
        _claim.bytes_left := _claim.bytes_left - _task.bytes;
        _claim.slots := CASE WHEN _claim.bytes_left > 0 THEN _claim.slots - 1 ELSE 0 END;
        IF (SELECT name = ANY (_claim.quota_names) FROM tasks WHERE id = _task.id) THEN
            _claim.quota := _claim.quota - 1;
        END IF;
    END LOOP;
END $$;

CREATE FUNCTION has_ungrouped_with_name(_queue queues, _name text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM generate_series(front_level(), last_level()) AS own
                   WHERE (SELECT true FROM ungrouped(_queue, own, _name) LIMIT 1));
END $$;

-- Sets `restricted` and `by_name`. The names under a quota are restricted only if this claim could use the quota up.
CREATE FUNCTION note_restrictions(INOUT _claim claim, _queue queues) LANGUAGE plpgsql AS $$
BEGIN
    _claim.restricted := _claim.unknown
        || CASE WHEN _claim.quota < _claim.slots + 1 THEN _claim.quota_names END
        || ARRAY(SELECT name FROM limits
                 WHERE queue = _claim.queue
                   AND (concurrency IS NOT NULL OR rate IS NOT NULL OR cooldown_until > clock()));
    _claim.by_name := false;
    IF _claim.restricted <> '{}' THEN
        _claim.by_name := EXISTS (SELECT FROM unnest(_claim.restricted) AS own WHERE CASE
            WHEN _queue.min_by_name ? own THEN has_ungrouped_with_name(_queue, own)
            ELSE (SELECT true FROM queued_with_name(_queue.id, own) LIMIT 1) END);
    END IF;
END $$;

-- The fields of a `ClaimReply`, apart from the deliveries.
CREATE TYPE claim_report AS (
    more boolean, has_suspects boolean, over_quota boolean, paused boolean, needs_manifest boolean, lost json[],
    next_due_ms bigint, next_upkeep_ms bigint
);

-- Returns the fields of a delivery that only a step has.
CREATE FUNCTION step_of_delivery(_task bigint) RETURNS json LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN json_build_object('protects_steps', kind IN ('pivot', 'cleanup') OR inherits_protection,
                             'deadline', to_millis(deadline))
    FROM parents WHERE task = _task;
END $$;

-- When the first lease of a queue ends.
CREATE FUNCTION first_lease_end(_queue queues) RETURNS timestamptz LANGUAGE plpgsql AS $$
BEGIN
    RETURN lease_until FROM running_tasks(_queue) WHERE NOT is_set_aside(_queue, id) ORDER BY lease_until LIMIT 1;
END $$;

-- How often a worker with free slots looks at lost tasks and suspects that it could not take.
CREATE FUNCTION reclaim_interval_ms() RETURNS int IMMUTABLE RETURN 1000;

-- Returns NULL if the claim must be rolled back, because a cancellation or a change of one of its tasks is not applied
-- yet.
CREATE FUNCTION claim_reply(_queue queues, _claim claim, _report claim_report) RETURNS reply LANGUAGE plpgsql AS $$
DECLARE
    _tasks json;
    _payloads bytea[];
BEGIN
    IF _claim.started <> '{}' THEN
        SELECT json_agg(delivery), array_agg(task.payload) INTO _tasks, _payloads
        FROM unnest(_claim.started) AS own, task_with_id(own) AS task, LATERAL (
            SELECT public_id AS id, name, attempt, priority, crashes, metadata,
                   is_reclaimed, is_suspect, has_checkpoint,
                   concerns_others(has_key_or_order(idempotency_key, unique_key, ordering), is_step, is_shared),
                   CASE WHEN is_step THEN step_of_delivery(id) END AS step,
                   -- The history could lack a signal from a request that is not applied yet.
                   CASE WHEN workflow AND _claim.has_requests_left IS NOT TRUE THEN short_history(id) END AS history,
                   to_millis(waiting_since) AS ready_at, to_millis(expires_at) AS expires_at,
                   max_attempts, max_crashes, timeout_ms, retention_ms, ttl_ms, dead_letter, workflow) AS delivery;
        IF is_overdue() THEN
            RAISE object_not_in_prerequisite_state
                USING MESSAGE = 'the claim took so long that its worker may no longer wait for it';
        ELSIF have_pending_actions(_queue, _claim.started) THEN
            RETURN NULL;
        END IF;
    END IF;
    IF _claim.has_requests_left THEN
        -- With a time of 0, even a worker without free slots claims again.
        _report.more := true;
        _report.next_due_ms := 0;
    END IF;
    IF _claim.due_schedules IS NOT NULL THEN
        _payloads := _payloads || ARRAY(SELECT describe_schedule(own) FROM unnest(_claim.due_schedules) AS own);
    END IF;
    RETURN (json_build_object('now', to_millis(clock()), 'lease', _claim.lease, 'tasks', _tasks,
                              'report', json_strip_nulls(to_json(_report))), _payloads);
END $$;

-- Starts a suspect and then other tasks, as far as the limits of the queue permit.
CREATE FUNCTION start_within_limits(INOUT _claim claim, INOUT _report claim_report, _queue queues)
LANGUAGE plpgsql AS $$
DECLARE
    _gate gate := queue_gate(_queue);
    _is_capped boolean := (_gate.capacity < _claim.slots) IS TRUE;
    _redelivered int := cardinality(_claim.started);
    _suspect candidate[];
    _suspect_at timestamptz;
    _next_start timestamptz;
BEGIN
    _claim.slots := least(_claim.slots, _gate.capacity);
    _report.has_suspects := has_suspects(_queue);
    IF _report.has_suspects AND _claim.accepts_suspect AND _claim.slots > 0 THEN
        SELECT * INTO _suspect, _suspect_at FROM next_suspect(_claim, _queue);
        _claim := start_candidates(_claim, _queue, _suspect, 1);
        _report.has_suspects := has_suspects(_queue);
    END IF;
    _claim := start_in_order(_claim, _queue);
    IF _gate.rate IS NOT NULL AND cardinality(_claim.started) > _redelivered THEN
        UPDATE claim_states
        SET rate_used_at = clock(), rate_used_to = rate_used_after(_gate, cardinality(_claim.started) - _redelivered),
            rate_interval = micros_per_start(_gate.rate)
        WHERE queue = _queue.id;
    END IF;

    SELECT min(_start_at) FILTER (WHERE _name <> ALL (skipped_names(_claim))),
           bool_or(_claim.quota <= 0 AND _name = ANY (_claim.quota_names))
    INTO _next_start, _report.over_quota FROM start_times(_queue);
    IF _is_capped AND _claim.slots = 0 AND (_next_start IS NOT NULL OR _report.has_suspects) THEN
        -- The end of a running task wakes the workers, so only the rate gives a time.
        _next_start := greatest(_next_start, (queue_gate(_queue)).start_at);
    ELSIF _next_start <= clock() AND (_claim.slots = 0 OR _claim.skips_left <= 0) THEN
        _report.more := true;
    END IF;
    _report.next_due_ms := millis_until(least(_suspect_at, CASE WHEN _next_start > clock() THEN _next_start END));
END $$;

CREATE FUNCTION claim_with_lock(_claim claim, _report claim_report, _timer timestamptz, _has_lost_tasks boolean)
RETURNS reply LANGUAGE plpgsql AS $$
DECLARE
    _queue queues := lock_queue(_claim.queue);
    _result record;
BEGIN
    IF _claim.owned_leases IS NOT NULL THEN
        _result := redeliver(_claim, _queue);
        _claim := _result._claim;
        _report.more := _result._more;
    END IF;
    IF _queue.pause IS NOT NULL OR _report.needs_manifest THEN
        _report.paused := _queue.pause IS NOT NULL;
        -- A pause takes precedence. Otherwise the worker must declare its manifest, and then claim again.
        _report.needs_manifest := NOT _report.paused;
        _report.more := NOT _report.paused;
        RETURN claim_reply(_queue, _claim, _report);
    END IF;

    IF _timer <= clock() THEN
        PERFORM fire_timers(_queue);
        _claim.due_schedules := take_due_schedules(_queue.id);
        _timer := next_timer(_queue);
    END IF;
    IF _has_lost_tasks AND clock() <= from_millis(_claim.reclaim_until_ms) THEN
        _report.lost := reclaim(_queue);
        _timer := next_timer(_queue);
    END IF;
    IF _queue.recheck_after IS NOT NULL THEN
        PERFORM continue_recheck(_queue);
        _report.more := _report.more OR (SELECT recheck_after IS NOT NULL FROM queues WHERE id = _queue.id);
    END IF;
    IF is_overdue() THEN
        RETURN claim_reply(_queue, _claim, _report);
    END IF;

    _claim := note_restrictions(_claim, _queue);
    -- More timers are due. Selection by name ends the expired tasks that it meets, which every claim would otherwise
    -- read past.
    IF _timer <= clock() THEN
        _claim.by_name := true;
    END IF;
    _result := start_within_limits(_claim, _report, _queue);
    _claim := _result._claim;
    _report := _result._report;
    _report.next_due_ms := least(_report.next_due_ms, time_to_timer(_queue, _timer));
    RETURN claim_reply(_queue, _claim, _report);
END $$;

CREATE FUNCTION claim(_queue queues, _request jsonb, _cleaned_at timestamptz, _events_to_keep bigint,
                      _has_requests_left boolean, OUT _reply reply) LANGUAGE plpgsql AS $$
DECLARE
    _claim claim := new_claim(_queue.id, _request, _has_requests_left, _is_for_resumptions => false);
    _report claim_report;
    _timer timestamptz;
    _lease_end timestamptz;
    _has_lost_tasks boolean;
    _needs_lock boolean;
BEGIN
    _queue := begin_without_lock(_queue);
    IF NOT clean_up_after('1 s', _queue.id, _cleaned_at, _events_to_keep) THEN
        -- The next claim continues the cleanup, so ask for one at once.
        _report.next_upkeep_ms := 1;
    END IF;
    IF _queue.set_aside <> '{}' THEN
        -- The cleanup may have brought items back.
        _queue := read_queue(_queue.id);
        _claim.has_requests_left := first_commit(_queue) IS NOT NULL;
    END IF;
    IF _queue.id IS NULL OR is_overdue() THEN
        _reply := claim_reply(_queue, _claim, _report);
        RETURN;
    END IF;

    _timer := next_timer(_queue);
    _lease_end := first_lease_end(_queue);
    _report.next_upkeep_ms := least(_report.next_upkeep_ms,
                                    int8larger(millis_until(_lease_end), reclaim_interval_ms()));
    IF _claim.manifest IS NOT NULL THEN
        _report.needs_manifest := NOT EXISTS (
            SELECT FROM manifests WHERE queue = _queue.name AND hash = _claim.manifest);
    END IF;
    _has_lost_tasks := _claim.reclaim_until_ms IS NOT NULL AND _lease_end <= clock();
    _needs_lock := _timer <= clock() OR _has_lost_tasks OR _report.needs_manifest
        OR num_nonnulls(_claim.owned_leases, _queue.recheck_after, _queue.pause, _queue.concurrency, _queue.rate) > 0
        OR has_turns(_queue) OR has_suspects(_queue);
    IF _needs_lock IS NOT TRUE THEN
        _claim := note_restrictions(_claim, _queue);
    END IF;
    IF _needs_lock OR _claim.by_name THEN
        _reply := claim_with_lock(_claim, _report, _timer, _has_lost_tasks);
        -- The cleanup above skips a locked queue, and a busy one may always be locked.
        PERFORM clean_up_after('2 s', _queue.id, _cleaned_at, _events_to_keep);
        RETURN;
    END IF;

    _claim := start_unrestricted(_claim, _queue, last_level(), _claim.slots);
    _report.more := _claim.slots = 0 AND has_ungrouped(_queue);
    _report.next_due_ms := time_to_timer(_queue, _timer);
    _reply := claim_reply(_queue, _claim, _report);
END $$;

-- Returns when a claim that skips some names has work. `_with_checks` adds the checks for lost tasks, suspects and
-- items set aside.
CREATE FUNCTION next_work_in(_queue queues, _unknown text[], _with_checks boolean) RETURNS timestamptz
LANGUAGE plpgsql STABLE AS $$
DECLARE
    _next_check timestamptz := clock() + millis(reclaim_interval_ms());
    _next timestamptz;
    _gate gate;
BEGIN
    -- At revision 0, the queue has never had a limit or a cooldown.
    IF _queue.revision = 0 AND _unknown = '{}' AND _queue.set_aside IS NULL AND has_ungrouped(_queue) THEN
        RETURN clock();
    END IF;
    _next := min(_start_at) FROM start_times(_queue) WHERE _name <> ALL (_unknown);
    IF _next IS NOT NULL THEN
        _gate := queue_gate(_queue);
        _next := CASE WHEN _gate.has_permit THEN greatest(_next, _gate.start_at) END;
    END IF;
    IF _with_checks THEN
        _next := least(_next, timestamptz_smaller(first_lease_end(_queue), _next_check),
                       CASE WHEN has_suspects(_queue) OR _queue.set_aside <> '{}' THEN _next_check END);
    END IF;
    RETURN least(_next, next_timer(_queue),
                 CASE WHEN _queue.recheck_after IS NOT NULL OR clock_was_set_back(_queue.id) THEN clock() END);
END $$;

CREATE FUNCTION next_work(_request jsonb) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    RETURN to_json(ARRAY(
        SELECT millis_until(CASE
            WHEN (SELECT true
                  FROM (SELECT kind FROM committed_requests(own, own_name) LIMIT requests_per_call()) AS first
                  WHERE claims = 'tasks' OR kind IN ('signal', 'cancel') LIMIT 1) THEN clock()
            WHEN claims = 'resumptions' THEN next_resumption(own)
            WHEN pause IS NOT NULL THEN NULL
            -- Of many queues, most are empty, which a few lookups show. With bounds, those would read many dead rows.
            WHEN min_positions IS NOT NULL OR set_aside IS NOT NULL
                 OR (SELECT true FROM tasks WHERE queue = own.id AND position IS NOT NULL LIMIT 1)
                 OR (SELECT true FROM tasks WHERE queue = own.id AND timer_at IS NOT NULL LIMIT 1)
                 OR (SELECT true FROM schedules WHERE queue = own.id LIMIT 1)
                 OR with_checks AND (SELECT true FROM running_tasks(own) LIMIT 1)
            THEN next_work_in(own, unknown, with_checks) END)
        FROM jsonb_to_record(_request) AS request (claims text, names text[], unknown text[], with_checks boolean),
             unnest(names) AS own_name LEFT JOIN queue_with_name(own_name) AS own ON true));
END $$;
