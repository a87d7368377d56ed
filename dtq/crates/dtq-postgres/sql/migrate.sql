-- Step @step@ of upgrading the tables of dtq. It does nothing to a store that does not need it.
--
-- Run each statement of this script in a transaction of its own, so that no exclusive lock lasts through a long step.
DO $migrate$
DECLARE
    _callers_path text := pg_catalog.current_setting('search_path');
    _callers_timeout text := pg_catalog.current_setting('lock_timeout');
    _completed int := 0;
BEGIN
SET LOCAL search_path = pg_catalog, pg_temp;
-- The last statement of the script refuses an administrator who would run the code of another role.
IF EXISTS (
    SELECT FROM pg_namespace AS own, pg_class, pg_roles
    WHERE nspname = '@name@' AND relnamespace = own.oid AND relname = 'schema_version' AND relkind = 'v'
      AND rolname = current_user AND (NOT (rolsuper OR rolcreaterole) OR pg_has_role(relowner, current_user, 'MEMBER'))
) THEN

-- Migrations run one at a time.
LOCK @schema@.schema_version IN SHARE UPDATE EXCLUSIVE MODE;
SET LOCAL lock_timeout = '3s';
IF to_regproc('@schema@.completed_steps') IS NOT NULL THEN
    _completed := @schema@.completed_steps();
END IF;
IF _completed = @step@ - 1 AND @schema@.installed_version() < @version@ THEN
-- This fails for a role that does not own the store, before it has locked a table.
COMMENT ON VIEW @schema@.schema_version IS NULL;
SET LOCAL search_path = @schema@, pg_temp;
CREATE OR REPLACE FUNCTION completed_steps() RETURNS int RETURN @step@;
GRANT EXECUTE ON FUNCTION completed_steps TO PUBLIC;

@statements@
END IF;

END IF;
PERFORM set_config('lock_timeout', _callers_timeout, true), set_config('search_path', _callers_path, true);
END $migrate$;
