-- Time, ids and replies. Requests and replies have their instants and durations in milliseconds.
--
-- All files use these idioms:
--
-- - Statuses are ordered. `< 'queued'` is delayed, retrying or waiting, `<= 'running'` is unfinished, `> 'running'` is
--   finished.
-- - A NULL limit means no limit, and a NULL time means never. A comparison with either is NULL, which `IF`, `WHEN` and
--   `WHERE` treat as false. `IS TRUE` makes it false where it is negated or stored.
-- - `least` and `greatest` ignore NULL, whereas `int8larger` and its relatives return NULL.
-- - A function that finds no row returns one whose fields are all NULL.
-- - A STRICT function does nothing if an argument is NULL.
-- - `(SELECT true .. LIMIT 1)` is an EXISTS that the planner cannot turn into a join. `OFFSET 0` keeps a subquery
--   separate, too.
-- - An expression such as `nullif(name, '')` or `coalesce(position, 0)` selects the index on that expression.
-- - `#>> '{}'` converts a JSON string to text. Elsewhere, `'{}'` is an empty array or object.
-- - `_value := expression FROM ..` and `RETURN expression FROM ..` are queries, which yield NULL if there is no row.
-- - `own`, or a name such as `own_level`, is the alias of the row or element that a query iterates over.
--
-- contracts.sql lists the settings, error codes, locks and constants that connect the files.

-- Returns the store's time, in whole milliseconds. Read it after taking a lock, so that successive holders see the time
-- advance.
CREATE FUNCTION clock() RETURNS timestamptz
RETURN coalesce(nullif(current_setting('dtq.test_time', true), '')::timestamptz,
                date_bin('1 ms', clock_timestamp(), 'epoch'));

-- Converts a time of a row in `requests` to that clock, and NULL to the present. A test's clock stands still until the
-- row is applied.
CREATE FUNCTION time_of(_at timestamptz) RETURNS timestamptz
RETURN CASE WHEN current_setting('dtq.test_time', true) <> '' THEN clock() ELSE least(_at, clock()) END;

CREATE FUNCTION set_test_time(_millis bigint) RETURNS text
RETURN set_config('dtq.test_time', coalesce((timestamptz 'epoch' + _millis * interval '1 ms')::text, ''), true);

-- Saturates after about 3,000 years.
CREATE FUNCTION millis(_count bigint) RETURNS interval IMMUTABLE
RETURN int8larger(-1e14::bigint, int8smaller(_count, 1e14::bigint)) * interval '1 ms';

CREATE FUNCTION from_millis(_count bigint) RETURNS timestamptz STABLE RETURN timestamptz 'epoch' + millis(_count);

-- Returns NULL for 'infinity'.
CREATE FUNCTION to_millis(_at timestamptz) RETURNS bigint STABLE
RETURN (date_part('epoch', nullif(_at, 'infinity')) * 1000)::bigint;

-- Returns 0 for a time in the past, and NULL for NULL or 'infinity'.
CREATE FUNCTION millis_until(_at timestamptz) RETURNS bigint RETURN int8larger(to_millis(_at) - to_millis(clock()), 0);

-- How long a call may take, so that its client still waits for the reply. NULL outside of an entry point.
CREATE FUNCTION time_limit() RETURNS interval RETURN nullif(current_setting('lock_timeout')::interval, '0');

-- Returns true if the call has used up that time.
CREATE FUNCTION is_overdue() RETURNS boolean RETURN clock_timestamp() > statement_timestamp() + time_limit();

-- The approximate limit on the payloads that one transaction handles.
CREATE FUNCTION batch_bytes() RETURNS int IMMUTABLE RETURN 4 << 20;

-- Sorts after every task name, because names are ASCII.
CREATE FUNCTION after_all_names() RETURNS text IMMUTABLE RETURN chr(127);

