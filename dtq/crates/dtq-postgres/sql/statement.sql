-- A part of the script that creates, upgrades or repairs the tables and functions of dtq, in format @version@. The
-- script can run again at any time. Give each statement a transaction of its own, so that no exclusive lock lasts
-- through a long step.
--
-- Each statement begins with the same checks, so a script that is refused changes nothing, even in a tool that
-- continues after an error.
DO $install$
DECLARE
    _users text[] := ARRAY[@users@]::text[];
    _callers_path text := pg_catalog.current_setting('search_path');
    _callers_timeout text := pg_catalog.current_setting('lock_timeout');
    _callers_role text := pg_catalog.current_setting('role');
    _callers_messages text := pg_catalog.current_setting('client_min_messages');
    _namespace oid;
    _owner name;
    _is_store boolean;
    _has_objects boolean;
    _installed int;  -- the schema version before this script; 0 for a new store
    _completed int := 0;  -- the number of steps of upgrades that the tables have had
    _lacks_tables boolean;
    _lacks_functions boolean;
    _entry_points text[] := '{entry_points}';  -- the procedures, or the missing function that lists them
    _old_functions oid[];
    _shadowing text;
    _error text;
    _statement text;
    _function record;
    _routines text;
    _user text;
BEGIN
<<statement>>
BEGIN
SET LOCAL search_path = pg_catalog, pg_temp;
SELECT message || '; ' || remedy INTO _shadowing FROM (
@shadowing@
) AS shadowed;

-- The second attempt finds the store that another process has created meanwhile.
FOR _attempt IN 1..2 LOOP
    -- One statement, so that all three values are from the same snapshot.
    SELECT oid AS namespace,
           EXISTS (SELECT FROM pg_class
                   WHERE relnamespace = own.oid AND relname = 'schema_version' AND relkind = 'v') AS is_store,
           EXISTS (SELECT FROM pg_class WHERE relnamespace = own.oid
                   UNION ALL SELECT FROM pg_proc WHERE pronamespace = own.oid) AS has_objects
    INTO _namespace, _is_store, _has_objects FROM pg_namespace AS own WHERE nspname = '@name@';
    _error := CASE
        WHEN (SELECT rolsuper OR rolcreaterole FROM pg_roles WHERE rolname = current_user) AND EXISTS (
            SELECT FROM pg_class
            WHERE relnamespace = _namespace AND relname = 'schema_version'
              AND NOT pg_has_role(relowner, current_user, 'MEMBER')
        ) THEN
            'another role owns the store in the schema @name@, and its code must not run as an administrator; '
            'connect as that role'
        -- A search path skips the schemas that its role may not use. So a grant can begin to hide tables.
        WHEN _is_store THEN CASE WHEN _users <> '{}' THEN _shadowing END
        WHEN _has_objects THEN
            'the schema @name@ has functions or tables of another program; give dtq its own with schema=NAME in the URL'
        WHEN current_setting('server_version_num')::int < 140000 THEN
            format('it runs Postgres %s; upgrade it to version 14 or later', current_setting('server_version'))
        WHEN getdatabaseencoding() NOT IN ('UTF8', 'SQL_ASCII') THEN
            format('the database has the encoding %s, which cannot store all text; use a database with UTF8',
                   getdatabaseencoding())
        ELSE _shadowing END;
    IF _error IS NOT NULL THEN
        RAISE SQLSTATE 'DQ000' USING MESSAGE = _error;
    END IF;
    EXIT WHEN _is_store;
    EXIT statement WHEN NOT @creates_store@;

    BEGIN
        -- `IF NOT EXISTS` would need the right to create schemas, even if an administrator has created this one.
        IF _namespace IS NULL THEN
            CREATE SCHEMA @schema@;
        END IF;
        -- The version is in a function, because replacing a view would wait for a dump, and a dump of the schema has no
        -- rows.
        CREATE FUNCTION @schema@.installed_version() RETURNS int RETURN 0;
        CREATE VIEW @schema@.schema_version AS SELECT @schema@.installed_version() AS newest;
        GRANT EXECUTE ON FUNCTION @schema@.installed_version TO PUBLIC;
        EXIT;
    EXCEPTION WHEN unique_violation OR duplicate_schema OR duplicate_table
                   OR duplicate_object OR duplicate_function
    THEN
        CONTINUE;
    END;
END LOOP;

-- dtq revokes no rights on a schema that it did not create, so it refuses instead. The schema must not be in the search
-- path yet.
SELECT rolname INTO _user FROM pg_roles AS other, pg_namespace AS own, pg_class AS store
WHERE (_users <> '{}' OR NOT _is_store) AND own.oid = _namespace
  AND relnamespace = own.oid AND relname = 'schema_version'
  AND NOT pg_has_role(other.oid, relowner, 'MEMBER') AND rolname !~ '^pg_'
  AND (other.oid IN (SELECT proowner FROM pg_proc WHERE pronamespace = own.oid
                     UNION SELECT oprowner FROM pg_operator WHERE oprnamespace = own.oid
                     UNION SELECT typowner FROM pg_type WHERE typnamespace = own.oid)
       -- An administrator may own the schema, unless the tables belong to a superuser.
       OR (rolname::text = ANY (_users) OR current_setting('is_superuser')::boolean
           OR NOT pg_has_role(other.oid, nspowner, 'MEMBER'))
          AND EXISTS (SELECT FROM pg_roles AS creator
                      WHERE pg_has_role(other.oid, creator.oid, 'MEMBER')
                        AND (creator.oid = nspowner OR has_schema_privilege(creator.oid, own.oid, 'CREATE'))));
IF FOUND THEN
    RAISE SQLSTATE 'DQ000' USING MESSAGE = format(
        'the role %I has or can create objects in the schema @name@, which could run as the owner of dtq''s tables: '
        'give the schema to that owner, revoke CREATE on that schema from all other roles, '
        'and move their objects out of it', _user);
END IF;

_owner := pg_get_userbyid(relowner) FROM pg_class WHERE oid = '@schema@.schema_version'::regclass;
-- Anyone else's GRANT would only give a warning.
IF _users <> '{}' AND NOT pg_has_role(_owner, 'USAGE') THEN
    RAISE SQLSTATE 'DQ000'
        USING MESSAGE = 'only the owner of dtq''s tables can grant rights on them: connect as that user';
END IF;
FOREACH _user IN ARRAY _users LOOP
    IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = _user) THEN
        RAISE SQLSTATE 'DQ000'
            USING MESSAGE = format('the role %I does not exist: create it, or correct --grant', _user);
    END IF;
END LOOP;

-- Migrations run one at a time. For any further lock they wait only briefly, because other statements queue up behind
-- them.
LOCK @schema@.schema_version IN SHARE UPDATE EXCLUSIVE MODE;
SET LOCAL lock_timeout = '3s';
SET LOCAL client_min_messages = warning;
SELECT newest INTO _installed FROM @schema@.schema_version;
SET LOCAL search_path = @schema@, pg_temp;
IF to_regproc('completed_steps') IS NOT NULL THEN
    _completed := completed_steps();
END IF;

@body@
END statement;

PERFORM set_config('lock_timeout', _callers_timeout, true), set_config('search_path', _callers_path, true),
        set_config('client_min_messages', _callers_messages, true), set_config('role', _callers_role, true);
END $install$;
