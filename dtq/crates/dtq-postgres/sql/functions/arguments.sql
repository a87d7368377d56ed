-- Checks arguments that were written in SQL, and derives what a Rust caller would derive from them.

-- An `ArgumentDefinition` with its value in a call. `type` is the Rust type without its path and an outer `Option`.
CREATE TYPE argument AS (name text, type text, is_nullable boolean, value jsonb, is_default boolean,
                         is_compared boolean);

CREATE FUNCTION is_integer_type(_type text) RETURNS boolean IMMUTABLE RETURN _type ~ '^[iu](8|16|32|64|128|size)$';

-- Returns true if Rust formats the values of a type as JSON does.
CREATE FUNCTION is_plain_type(_type text) RETURNS boolean IMMUTABLE
RETURN is_integer_type(_type) OR _type IN ('String', 'bool', 'Uuid');

-- Returns what a value should be, or NULL if it fits its type or only a worker can tell.
CREATE FUNCTION expected_value(_type text, _value jsonb) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    _count numeric;
    _least numeric;
    _kind pg_catalog.text := CASE WHEN _type = 'String' THEN 'string' WHEN _type = 'bool' THEN 'boolean'
                       WHEN _type IN ('f32', 'f64') THEN 'number' WHEN _type LIKE 'Vec<%' THEN 'array' END;
BEGIN
    IF is_integer_type(_type) THEN
        _count := trunc(2 ^ replace(substr(_type, 2), 'size', '64')::numeric);
        _least := CASE WHEN _type LIKE 'i%' THEN -div(_count, 2) ELSE 0 END;
        IF _value::text ~ '^-?[0-9]+$' AND _value >= to_jsonb(_least) AND _value < to_jsonb(_least + _count) THEN
            RETURN NULL;
        END IF;
        RETURN format('an integer from %s to %s', _least, _least + _count - 1);
    ELSIF _type = 'Uuid' AND _value::text !~ '^"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"$' THEN
        RETURN 'a UUID in lowercase, with hyphens';
    END IF;
    RETURN CASE WHEN jsonb_typeof(_value) <> _kind THEN 'a JSON ' || _kind END;
END $$;

-- Matches a call's arguments to the task's definition, or raises an error. The messages quote no value, because the
-- server logs them.
CREATE FUNCTION checked_arguments(_definition jsonb, _given jsonb, OUT _arguments argument[]) LANGUAGE plpgsql AS $$
DECLARE
    _max_payload constant int := 1 << 20;  -- the default of `ClientLimits::max_payload`
    _problem pg_catalog.text := CASE
        WHEN jsonb_typeof(_given) IS DISTINCT FROM 'object' THEN
            'the arguments must be a JSON object, with a field for each'
        ELSE json_error(_given, _max_payload, _outer_levels => 1) END;
    _declared pg_catalog.jsonb;
    _name pg_catalog.text;
    _argument @schema@.argument;
    _count int;
BEGIN
    -- A trigger may call this for each of many rows, so it runs a query only for an alias or an error.
    IF _problem IS NULL AND NOT _definition -> 'arguments' @> jsonb_path_query_array(_given, '$.keyvalue().key') THEN
        _problem := format('unknown argument %s; the task takes %s', to_json(name), _definition -> 'arguments')
        FROM jsonb_object_keys(_given) AS name
        WHERE NOT (_definition -> 'arguments' ? name OR _definition -> 'argument_aliases' ? name) LIMIT 1;
    END IF;

    _arguments := '{}';
    FOR _index IN 0..coalesce(jsonb_array_length(_definition -> 'argument_types'), 0) - 1 LOOP
        EXIT WHEN _problem IS NOT NULL;
        _declared := _definition -> 'argument_types' -> _index;
        _argument := ROW(_declared #>> '{names,0}', regexp_replace(_declared ->> 'type', '[[:alnum:]_]*::| ', '', 'g'),
                         false, NULL, false, _declared -> 'is_compared' IS DISTINCT FROM 'false');
        IF _argument.type LIKE 'Option<%>' THEN
            _argument.is_nullable := true;
            _argument.type := left(substr(_argument.type, length('Option<') + 1), -1);
        END IF;
        _count := 0;
        FOR _alias IN 0..jsonb_array_length(_declared -> 'names') - 1 LOOP
            _name := _declared -> 'names' ->> _alias;
            _count := _count + (_given ? _name)::int;
            _argument.value := coalesce(_argument.value, _given -> _name);
        END LOOP;

        _problem := format('the argument "%s" ', _argument.name) || CASE
            WHEN _count > 1 THEN 'is given under several of its names; use only one'
            WHEN _count = 0 THEN
                CASE WHEN NOT _argument.is_nullable AND _declared -> 'has_default' = 'false' THEN 'is missing' END
            WHEN _argument.is_nullable AND _argument.value = 'null' THEN NULL
            WHEN _definition -> 'secret_arguments' ? _argument.name THEN
                'is a secret, which SQL cannot encrypt; pass an id instead, or enqueue from Rust'
            ELSE 'must be ' || expected_value(_argument.type, _argument.value) END;
        _argument.value := coalesce(_argument.value, _declared -> 'default');
        _argument.is_default := (_argument.value = _declared -> 'default') IS TRUE;
        _arguments := _arguments || _argument;
    END LOOP;
    IF _problem IS NOT NULL THEN
        PERFORM reject(format('task %s: %s', _definition -> 'name', _problem));
    END IF;
