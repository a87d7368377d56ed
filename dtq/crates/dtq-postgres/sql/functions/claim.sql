-- `TaskStore::claim` and `TaskStore::next_work`. Claims also do the chores of their queue, so there is no leader.
--
-- `claim` takes no queue lock if it only has to start the first tasks, so such claims run in parallel. Anything else
-- goes through `claim_with_lock`: redeliveries, timers, reclaims, limits, groups, suspects, and begun work beside
-- other tasks. selection.sql chooses the tasks, and describes the type `claim`, which these functions pass along.

-- Returns the time of a queue's first *timer*, at which a claim has work to do. It looks only as far as `_until`, and
-- returns that if no timer is earlier. NULL means never.
CREATE FUNCTION first_timer(_queue queues, _until timestamptz) RETURNS timestamptz LANGUAGE plpgsql AS $$
BEGIN
    RETURN least(
        nullif(_until, 'infinity'),
        -- A task is due, or expires. The index needs one lookup for each status.
        (SELECT min(timer_at) FROM unnest('{delayed,retrying,waiting,queued}'::status[]) AS own_status, LATERAL (
             SELECT timer_at FROM tasks
             WHERE queue = _queue.id AND status = own_status AND timer_at >= _queue.min_time AND timer_at < _until
               AND NOT is_set_aside(_queue, id)
             ORDER BY timer_at LIMIT 1) AS first),
        -- A schedule is due.
        (SELECT check_at FROM schedules WHERE queue = _queue.id AND check_at IS NOT NULL ORDER BY check_at LIMIT 1));
END $$;

-- Like `first_timer`, but looks only as far ahead as is cheap. See `horizon`.
CREATE FUNCTION next_timer(_queue queues) RETURNS timestamptz RETURN first_timer(_queue, horizon(_queue, clock()));

-- Returns the milliseconds until the next timer after a claim has started its tasks, or NULL for never. `_known` is
-- what `next_timer` returned before that. If it had found a timer, it runs again, because that timer may have been the
-- expiry of a task that has now started.
CREATE FUNCTION time_to_timer(_queue queues, _known timestamptz) RETURNS bigint
RETURN millis_until(CASE WHEN _known < horizon(_queue, clock()) THEN next_timer(_queue) ELSE _known END);

-- Returns the ids of tasks whose timers are due, the earliest first. It takes a batch of each status, so that a retry
-- does not wait for a backlog of delayed tasks.
CREATE FUNCTION due_tasks(_queue queues, _statuses status[], _now timestamptz) RETURNS SETOF bigint
LANGUAGE sql STABLE AS $$
    SELECT id FROM unnest(_statuses) AS own_status, LATERAL (
        SELECT id, timer_at FROM tasks
        WHERE queue = _queue.id AND status = own_status AND timer_at BETWEEN _queue.min_time AND _now
          AND NOT is_set_aside(_queue, id)
        ORDER BY timer_at, id LIMIT batch_size()) AS due
    ORDER BY timer_at, own_status, id
$$;

-- The chore `promote`. A scan without locks has found the tasks, by their `timer_at` or by the `resume_at` of their
-- workflows. Returns false if some are left at the deadline.
CREATE FUNCTION promote_due(_ids bigint[], _deadline timestamptz) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _task tasks;
    _index int := 0;
    _promoted tasks[];
    _slow bigint[] := '{}';
    _id bigint;
BEGIN
    FOREACH _task IN ARRAY lock_tasks(_ids) LOOP
        _index := _index + 1;
        IF may_end_slowly(_task, _fails => true) AND has_expired(_task) AND cardinality(_ids) > 1 THEN
            _slow := _slow || _task.id;
        ELSIF _task.timer_at <= clock() AND steps_aside(_task) THEN
            -- The next one that returns to its group must see its status.
            PERFORM save(ARRAY[as_promoted(_task)]);
        ELSIF _task.timer_at <= clock() THEN
            _promoted := _promoted || as_promoted(_task);
        ELSIF _task.status = 'queued' AND (workflow_of(_task.id)).resume_at <= clock() THEN
            -- Only a workflow that yields stores that time while it is queued. It now becomes a resumption.
            _promoted := _promoted || as_status(_task, 'queued');
        ELSE
            -- Nothing is due: the task was claimed meanwhile, or changed by hand. The next scan must not find it again.
            UPDATE workflows SET resume_at = nullif(_task.due_at, 'infinity') WHERE task = _ids[_index];
        END IF;
    END LOOP;
    PERFORM save(_promoted);

    FOREACH _id IN ARRAY _slow LOOP
        IF _id <> _slow[1] AND clock_timestamp() > _deadline THEN
            RETURN false;
        END IF;
        PERFORM promote_due(ARRAY[_id], _deadline);
    END LOOP;
    RETURN true;
