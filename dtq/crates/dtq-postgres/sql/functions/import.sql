-- Fills the tables with the rows of a SQLite store, see src/import.rs.

-- Raises an error if the store is in use. Each manual change, such as a pause or a schedule, is in the audit log.
CREATE FUNCTION ensure_unused() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT FROM tasks UNION ALL SELECT FROM keys UNION ALL SELECT FROM once UNION ALL SELECT FROM audit
               UNION ALL SELECT FROM requests UNION ALL SELECT FROM members WHERE expires_at > clock()) THEN
        RAISE SQLSTATE 'DQ000' USING MESSAGE =
            'it already has tasks, manual changes or running workers, so nothing was imported; '
            'import into a new schema, with schema=NAME in the URL, before you start any program on it';
    END IF;
END $$;

CREATE FUNCTION begin_import() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _tables text[] := ARRAY(SELECT quote_ident(tablename) FROM pg_tables
                            WHERE schemaname = current_schema AND tablename = ANY ('@relations@'));
BEGIN
    -- The first check keeps a mistake from locking a store that is in use.
    PERFORM ensure_unused();
    EXECUTE 'LOCK ' || array_to_string(_tables, ', ');
    PERFORM ensure_unused();
    EXECUTE (SELECT string_agg('DELETE FROM ' || own, '; ') FROM unnest(_tables) AS own);
END $$;

-- Inserts the rows that export.rs of dtq-sqlite has written, and returns their number. The fields of the first row name
-- the columns. Instants and durations arrive as milliseconds, and bytes as hexadecimal text.
CREATE FUNCTION import_rows(_table regclass, _rows jsonb, OUT _count bigint) LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE (
        SELECT format('INSERT INTO %s (%s) SELECT %s FROM jsonb_to_recordset($1) AS own (%s)', _table,
                      string_agg(name, ', '),
                      string_agg(CASE type
                          WHEN 'timestamptz'::regtype THEN
                              format($i$CASE WHEN %s >= never_ms() THEN 'infinity' ELSE from_millis(%1$s) END$i$, name)
                          WHEN 'interval'::regtype THEN format('millis(%s)', name)
                          WHEN 'bytea'::regtype THEN format($b$decode(%s, 'hex')$b$, name)
                          ELSE name END, ', '),
                      string_agg(name || ' ' || CASE
                          WHEN type IN ('timestamptz'::regtype, 'interval'::regtype) THEN 'bigint'
                          WHEN type = 'bytea'::regtype THEN 'text'
                          ELSE type::text END, ', '))
        FROM (SELECT quote_ident(attname) AS name, atttypid::regtype AS type FROM pg_attribute
              WHERE attrelid = _table AND _rows -> 0 ? attname) AS columns)
    USING _rows;
    GET DIAGNOSTICS _count := ROW_COUNT;
END $$;

CREATE FUNCTION finish_import(_last_number bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM setval('numbers', greatest(_last_number, nextval('numbers')));
    UPDATE tasks SET has_report = true WHERE id IN (SELECT task FROM reports);
    UPDATE tasks SET prunable_bytes = prunable_size(tasks, length(payload)) WHERE is_prunable(tasks);
    -- SQLite has the epoch for a cancelled workflow that is due.
    UPDATE workflows SET resume_at = '-infinity' WHERE resume_at = 'epoch';
    PERFORM rebuild(id) FROM queues;
END $$;