END $$;

-- Returns the size of JSON without the spaces that Postgres writes between its values, as other callers send it.
-- Without escaped quotes, the parts at odd positions between quotes are outside of strings.
CREATE FUNCTION compact_size(_json text) RETURNS bigint IMMUTABLE
RETURN (SELECT octet_length(_json) - sum(length(part) - length(replace(part, ' ', '')))
        FROM string_to_table(replace(replace(_json, repeat(chr(92), 2), ''), chr(92) || '"', ''), '"')
             WITH ORDINALITY AS parts (part, place)
        WHERE place % 2 = 1);

-- Returns why arguments or a signal cannot be stored, or NULL if they can. See `stored_secrets::reject` and
-- `codec::MAX_DEPTH`. The object around the arguments is an outer level, which does not count.
CREATE FUNCTION json_error(_value jsonb, _max_bytes int, _outer_levels int DEFAULT 0) RETURNS text
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF octet_length(_value::text) > _max_bytes THEN
        IF compact_size(_value::text) > _max_bytes THEN
            RETURN format('the JSON exceeds %s bytes; store the data in a table, and pass its id', _max_bytes);
        END IF;
    END IF;
    RETURN CASE
        WHEN _value @? format('strict $.**{%s} ? (@.type() == "array" || @.type() == "object")',
                              127 + _outer_levels)::pg_catalog.jsonpath THEN
            'the JSON is nested more than 127 levels deep; flatten it'
        WHEN _value @? '$.**."$secret"' OR _value @? '$.**."$serde_json::private::RawValue"' THEN
            'the JSON has a reserved field such as "$secret"; rename it' END;
END $$;

-- Like `float_text` in canonical.rs.
CREATE FUNCTION float_text(_number float8) RETURNS text LANGUAGE plpgsql IMMUTABLE SET extra_float_digits = 1 AS $$
DECLARE
    _shortest numeric := _number::text;
    _parts pg_catalog.text[] := string_to_array(trim(to_char(_shortest, '9.9999999999999999EEEE')), 'e');
BEGIN
    RETURN CASE WHEN _number = trunc(_number) AND abs(_number) < 2 ^ 53 THEN _shortest::text
                ELSE rtrim(rtrim(_parts[1], '0'), '.') || 'e' || _parts[2]::int END;
END $$;

-- Returns the text that a `Fingerprint` hashes.
CREATE FUNCTION canonical_text(_value jsonb) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF jsonb_typeof(_value) = 'object' THEN
        RETURN concat('{', string_agg(to_json(key) || ':' || canonical_text(value), ',' ORDER BY key COLLATE "C"), '}')
        FROM jsonb_each(_value) WHERE value <> 'null';
    ELSIF jsonb_typeof(_value) = 'array' THEN
        RETURN concat('[', string_agg(canonical_text(value), ','), ']') FROM jsonb_array_elements(_value);
    ELSIF jsonb_typeof(_value) = 'number' AND _value::text LIKE '%.%' THEN
        RETURN float_text(_value::float8);
    END IF;
    RETURN _value::text;
END $$;

-- Like `canonical::payload_hash`. This is FNV-1a, whose prime is 2^40 + 435, in two halves because a `bigint` does not
-- wrap.
CREATE FUNCTION payload_hash(_arguments jsonb) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
DECLARE
    _mask constant bigint := (1::bigint << 32) - 1;
    _bytes pg_catalog.bytea := convert_to(canonical_text(_arguments) || chr(10), 'UTF8');
    _high bigint := x'cbf29ce4'::bigint;
    _low bigint := x'84222325'::bigint;
