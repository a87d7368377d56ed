-- Finds a search path in which dtq's tables would hide those of the application. It checks the path of this connection,
-- and the most specific setting of each role. A role without a setting has the default path, which begins with the
-- schema of the role's name. schema.rs replaces the placeholder between at signs with the name of the schema.
SELECT 'the schema @name@ precedes another one in the search path of the role ' || role || ' (' || path || '), '
    || 'so its tables can hide those of the application' AS message,
    'give a new store another schema with schema=NAME in the URL, '
    || 'or remove this one from the path; for the default path, run ALTER ROLE '
    || quote_ident(role) || ' SET search_path = public' AS remedy
FROM (
    -- `reset_val` is the path with which the connection began, whatever SET has changed since.
    SELECT current_user::text AS role, reset_val AS path FROM pg_settings WHERE name = 'search_path'
    UNION ALL
    SELECT rolname::text, coalesce((
        SELECT substring(setting, '=(.*)') FROM pg_db_role_setting, unnest(setconfig) AS setting
        -- 0 means every role or every database, so the descending order puts the most specific setting first.
        WHERE starts_with(setting, 'search_path=') AND setrole IN (0, pg_roles.oid)
          AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
        ORDER BY setrole DESC, setdatabase DESC LIMIT 1
    ), '"$user", public') FROM pg_roles
) AS paths
-- Matches the schema as an item of the path, quoted or not. The final comma means that another schema follows it.
WHERE replace(path, '$user', role) ~* '(^|,)[ "]*@name@[ "]*,' LIMIT 1
