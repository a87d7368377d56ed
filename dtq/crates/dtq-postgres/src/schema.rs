//! The script that creates the tables and the functions.

macro_rules! functions {
    ($($file:ident),*) => { concat!($(include_str!(concat!("../sql/functions/", stringify!($file), ".sql"))),*) };
}

const TABLES: &str = include_str!("../sql/migrations/0001_tables.sql");

/// A file may use the types of those before it.
const FUNCTIONS: &str = functions!(
    basics,
    queues,
    notifications,
    changes,
    gates,
    turns,
    transitions,
    order,
    keys,
    enqueue,
    merging,
    schedules,
    outbox,
    clock_steps,
    settle,
    selection,
    suspects,
    claim,
    cleanup,
    attempts,
    actions,
    overrides,
    manifests,
    registry,
    inspect,
    entry_point
);

/// Sent as one query, the script is one transaction that never waits for the client.
pub(crate) fn script(quoted_schema: &str) -> String {
    [include_str!("../sql/schema.sql"), TABLES, FUNCTIONS].concat().replace("@schema@", quoted_schema)
}
