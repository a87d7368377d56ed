//! Keeps dtq's tables from hiding those of the application.
//!
//! Postgres resolves a name such as `tasks` to the first match in the search path, which by default begins with the schema that has
//! the user's name. So dtq refuses to create its tables in such a schema, or to grant rights on them. If the role or the setting
//! appears later, workers only warn, because stopping them would not uncover the tables.

use super::wire::Wire;
use crate::errors::{JobError, JobResult};

/// Returns a query with one row that describes the problem, or with no row if the schema hides nothing. `schema` is not quoted.
///
/// It checks the path of this connection, and for each role its most specific setting or else the default of Postgres.
pub(super) fn query(schema: &str) -> String {
    format!(
        r#"SELECT 'the schema {schema} precedes another one in the search path of the role ' || role || ' (' || path || '), '
        || 'so its tables can hide those of the application; give a new store another schema with schema=NAME in the URL, '
        || 'or remove this one from the path; for the default path, run ALTER ROLE ' || quote_ident(role) || ' SET search_path = public'
    FROM (
        SELECT current_user::text AS role, reset_val AS path FROM pg_settings WHERE name = 'search_path'
        UNION ALL
        SELECT rolname::text, coalesce((
            SELECT substring(setting, '=(.*)') FROM pg_db_role_setting, pg_catalog.unnest(setconfig) AS setting
            WHERE starts_with(setting, 'search_path=') AND setrole IN (0::oid, pg_roles.oid)
                AND setdatabase IN (0::oid, (SELECT oid FROM pg_database WHERE datname = current_database()))
            ORDER BY setrole DESC, setdatabase DESC LIMIT 1
        ), '"$user", public') FROM pg_roles
    ) AS paths
    WHERE replace(path, '$user', role) ~* '(^|,)[ "]*{schema}[ "]*,' LIMIT 1"#
    )
}

/// Returns an error if the schema could hide tables.
pub(super) fn check(wire: &Wire, schema: &str) -> JobResult<()> {
    let problem = wire.wait(async {
        let rows = wire.client.query_typed(&query(schema), &[]).await?;
        rows.first().map(|row| row.try_get(0)).transpose()
    })?;
    problem.map_or(Ok(()), |problem| Err(JobError::Unusable(problem)))
}
