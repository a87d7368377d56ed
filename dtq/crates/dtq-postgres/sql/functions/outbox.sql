-- `OutboxStore::relay`, which states the rules. A *receipt* records that the row with a token was applied, so that it is applied once.

-- Returns the latest call for the key of a row if the row is outdated. A time in the future proves nothing, because the clock was set
-- back.
CREATE FUNCTION newer_call(_queue int, _row call, OUT _latest keys) LANGUAGE plpgsql AS $$
DECLARE
    _own origin := _row.origin;
BEGIN
    -- The calls of one sender are ordered by its own numbers. Otherwise the latest call must have a later time than the row,
    -- and also a higher row number if it came through an outbox too.
    SELECT * INTO _latest FROM keys_named(_queue, _row.unique_key, _row.names)
    WHERE kind = 'latest_call' AND _own.row_number IS NOT NULL AND coalesce(expires_at, 'infinity') > clock()
      AND CASE WHEN (origin).sender = _own.sender THEN (origin).number > _own.number
               ELSE (origin).called_at_ms BETWEEN _own.called_at_ms + 1 AND to_millis(clock())
                    AND ((origin).row_number > _own.row_number) IS NOT FALSE END
    ORDER BY (origin).called_at_ms DESC LIMIT 1;
END $$;

-- Enqueues the call of an outbox row. If a newer call for its key has already arrived, the row takes that call's arguments and
-- options, so that it does not overwrite them with older ones.
CREATE FUNCTION relay_task(_queue queues, _call call, _payload bytea) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _newer keys := newer_call(_queue.id, _call);
    _source tasks;
    _outcome json;
BEGIN
    IF _newer.owner IS NOT NULL AND owner_of(_queue.id, '{idempotency}', _call.idempotency_key, _call.names) IS NULL THEN
        SELECT * INTO _source FROM find_task(_newer.owner, clock())
        WHERE status <> 'cancelled' AND cancel_reason IS NULL AND NOT is_pruned AND (workflow_of(id)).has_continued IS NOT TRUE;
        IF FOUND THEN
            _payload := _source.payload;
            _call.payload_hash := _source.payload_hash;
            _call.has_secrets := _source.has_secrets;
            _call.group_name := _source.group_name;
            _call.metadata := _source.metadata;
            _call.on_failure := _source.on_failure;
            _call.timeout_ms := _source.timeout_ms;
            _call.max_crashes := _source.max_crashes;
            _call.dead_letter := _source.dead_letter;
        ELSIF _call.has_secrets OR (_newer.origin).arguments IS DISTINCT FROM _call.payload_hash THEN
            RETURN json_build_object('owner', _newer.owner, 'other_arguments', true, 'in_progress', false);
        END IF;
        _call.origin := _newer.origin;
    END IF;

    _outcome := coalesce(task_of_key(_queue, _call, _payload), insert_task(_queue, _call, _payload));
    IF _call.expires_on_arrival AND is_new_task(_outcome) THEN
        -- The insert has made the expiring task the latest call, so restore the previous owner.
        IF _newer.owner IS NOT NULL THEN
            PERFORM set_latest_calls(_queue.id, ARRAY[_call], ARRAY[_newer.owner]);
        END IF;
        PERFORM finish(lock_task(id_of(_outcome #>> '{}')), 'expired');
    END IF;
    RETURN _outcome;
END $$;

-- Returns the age of a receipt in milliseconds, or NULL if there is none.
CREATE FUNCTION receipt_age(_queue int, _token text) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
BEGIN
    -- The clock may have been set back.
    UPDATE receipts SET at = _now WHERE queue = _queue AND token = _token AND at > _now;
    RETURN to_millis(_now) - to_millis(at) FROM receipts WHERE queue = _queue AND token = _token AND expires_at > _now;
END $$;

CREATE FUNCTION add_receipt(_queue int, _token text, _retention interval) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO receipts (queue, token, at, expires_at) VALUES (_queue, _token, clock(), clock() + _retention)
    ON CONFLICT (queue, token) DO UPDATE SET at = excluded.at, expires_at = excluded.expires_at;
END $$;

-- Returns the workflow that a signal names by its `id`, or by its `names` and its `key`.
CREATE FUNCTION receiver_of(_queue int, _signal jsonb) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    _key text := _signal ->> 'key';
    _names text[] := texts(_signal -> 'names');
BEGIN
    RETURN coalesce(
        _signal ->> 'id', owner_of(_queue, '{idempotency}', _key, _names), owner_of(_queue, '{unique,unique_for_period}', _key, _names),
        -- A successor must not take the signal that the running workflow waits for.
        (SELECT public_id FROM tasks WHERE id = (SELECT min(first_in_order(_queue, _key, own, _merges => true)) FROM unnest(_names) AS own)));
END $$;

-- Returns an `Outcome` of outbox.rs for each row.
CREATE FUNCTION relay(_queue queues, _rows jsonb, _payloads bytea[]) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _row record;
    _age bigint;
    _outcome jsonb;
    _refused text[] := '{}';
    _outcomes jsonb[] := '{}';
BEGIN
    INSERT INTO outbox_names (queue, name, expires_at)
    SELECT _queue.id, name #>> '{}', clock() + outbox_name_retention()
    FROM jsonb_path_query(_rows, '$[*].call ? (@.ordering == "merge").names[*]') AS name GROUP BY name
    ON CONFLICT (queue, name) DO UPDATE SET expires_at = excluded.expires_at;

    FOR _row IN SELECT * FROM ROWS FROM (jsonb_to_recordset(_rows) AS (token text, order_key text, call call, signal jsonb)) WITH ORDINALITY LOOP
        _age := receipt_age(_queue.id, _row.token);
        IF _age IS NOT NULL THEN
            _outcome := jsonb_build_object('repeated', _age);
        ELSIF _row.call IS NULL AND _row.signal IS NULL THEN
            -- This is a `RowAction::Unknown`.
            _outcome := '"not_applied"';
        ELSIF _row.order_key = ANY (_refused) THEN
            -- The row must not overtake an earlier one that was refused.
            _outcome := '"not_applied"';
        ELSIF _row.signal IS NULL THEN
            _outcome := jsonb_build_object('enqueue', relay_task(_queue, _row.call, _payloads[_row.ordinality]));
        ELSE
            _outcome := jsonb_build_object('signal', add_signal(
                _queue.id, receiver_of(_queue.id, _row.signal), _payloads[_row.ordinality], (_row.signal -> 'age_ms')::bigint));
        END IF;

        IF _outcome IN ('"not_applied"', '{"signal": "not_found"}', '{"signal": "too_many"}') THEN
            _refused := _refused || _row.order_key;
        ELSIF _age IS NULL THEN
            PERFORM add_receipt(_queue.id, _row.token, receipt_retention());
        END IF;
        _outcomes := _outcomes || _outcome;
    END LOOP;
    RETURN to_json(_outcomes);
END $$;

-- Shortens the retention of receipts whose rows have left the outbox.
CREATE FUNCTION release_receipts(_queue queues, _tokens text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE receipts SET expires_at = clock() + released_receipt_retention() WHERE queue = _queue.id AND token = ANY (_tokens);
END $$;

CREATE FUNCTION identify(_proposed text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO identity VALUES (coalesce(_proposed, gen_random_uuid()::text)) ON CONFLICT DO NOTHING;
    RETURN id FROM identity;
END $$;
