-- The body of the last statement: it creates what is missing, replaces the functions, and grants access. statement.sql
-- declares its variables.

-- Find out whether anything was dropped by hand. A trigger function counts as missing if its trigger is.
_lacks_tables := _installed = @version@
    AND NOT '@relations@' <@ ARRAY(SELECT relname::text FROM pg_class WHERE relnamespace = _namespace);
IF to_regproc('entry_points') IS NOT NULL THEN
    _entry_points := entry_points();
END IF;
_lacks_functions := _installed = @version@ AND NOT '@routines@' || _entry_points <@ ARRAY(
    SELECT proname::text FROM pg_proc
    WHERE pronamespace = _namespace AND (prorettype <> 'trigger'::regtype OR oid IN (SELECT tgfoid FROM pg_trigger)));

IF _installed < @version@ OR _lacks_tables OR _lacks_functions THEN

PERFORM set_config('role', _owner, true) WHERE _owner <> current_user;
-- Functions are replaced in place, which locks no table and fails no running statement.
CREATE OR REPLACE FUNCTION installed_version() RETURNS int RETURN @version@;
IF _installed BETWEEN 1 AND @version@ - 1 THEN
IF _completed < @steps@ THEN
    RAISE SQLSTATE 'DQ000' USING MESSAGE = 'an earlier step of the upgrade has failed; run the whole script again';
END IF;
@old_routines@
@old_rows@
END IF;

_old_functions := ARRAY(SELECT oid FROM pg_proc WHERE pronamespace = _namespace);
IF _lacks_tables THEN
    -- A dropped table takes the fields of its type with it.
    DROP TYPE IF EXISTS claim, step_end CASCADE;
END IF;
IF _installed = 0 OR _lacks_tables THEN
@tables@
CREATE OR REPLACE FUNCTION completed_steps() RETURNS int RETURN @steps@;
GRANT EXECUTE ON FUNCTION completed_steps TO PUBLIC;
END IF;

@markers@
@functions@
_entry_points := entry_points();
-- Default privileges may have let other roles add triggers, foreign keys or overloads, which can run code with the
-- owner's rights. A new function that has those rights needs its own grant.
FOR _statement IN
    SELECT format('REVOKE %s FROM %s CASCADE', privilege,
                  CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END)
    FROM (
        SELECT format('%s ON %s', privilege_type, oid::regclass) AS privilege, grantee FROM pg_class, aclexplode(relacl)
        WHERE relnamespace = '@schema@'::regnamespace
          AND privilege_type IN ('TRIGGER', 'REFERENCES') AND grantee <> relowner
        UNION
        SELECT 'CREATE ON SCHEMA @schema@', grantee FROM pg_namespace, aclexplode(nspacl)
        WHERE _namespace IS NULL AND oid = '@schema@'::regnamespace
          AND privilege_type = 'CREATE' AND grantee <> nspowner
        UNION
        SELECT format('ALL ON FUNCTION %s', oid::regprocedure), 0 FROM pg_proc
        WHERE pronamespace = '@schema@'::regnamespace AND prosecdef AND oid <> ALL (_old_functions)
    ) AS granted
LOOP
    EXECUTE _statement;
END LOOP;

-- Earlier users need the new objects, too. Unlike a read-only role, they have UPDATE on the view, from the GRANT below.
_users := _users || ARRAY(SELECT DISTINCT rolname::text
                          FROM pg_class, aclexplode(relacl) JOIN pg_roles ON pg_roles.oid = grantee
                          WHERE pg_class.oid = 'schema_version'::regclass
                            AND privilege_type = 'UPDATE' AND grantee <> relowner);
-- src/migration.rs reads this after the script.
PERFORM set_config('dtq.migration',
                   CASE _installed WHEN 0 THEN 'created' WHEN @version@ THEN 'repaired' ELSE 'upgraded' END, true);

END IF;

-- A trigger function needs no grant to fire. With one, a role could attach it to a table of its own.
SELECT string_agg(oid::regprocedure::text, ', ') INTO _routines FROM pg_proc
WHERE pronamespace = '@schema@'::regnamespace AND proname = ANY ('@routines@' || _entry_points)
  AND prorettype <> 'trigger'::regtype;
FOREACH _user IN ARRAY _users LOOP
    EXECUTE format('
GRANT USAGE ON SCHEMA @schema@ TO %1$I;
GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA @schema@ TO %1$I;
GRANT SELECT, UPDATE ON ALL SEQUENCES IN SCHEMA @schema@ TO %1$I;
GRANT EXECUTE ON ROUTINE %2$s TO %1$I;
', _user, _routines);
END LOOP;