-- Queued tasks are ordered by their *level*, the lowest first, and then by their position:
--
--   -3        resumptions of cancelled workflows
--   -2        other resumptions
--   -1        suspects
--   0         the front: tasks that return after a reclaim or `rate_limited`
--   1 to 10   the priorities 9 to 0
--   11 to 20  their begun work (see `TaskStore::claim`)
CREATE FUNCTION level_of(_priority int) RETURNS int IMMUTABLE RETURN 10 - _priority;
CREATE FUNCTION first_level() RETURNS int IMMUTABLE RETURN -3;
CREATE FUNCTION suspect_level() RETURNS int IMMUTABLE RETURN -1;
CREATE FUNCTION front_level() RETURNS int IMMUTABLE RETURN 0;
CREATE FUNCTION begun_level(_level int) RETURNS int IMMUTABLE RETURN _level + level_of(0);
CREATE FUNCTION last_level() RETURNS int IMMUTABLE RETURN begun_level(level_of(0));

CREATE FUNCTION public_id_of(_queue text, _priority int, _at timestamptz, _id bigint) RETURNS text STABLE
RETURN concat(_queue, ':', _priority, '-', to_millis(_at), '-', _id);

CREATE FUNCTION queue_of(_public_id text) RETURNS text IMMUTABLE RETURN split_part(_public_id, ':', 1);

-- Returns the last number of a public id. The limit of 18 digits keeps an invented id from overflowing.
CREATE FUNCTION id_of(_public_id text) RETURNS bigint IMMUTABLE
RETURN left(split_part(_public_id, '-', -1), 18)::bigint;

CREATE FUNCTION texts(_array jsonb) RETURNS text[] IMMUTABLE RETURN ARRAY(SELECT jsonb_array_elements_text(_array));

CREATE FUNCTION occurrences(_items text[], _item text) RETURNS int IMMUTABLE
RETURN cardinality(array_positions(_items, _item));

CREATE FUNCTION last_items(_items jsonb[], _count int) RETURNS jsonb[] IMMUTABLE
RETURN _items[cardinality(_items) - _count + 1:];

-- Payloads, results and checkpoints travel beside the JSON, as attachments.
CREATE TYPE reply AS (body json, attachments bytea[]);

-- Returns a task unless its retention is over.
CREATE FUNCTION find_task(_public_id text, _now timestamptz) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT * FROM tasks
    WHERE id = id_of(_public_id) AND public_id = _public_id AND coalesce(delete_at, 'infinity') > _now
$$;

-- In a join, this is always one lookup for each row.
CREATE FUNCTION task_with_id(_id bigint) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT * FROM tasks WHERE id = _id LIMIT 1
$$;

-- Returns the id of the task that has absorbed a call, or else the same id.
CREATE FUNCTION resolve_id(_public_id text) RETURNS text LANGUAGE plpgsql STABLE STRICT AS $$
BEGIN
    RETURN coalesce((SELECT task.public_id FROM merged_calls AS call, task_with_id(owner) AS task
                     WHERE call.public_id = _public_id), _public_id);
END $$;

-- Undoes the escapes of src/json.rs, for JSON that becomes part of an attachment.
CREATE FUNCTION unescaped(_value json) RETURNS text IMMUTABLE
RETURN replace(replace(_value::text, E'\\u0001\\u0001', E'\\u0000'), E'\\u0001\\u0002', E'\\u0001');

-- These two read and extend a setting that contains a set. contracts.sql lists the settings.
CREATE FUNCTION items_of(_setting text) RETURNS text[] RETURN string_to_array(current_setting(_setting, true), ',');

CREATE FUNCTION add_item(_setting text, _item text) RETURNS text
RETURN set_config(_setting, array_to_string(array_remove(items_of(_setting), _item) || _item, ','), true);

CREATE FUNCTION has_key_or_order(_idempotency_key text, _unique_key text, _ordering text) RETURNS boolean IMMUTABLE
RETURN _idempotency_key IS NOT NULL OR _unique_key IS NOT NULL OR _ordering IS NOT NULL;
