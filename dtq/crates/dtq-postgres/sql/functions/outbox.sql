-- `OutboxStore::relay`, which states the rules. A *receipt* records that the row with a token was applied, so that it
-- is applied once.

-- Returns the age of a receipt in milliseconds, or NULL if there is none.
CREATE FUNCTION receipt_age(_queue int, _token text) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
BEGIN
    -- The clock may have been set back.
    UPDATE receipts SET at = _now WHERE queue = _queue AND token = _token AND at > _now;
    RETURN to_millis(_now) - to_millis(at) FROM receipts WHERE queue = _queue AND token = _token AND expires_at > _now;
END $$;

CREATE FUNCTION add_receipt(_queue int, _token text, _retention interval, _hash bigint DEFAULT NULL) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO receipts (queue, token, at, expires_at, hash)
    VALUES (_queue, _token, clock(), clock() + _retention, _hash)
    ON CONFLICT (queue, token) DO UPDATE SET at = excluded.at, expires_at = excluded.expires_at, hash = excluded.hash;
END $$;

-- Returns an `Outcome` of outbox.rs for each row.
CREATE FUNCTION relay(_queue queues, _rows jsonb, _payloads bytea[]) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _row record;
    _age bigint;
    _payload bytea;
    _outcome jsonb;
    _outcomes jsonb[] := '{}';
BEGIN
    FOR _row IN SELECT * FROM ROWS FROM (jsonb_to_recordset(_rows) AS (token text, call call)) WITH ORDINALITY LOOP
        _age := receipt_age(_queue.id, _row.token);
        IF _age IS NOT NULL THEN
            _outcome := jsonb_build_object('repeated', _age);
        ELSIF _row.call IS NULL THEN
            _outcome := '"not_applied"';
        ELSE
            _payload := _payloads[_row.ordinality];
            _outcome := jsonb_build_object('enqueue', coalesce(
                task_of_key(_queue, _row.call, _payload), insert_task(_queue, _row.call, _payload)));
            PERFORM keep_refused(_queue, _row.call, _payload, _outcome #>> '{enqueue,owner}')
            WHERE _outcome #>> '{enqueue,conflict}' IS NOT NULL;
            PERFORM add_receipt(_queue.id, _row.token, receipt_retention());
        END IF;
        _outcomes := _outcomes || _outcome;
    END LOOP;
    RETURN to_json(_outcomes);
END $$;

-- Shortens the retention of receipts whose rows have left the outbox.
CREATE FUNCTION release_receipts(_queue queues, _tokens text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE receipts SET expires_at = clock() + released_receipt_retention()
    WHERE queue = _queue.id AND token = ANY (_tokens);
END $$;

CREATE FUNCTION identify(_proposed text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO identity VALUES (coalesce(_proposed, gen_random_uuid()::text)) ON CONFLICT DO NOTHING;
    RETURN id FROM identity;
END $$;
