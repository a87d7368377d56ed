//! Sets the tables up ahead of their first use.

use std::path::Path;

use dtq_core::store::{ImportOutcome, ImportProgress, Result, ServerSchema};
use tokio_postgres::error::SqlState;

use super::url::Target;
use super::wire::Wire;
use super::{schema, shadowing};
use crate::errors::{JobError, JobResult};
use crate::schema::VERSION;

impl ServerSchema for Target {
    fn exists(&self) -> Result<bool> {
        self.with_wire("connect", |wire| schema::exists(&wire, self))
    }

    /// The script is one statement, so that a tool which continues after an error neither creates nor grants anything.
    fn script(&self, users: &[String]) -> String {
        let schema = self.quoted_schema();
        let (shadowing, tables) = (shadowing::query(&self.options.schema), schema::tables(&schema));
        let refuse_shadowing = "IF shadowing IS NOT NULL THEN RAISE '%', shadowing; END IF;";
        let grants =
            if users.is_empty() { String::new() } else { format!("\n{refuse_shadowing}{}", grants(&schema, users)) };
        format!(
            "-- The tables of dtq, in schema version {VERSION}.

DO $$ DECLARE shadowing text := (
    {shadowing}
); BEGIN

-- A worker or a producer may have created them on first use.
IF to_regclass('{schema}.queue_states') IS NULL THEN

IF EXISTS (SELECT FROM pg_class WHERE relnamespace = to_regnamespace('{schema}')::oid AND relkind = 'r') THEN
    RAISE 'the schema {schema} has tables of another program; give dtq its own with schema=NAME in the URL';
END IF;
{refuse_shadowing}
IF to_regnamespace('{schema}') IS NULL THEN CREATE SCHEMA {schema}; END IF;
{tables}
END IF;
{grants}
END $$;
"
        )
    }

    fn migrate(&self, users: &[String]) -> Result<bool> {
        self.with_wire("migrate", |wire| migrate(&wire, self, users))
    }

    #[cfg(feature = "sqlite")]
    fn import(&self, file: &Path, on_progress: &mut dyn FnMut(ImportProgress)) -> Result<ImportOutcome> {
        let source = crate::sqlite::export::Source::open(file)?;
        self.with_wire("import", |wire| super::import::run(&source, wire, self, on_progress))
    }

    #[cfg(not(feature = "sqlite"))]
    fn import(&self, file: &Path, _: &mut dyn FnMut(ImportProgress)) -> Result<ImportOutcome> {
        let detail = "this program was built without dtq's `sqlite` feature: enable it for the import";
        Err(crate::errors::unusable(&file.to_string_lossy(), detail.into()))
    }
}

impl Target {
    fn with_wire<T>(&self, operation: &'static str, work: impl FnOnce(Wire) -> JobResult<T>) -> Result<T> {
        Wire::connect(self)
            .map_err(JobError::from)
            .and_then(work)
            .map_err(|error| error.to_error(operation, &self.address()))
    }
}

fn migrate(wire: &Wire, target: &Target, users: &[String]) -> JobResult<bool> {
    let is_new = schema::ensure(wire, target)?;
    if !users.is_empty() {
        // A search path includes a schema only once its user has rights there.
        shadowing::check(wire, &target.options.schema)?;
        // Anyone else's GRANT would only give a warning.
        let needs_owner = format!("COMMENT ON TABLE {} IS NULL;", target.qualify("schema_version"));
        wire.run_script(&(needs_owner + &grants(&target.quoted_schema(), users))).map_err(|fault| match fault {
            _ if fault.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => JobError::Unusable(
                "only the owner of dtq's tables can grant rights on them: connect as that user".into(),
            ),
            _ if fault.code() == Some(&SqlState::UNDEFINED_OBJECT) => {
                JobError::Unusable(format!("the tables exist, but {}: create it, or correct --grant", fault.detail()))
            }
            fault => fault.into(),
        })?;
    }
    Ok(is_new)
}

fn grants(schema: &str, users: &[String]) -> String {
    let of_user = |user: String| {
        format!(
            "\nGRANT USAGE ON SCHEMA {schema} TO {user};\n\
             GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {schema} TO {user};\n\
             GRANT UPDATE ON ALL SEQUENCES IN SCHEMA {schema} TO {user};\n"
        )
    };
    users.iter().map(|user| quote(user)).map(of_user).collect()
}

fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
