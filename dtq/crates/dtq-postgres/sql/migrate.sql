-- Step @step@ of upgrading the tables. It does nothing to a store that does not need it.
IF _completed = @step@ - 1 AND _installed < @version@ THEN
-- New objects must belong to the owner. Any other role fails here, before it has locked a table.
PERFORM set_config('role', _owner, true) WHERE _owner <> current_user;
CREATE OR REPLACE FUNCTION completed_steps() RETURNS int RETURN @step@;
GRANT EXECUTE ON FUNCTION completed_steps TO PUBLIC;

@statements@
END IF;
