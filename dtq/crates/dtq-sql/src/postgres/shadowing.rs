//! Keeps dtq's tables from hiding those of the application.
//!
//! Postgres resolves a name such as `tasks` to the first match in the search path, which by default begins with the schema that has
//! the user's name. So dtq refuses to create its tables in such a schema. If the role or the setting appears later, dtq only warns,
//! because stopping the workers would not uncover the tables.

use super::wire::Wire;
use crate::errors::{JobError, JobResult};

/// Returns a query with one row that describes the problem, or with no row if the schema hides nothing. `schema` is not quoted.
///
/// The query also runs with the search path of a migration tool, so it qualifies each function that another role could overload.
pub(super) fn query(schema: &str) -> String {
    format!(
        r#"SELECT 'the schema {schema} ' || cause || ', so its tables can hide those of the application; choose another name with '
        || 'schema=NAME in the URL; if the store already exists, first stop its programs and run ALTER SCHEMA "{schema}" RENAME TO NAME'
    FROM (
        SELECT 'has the name of a role, and is first in its search path' AS cause FROM pg_catalog.pg_roles WHERE rolname = '{schema}'
        UNION ALL
        SELECT 'precedes another one in ' || setting FROM (
            SELECT 'search_path=' || reset_val AS setting FROM pg_catalog.pg_settings WHERE name = 'search_path'
            UNION ALL
            SELECT pg_catalog.unnest(setconfig) FROM pg_catalog.pg_db_role_setting
            LEFT JOIN pg_catalog.pg_database AS db ON db.oid = setdatabase
            WHERE datname IS NULL OR datname = pg_catalog.current_database()
        ) AS paths WHERE setting ~* '^search_path=(.*,)*[ "]*{schema}[ "]*,'
    ) AS causes LIMIT 1"#
    )
}

/// Returns that problem as an error.
pub(super) fn check(wire: &Wire, schema: &str) -> JobResult<()> {
    let problem = wire.wait(async {
        let rows = wire.client.query_typed(&query(schema), &[]).await?;
        rows.first().map(|row| row.try_get(0)).transpose()
    })?;
    problem.map_or(Ok(()), |problem| Err(JobError::Unusable(problem)))
}

/// Returns a statement for a migration that raises the problem as an exception.
pub(super) fn guard(schema: &str) -> String {
    format!(
        "DO $$ DECLARE problem text := (
    {}
); BEGIN
    IF problem IS NOT NULL THEN RAISE EXCEPTION '%', problem; END IF;
END $$;",
        query(schema)
    )
}