BEGIN
    FOR _index IN 0..length(_bytes) - 1 LOOP
        _low := _low # get_byte(_bytes, _index);
        _high := (_high * 435 + (_low * 435 >> 32) + (_low << 8)) & _mask;
        _low := _low * 435 & _mask;
    END LOOP;
    RETURN _high << 32 | _low;
END $$;

-- Gives a call its hashes, like `Comparison::hashes` in comparison.rs.
CREATE FUNCTION add_hashes(INOUT _call call, _given jsonb, _arguments argument[]) LANGUAGE plpgsql AS $$
DECLARE
    _argument @schema@.argument;
    _stored pg_catalog.jsonb := _given;
    _complete pg_catalog.jsonb := _given;
    _ignored pg_catalog.text[] := '{}';
BEGIN
    FOREACH _argument IN ARRAY _arguments LOOP
        IF _argument.is_default THEN
            _stored := _stored - _argument.name;
            _complete := _complete || jsonb_build_object(_argument.name, _argument.value);
        END IF;
        IF NOT _argument.is_compared THEN
            _ignored := _ignored || _argument.name;
        END IF;
    END LOOP;
    _call.payload_hash := payload_hash(_stored - _ignored);
    IF _stored - _ignored <> _complete THEN
        _call.other_hashes := ARRAY[payload_hash(_stored), payload_hash(_complete)];
    END IF;
END $$;

-- Removes the arguments that have their defaults, so that a version without them can run the task.
CREATE FUNCTION without_defaults(INOUT _given jsonb, _definition jsonb) LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    _declared pg_catalog.jsonb;
BEGIN
    FOR _index IN 0..coalesce(jsonb_array_length(_definition -> 'argument_types'), 0) - 1 LOOP
        _declared := _definition -> 'argument_types' -> _index;
        IF _given -> (_declared #>> '{names,0}') = _declared -> 'default' THEN
            _given := _given - (_declared #>> '{names,0}');
        END IF;
    END LOOP;
END $$;

-- Like `key_of_arguments` in keys.rs. Returns NULL if only Rust can build the key.
CREATE FUNCTION key_of_arguments(_arguments argument[]) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    _text pg_catalog.text := canonical_text(coalesce(jsonb_object_agg(name, value), '{}'))
                             FROM unnest(_arguments) WHERE NOT is_default;
BEGIN
    IF EXISTS (SELECT FROM unnest(_arguments)
               WHERE NOT is_default AND (NOT is_plain_type(type) OR value IS NULL AND NOT is_nullable))
    THEN
        RETURN NULL;
    ELSIF octet_length(_text) > max_key_len() THEN
        RETURN 'sha256:' || translate(encode(sha256(convert_to(_text, 'UTF8')), 'base64'), '+/=', '-_');
    END IF;
    RETURN _text;
END $$;

-- Fills in a template such as `order:{id}`. Splitting it at the braces leaves the argument names at the even indexes.
-- Like `key` in keys.rs. Returns NULL if only Rust can build the key.
CREATE FUNCTION key_of_template(_template text, _arguments argument[]) RETURNS text LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    _backslash constant pg_catalog.text := chr(92);
    _parts pg_catalog.text[] := regexp_split_to_array(_template, '[{}]');
    _key pg_catalog.text := _parts[1];
    _text pg_catalog.text;
    _separator pg_catalog.text;
BEGIN
    IF _template = '{..}' THEN
        RETURN key_of_arguments(_arguments);
    END IF;
    FOR _index IN 2..cardinality(_parts) BY 2 LOOP
        _text := value #>> '{}'
        FROM unnest(_arguments) WHERE _parts[_index] IN (name, '_' || name) AND is_plain_type(type);
        -- Every value but the last escapes the character that follows it, so that different arguments yield different
        -- keys.
        IF _index + 1 < cardinality(_parts) THEN
            _separator := replace(left(_parts[_index + 1], 1), _backslash, '');
            _text := replace(replace(_text, _backslash, _backslash || _backslash),
                             _separator, _backslash || _separator);
        END IF;
        _key := _key || _text || _parts[_index + 1];
    END LOOP;
    RETURN _key;
END $$;
