-- `CREATE SCHEMA IF NOT EXISTS` would need the right to create schemas, even if an administrator has created this one.
DO $$
BEGIN
    IF pg_catalog.to_regnamespace('@schema@') IS NULL THEN
        CREATE SCHEMA @schema@;
    END IF;
END $$;

SET LOCAL search_path = @schema@, pg_temp;