END $$;

-- Promotes tasks as one chore. Returns false if some are left.
CREATE FUNCTION promote_all(_queue queues, _ids bigint[]) RETURNS boolean
RETURN _ids = '{}' OR do_chores(_queue, ARRAY[('promote', _ids)::chore]);

-- Does a batch of the work whose time has come, apart from schedules.
CREATE FUNCTION fire_timers(_queue queues) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _expired bigint[];
    _due bigint[];
    _urgent bigint[];
BEGIN
    -- The only timer of a queued task is its expiry. It comes before the others, because it can make a workflow due.
    _expired := ARRAY(SELECT * FROM due_tasks(_queue, '{queued}', _now));
    PERFORM promote_all(_queue, _expired);

    _due := ARRAY(SELECT * FROM due_tasks(_queue, '{delayed,retrying,waiting}', _now));
    IF cardinality(_due) >= batch_size() THEN
        -- More may be due than this claim can promote, so the highest priorities go first, whatever their times.
        _urgent := ARRAY(SELECT id FROM generate_series(9, 1, -1) AS own_priority, LATERAL (
                             SELECT id FROM tasks
                             WHERE queue = _queue.id AND priority = own_priority
                               AND priority > 0 AND status < 'waiting'  -- selects the index `tasks_urgent`
                               AND due_at BETWEEN _queue.min_time AND _now AND NOT is_set_aside(_queue, id)
                             ORDER BY due_at, id LIMIT batch_size()) AS due
                         LIMIT batch_size());
        _due := _urgent || ARRAY(SELECT id FROM unnest(_due) AS id WHERE id <> ALL (_urgent));
    END IF;
    PERFORM promote_all(_queue, _due);
END $$;

-- Delivers the tasks again that the worker owns but does not list in `owned_leases`, because a reply was lost. Each
-- gets a new lease, and uses a slot. With `releases_unlisted`, they return to the queue instead.
CREATE FUNCTION redeliver(INOUT _claim claim, _queue queues) LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _task record;
    _release settlement;
BEGIN
    _claim.lease := nextval('numbers');
    FOR _task IN SELECT id, public_id, name, lease, attempt, length(payload) AS bytes FROM tasks
                 WHERE queue = _queue.id AND status_name(status) = 'running' AND lease_until >= _queue.min_time
                   AND worker = _claim.worker AND is_resumption = _claim.is_for_resumptions
                   AND NOT _claim.owned_leases @> jsonb_build_array(jsonb_build_object('id', public_id, 'lease', lease))
                 ORDER BY lease_until, id FOR NO KEY UPDATE
    LOOP
        IF _claim.releases_unlisted THEN
            _release.id := _task.public_id;
            _release.lease := _task.lease;
            _release.attempt := _task.attempt;
            _release.outcome := 'release';
            PERFORM settle_one(_release, _result => NULL);
            CONTINUE;
        END IF;

        -- An attempt that is committing a completion, or has done so, must not run again.
        CONTINUE WHEN NOT try_lock_lease(_task.id);
        CONTINUE WHEN finish_if_completed(lock_task(_task.id));
        IF _claim.slots = 0 THEN
            _claim.report.more := true;
            EXIT;
        END IF;

        -- Wait for an `advance` under the old lease, which may still be committing.
        PERFORM FROM workflows WHERE task = _task.id FOR NO KEY UPDATE;
        UPDATE tasks
        SET lease = _claim.lease, lease_ms = _claim.lease_ms,
            lease_until = _now + millis(_claim.lease_ms), started_at = _now
        WHERE id = _task.id;
        _claim.started := _claim.started || _task.id;
        _claim.bytes_left := _claim.bytes_left - _task.bytes;
        _claim.slots := CASE WHEN _claim.bytes_left > 0 THEN _claim.slots - 1 ELSE 0 END;
        IF _task.name = ANY (_claim.quota_names) THEN
            _claim.quota := _claim.quota - 1;
        END IF;
    END LOOP;
END $$;

-- Returns true if a task with this name and no group is queued.
CREATE FUNCTION has_ungrouped_with_name(_queue queues, _name text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _has_own_bounds boolean := _queue.min_by_name ? _name;
BEGIN
    IF _has_own_bounds THEN
        -- A frequent name has many dead rows, which only a lookup for each level can skip.
        RETURN EXISTS (SELECT FROM generate_series(front_level(), last_level()) AS own_level
                       WHERE (SELECT true FROM ungrouped(_queue, own_level, _name) LIMIT 1));
    END IF;
    RETURN EXISTS (SELECT FROM queued_with_name(_queue.id, _name));
END $$;

-- Sets `restricted` to the names whose tasks this claim may not start freely, and `by_name` to whether any of them has
-- a queued task without a group.
CREATE FUNCTION note_restrictions(INOUT _claim claim, _queue queues) LANGUAGE plpgsql AS $$
BEGIN
    _claim.restricted := _claim.unknown || ARRAY(
        SELECT name FROM limits
        WHERE queue = _claim.queue AND (concurrency IS NOT NULL OR rate IS NOT NULL OR cooldown_until > clock()));
    -- A quota matters only if this claim could use it up.
    IF _claim.quota <= _claim.slots THEN
        _claim.restricted := _claim.restricted || _claim.quota_names;
    END IF;

    _claim.by_name := false;
    IF _claim.restricted <> '{}' THEN
        _claim.by_name := EXISTS (SELECT FROM unnest(_claim.restricted) AS own_name
                                  WHERE has_ungrouped_with_name(_queue, own_name));
    END IF;
END $$;

-- Returns the fields of a delivery that only a step has.
CREATE FUNCTION step_of_delivery(_task bigint) RETURNS json LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN json_build_object('protects_steps', kind IN ('pivot', 'cleanup') OR inherits_protection,
                             'deadline', to_millis(deadline))
    FROM parents WHERE task = _task;
END $$;

-- Returns when the first lease of a queue ends, or NULL if no task is running.
CREATE FUNCTION first_lease_end(_queue queues) RETURNS timestamptz LANGUAGE plpgsql AS $$
BEGIN
    RETURN lease_until FROM running_tasks(_queue) WHERE NOT is_set_aside(_queue, id) ORDER BY lease_until LIMIT 1;
END $$;

-- How often a worker with free slots looks at lost tasks and suspects that it could not take.
CREATE FUNCTION reclaim_interval_ms() RETURNS int IMMUTABLE RETURN 1000;

-- Returns the reply to a claim. Its attachments are the payloads of the started tasks, and then the due schedules.
--
-- Returns NULL if a transaction has cancelled or changed one of those tasks, and that request is not applied yet. The
-- entry point then rolls the claim back.
CREATE FUNCTION claim_reply(_queue queues, _claim claim) RETURNS reply LANGUAGE plpgsql AS $$
DECLARE
    _report claim_report := _claim.report;
    _deliveries json;
    _attachments bytea[];
BEGIN
    IF _claim.started <> '{}' THEN
        SELECT json_agg(delivery), array_agg(payload) INTO _deliveries, _attachments
        FROM unnest(_claim.started) AS own_id, LATERAL (
            SELECT delivery, payload FROM tasks, LATERAL (
                SELECT public_id AS id, name, attempt, priority, crashes, metadata,
                       is_reclaimed, is_suspect, has_checkpoint, concerns_others(tasks),
                       CASE WHEN is_step THEN step_of_delivery(id) END AS step,
                       -- While requests are left, the history could lack a signal from one of them.
                       CASE WHEN workflow AND NOT _claim.has_requests_left THEN short_history(id) END AS history,
                       to_millis(waiting_since) AS ready_at, to_millis(expires_at) AS expires_at,
                       max_attempts, max_crashes, timeout_ms, retention_ms, ttl_ms, dead_letter, workflow) AS delivery
            WHERE tasks.id = own_id LIMIT 1) AS task;
        IF is_overdue() THEN
            RAISE object_not_in_prerequisite_state
                USING MESSAGE = 'the claim took so long that its worker may no longer wait for it';
        ELSIF have_pending_actions(_queue, _claim.started) THEN
            RETURN NULL;
        END IF;
    END IF;
    IF _claim.due_schedules IS NOT NULL THEN
        _attachments := _attachments || ARRAY(SELECT describe_schedule(own) FROM unnest(_claim.due_schedules) AS own);
    END IF;
    IF _claim.has_requests_left THEN
        -- The next claim applies more of them. With a time of 0, even a worker without free slots sends it.
        _report.more := true;
        _report.next_due_ms := 0;
    END IF;
    RETURN (json_build_object('now', to_millis(clock()), 'lease', _claim.lease, 'tasks', _deliveries,
                              'report', json_strip_nulls(to_json(_report))), _attachments);
END $$;

-- Starts a suspect and then other tasks, as far as the limits of the queue permit. Then reports when the remaining
-- tasks can start.
CREATE FUNCTION start_within_limits(INOUT _claim claim, _queue queues) LANGUAGE plpgsql AS $$
DECLARE
    _gate gate := queue_gate(_queue);
    _is_capped_by_queue boolean := (_gate.capacity < _claim.slots) IS TRUE;
    _redelivered int := cardinality(_claim.started);
    _starts int;
    _has_suspects boolean := has_suspects(_queue);
    _suspect candidate[];
    -- When the limits of names and groups let the next suspect start, and the next other task. Each is NULL if there is
    -- no such task, or if it waits for a permit.
    _next_suspect_at timestamptz;
    _next_task_at timestamptz;
    _is_over_quota boolean;
BEGIN
    _claim.slots := least(_claim.slots, _gate.capacity);
    IF _has_suspects AND _claim.accepts_suspect AND _claim.slots > 0 THEN
        SELECT * INTO _suspect, _next_suspect_at FROM next_suspect(_claim, _queue);
        _claim := start_candidates(_claim, _queue, _suspect, _count => 1);
        _has_suspects := has_suspects(_queue);
    END IF;
    _claim := start_in_order(_claim, _queue);

    _starts := cardinality(_claim.started) - _redelivered;
    IF _gate.rate IS NOT NULL AND _starts > 0 THEN
        UPDATE claim_states
        SET rate_used_at = clock(), rate_used_to = rate_used_after(_gate, _starts),
            rate_interval = micros_per_start(_gate.rate)
        WHERE queue = _queue.id;
    END IF;

    SELECT min(_start_at) FILTER (WHERE _name <> ALL (skipped_names(_claim))),
           bool_or(_claim.quota <= 0 AND _name = ANY (_claim.quota_names))
    INTO _next_task_at, _is_over_quota FROM start_times(_queue);
    IF _is_capped_by_queue AND _claim.slots = 0 AND (_next_task_at IS NOT NULL OR _has_suspects) THEN
        -- Tasks wait for the queue's own limits. Its rate gives a time, whereas a free permit wakes the workers.
        _next_task_at := greatest(_next_task_at, (queue_gate(_queue)).start_at);
    ELSIF _next_task_at <= clock() AND (_claim.slots = 0 OR _claim.skips_left <= 0) THEN
        -- A task could start, but this claim is used up.
        _claim.report.more := true;
    END IF;
    IF _next_task_at <= clock() THEN
        -- Only a time in the future is worth reporting.
        _next_task_at := NULL;
    END IF;
    _claim.report.next_due_ms := millis_until(least(_next_suspect_at, _next_task_at));
    _claim.report.has_suspects := _has_suspects;
    _claim.report.over_quota := _is_over_quota;
END $$;

-- The slow path of `claim`: redelivers tasks, does the chores that are due, and starts tasks within all limits.
-- `_timer` is the result of `next_timer`.
CREATE FUNCTION claim_with_lock(_claim claim, _timer timestamptz, _has_lost_tasks boolean) RETURNS reply
LANGUAGE plpgsql AS $$
DECLARE
    _queue queues := lock_queue(_claim.queue);
    _now timestamptz;
BEGIN
    IF _claim.owned_leases IS NOT NULL THEN
        _claim := redeliver(_claim, _queue);
    END IF;
    IF _queue.pause IS NOT NULL THEN
        -- The worker has nothing to do, not even to declare its manifest.
        _claim.report.paused := true;
        _claim.report.needs_manifest := false;
        _claim.report.more := false;
        RETURN claim_reply(_queue, _claim);
    ELSIF (_claim.report).needs_manifest THEN
        -- The worker declares it, and then claims again.
        _claim.report.more := true;
        RETURN claim_reply(_queue, _claim);
    END IF;

    IF _timer <= clock() THEN
        PERFORM fire_timers(_queue);
        _claim.due_schedules := take_due_schedules(_queue.id);
        _timer := next_timer(_queue);
    END IF;
    IF _has_lost_tasks AND clock() <= from_millis(_claim.reclaim_until_ms) THEN
        _claim.report.lost := reclaim(_queue);
        _timer := next_timer(_queue);
    END IF;
    IF _queue.recheck_after IS NOT NULL THEN
        PERFORM continue_recheck(_queue);
        IF (SELECT recheck_after IS NOT NULL FROM queues WHERE id = _queue.id) THEN
            _claim.report.more := true;
        END IF;
    END IF;
    IF is_overdue() THEN
        RETURN claim_reply(_queue, _claim);
    END IF;

    _claim := note_restrictions(_claim, _queue);
    IF _timer <= clock() THEN
        -- Many more queued tasks may have expired. Selection by name ends those that it meets, whereas
        -- `start_unrestricted` would read past them in every claim.
        _now := clock();
        _claim.by_name := _claim.by_name OR EXISTS (SELECT FROM due_tasks(_queue, '{queued}', _now));
    END IF;
    _claim := start_within_limits(_claim, _queue);
    _claim.report.next_due_ms := least((_claim.report).next_due_ms, time_to_timer(_queue, _timer));
    RETURN claim_reply(_queue, _claim);
END $$;

-- `TaskStore::claim` for ordinary tasks. It cleans up about once a second, and then either starts the first queued
-- tasks without the queue's lock, or passes on to `claim_with_lock`.
CREATE FUNCTION claim(_queue queues, _request jsonb, _cleaned_at timestamptz, _events_to_keep bigint,
                      _has_requests_left boolean, OUT _reply reply) LANGUAGE plpgsql AS $$
DECLARE
    _claim claim := new_claim(_queue.id, _request, _has_requests_left, _is_for_resumptions => false);
    _timer timestamptz;
    _lease_end timestamptz;
    _has_lost_tasks boolean;
    _has_begun_work boolean;
    _needs_lock boolean;
BEGIN
    _queue := begin_without_lock(_queue);
    IF NOT clean_up_after('1 s', _queue.id, _cleaned_at, _events_to_keep) THEN
        -- Work is left, which the next claim continues. Ask for one at once.
        _claim.report.next_upkeep_ms := 1;
    END IF;
    IF _queue.set_aside <> '{}' THEN
        -- The cleanup may have brought items back.
        _queue := read_queue(_queue.id);
        _claim.has_requests_left := first_commit(_queue) IS NOT NULL;
    END IF;
    -- A queue has no id until it gets its first task.
    IF _queue.id IS NULL OR is_overdue() THEN
        _reply := claim_reply(_queue, _claim);
        RETURN;
    END IF;

    _timer := next_timer(_queue);
    _lease_end := first_lease_end(_queue);
    IF _lease_end IS NOT NULL THEN
        -- Claim again when that lease ends, in case its worker has died.
        _claim.report.next_upkeep_ms := least((_claim.report).next_upkeep_ms,
                                              greatest(millis_until(_lease_end), reclaim_interval_ms()));
    END IF;
    IF _claim.manifest IS NOT NULL THEN
        _claim.report.needs_manifest := NOT EXISTS (
            SELECT FROM manifests WHERE queue = _queue.name AND hash = _claim.manifest);
    END IF;
    _has_lost_tasks := _claim.reclaim_until_ms IS NOT NULL AND (_lease_end <= clock()) IS TRUE;
    _has_begun_work := has_ungrouped(_queue, _first_level => begun_level(1));

    _needs_lock := (
        _claim.owned_leases IS NOT NULL                                       -- a reply may have been lost
        OR _queue.pause IS NOT NULL OR (_claim.report).needs_manifest         -- no task may start
        OR _timer <= clock() OR _has_lost_tasks                               -- chores are due
        OR _queue.concurrency IS NOT NULL OR _queue.rate IS NOT NULL          -- the queue has limits
        OR _queue.recheck_after IS NOT NULL OR has_turns(_queue)              -- groups take turns
        OR has_suspects(_queue)
        OR _has_begun_work AND has_ungrouped(_queue, _last_level => level_of(0))  -- it takes turns with other tasks
    ) IS TRUE;
    IF NOT _needs_lock THEN
        _claim := note_restrictions(_claim, _queue);
        _needs_lock := _claim.by_name;
    END IF;
    IF _needs_lock THEN
        _reply := claim_with_lock(_claim, _timer, _has_lost_tasks);
        -- The cleanup above skips a locked queue, and a busy one may always be locked.
        PERFORM clean_up_after('2 s', _queue.id, _cleaned_at, _events_to_keep);
        RETURN;
    END IF;

    -- Tasks of the other kind may have arrived meanwhile, and their levels are not in the order of the priorities.
    IF _has_begun_work THEN
        _claim := start_unrestricted(_claim, _queue, last_level(), _claim.slots, _first_level => begun_level(1));
    ELSE
        _claim := start_unrestricted(_claim, _queue, level_of(0), _claim.slots);
    END IF;
    _claim.report.more := _claim.slots = 0 AND has_ungrouped(_queue);
    _claim.report.next_due_ms := time_to_timer(_queue, _timer);
    _reply := claim_reply(_queue, _claim);
END $$;

-- Returns when a claim that skips the `_unknown` names has work, or NULL for never. With `_with_checks`, the regular
-- checks for lost tasks, suspects and items set aside count as work.
CREATE FUNCTION next_work_in(_queue queues, _unknown text[], _with_checks boolean) RETURNS timestamptz
LANGUAGE plpgsql STABLE AS $$
DECLARE
    -- Each pause, each limit and each name's cooldown increases the revision.
    _can_start_any_task boolean := _queue.revision = 0 AND _unknown = '{}' AND _queue.set_aside IS NULL;
    _next_check timestamptz := clock() + millis(reclaim_interval_ms());
    _next timestamptz;
    _lease_end timestamptz;
    _gate gate;
BEGIN
    IF _can_start_any_task AND has_ungrouped(_queue) THEN
        RETURN clock();
    END IF;

    -- A queued task starts once the limits of its name, its group and the queue permit it.
    SELECT min(_start_at) INTO _next FROM start_times(_queue) WHERE _name <> ALL (_unknown);
    IF _next IS NOT NULL THEN
        _gate := queue_gate(_queue);
        _next := CASE WHEN _gate.has_permit THEN greatest(_next, _gate.start_at) ELSE NULL END;
    END IF;

    IF _with_checks THEN
        _lease_end := first_lease_end(_queue);
        IF _lease_end IS NOT NULL OR has_suspects(_queue) OR _queue.set_aside <> '{}' THEN
            _next := least(_next, _next_check, _lease_end);
        END IF;
    END IF;
    IF _queue.recheck_after IS NOT NULL OR clock_was_set_back(_queue.id) THEN
        _next := least(_next, clock());
    END IF;
    RETURN least(_next, next_timer(_queue));
END $$;

-- `TaskStore::next_work`. Returns for each queue in `names` the milliseconds until a claim has work, or NULL for never.
-- `claims` is their kind: 'tasks' or 'resumptions'.
CREATE FUNCTION next_work(_request jsonb) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    RETURN to_json(ARRAY(
        SELECT millis_until(CASE
            -- A transaction has committed a request. Only a signal or a cancellation can resume a workflow.
            WHEN (SELECT true
                  FROM (SELECT kind FROM committed_requests(own, own_name) LIMIT requests_per_call()) AS first
                  WHERE query.claims = 'tasks' OR kind IN ('signal', 'cancel') LIMIT 1) THEN clock()
            WHEN query.claims = 'resumptions' THEN next_resumption(own)
            WHEN own.pause IS NOT NULL THEN NULL
            -- With bounds, the lookups below would read many dead rows. Items that are set aside need checks.
            WHEN own.min_positions IS NOT NULL OR own.set_aside IS NOT NULL
                -- Of many queues, most are empty, which these lookups show cheaply.
                OR (SELECT true FROM tasks WHERE queue = own.id AND position IS NOT NULL LIMIT 1)
                OR (SELECT true FROM tasks WHERE queue = own.id AND timer_at IS NOT NULL LIMIT 1)
                OR (SELECT true FROM schedules WHERE queue = own.id LIMIT 1)
                OR (query.with_checks AND (SELECT true FROM running_tasks(own) LIMIT 1))
            THEN next_work_in(own, query.unknown, query.with_checks)
            ELSE NULL END)
        FROM jsonb_to_record(_request) AS query (claims text, names text[], unknown text[], with_checks boolean),
             unnest(query.names) AS own_name LEFT JOIN queue_with_name(own_name) AS own ON true));
END $$;
