//! A Postgres schema for a scenario.

use std::sync::Arc;
use std::time::Duration;

use dtq::clock::{Clock, ManualClock};
use dtq::store::postgres::CallCounts;
use dtq::{Client, PostgresOptions};
use dtq_tests::PostgresSchema;

use super::real_time::{PATIENCE, Server};
use super::simulated::LASTING_TABLES;

/// The further tables that keep their rows after all tasks are gone.
const OWN_LASTING_TABLES: &[&str] =
    &["changes", "claim_states", "duties", "event_batches", "locks", "members", "notifications", "totals"];

pub(crate) struct Postgres {
    schema: PostgresSchema,
    clock: ManualClock,
}

impl Server for Postgres {
    fn start() -> Self {
        Self { schema: PostgresSchema::create(), clock: ManualClock::running() }
    }

    fn port(&self) -> u16 {
        self.schema.port()
    }

    fn connect(&self, port: u16, calls: Arc<CallCounts>) -> Client {
        let options = PostgresOptions::default()
            .response_timeout(PATIENCE)
            .connect_timeout(PATIENCE)
            .separate_outbox(true)
            .count_calls(calls);
        Client::postgres(&self.schema.url_at(port), options.clock(Clock::Manual(self.clock.clone()))).unwrap()
    }

    /// The length of the next parameter follows the operation.
    fn request_of(operation: &str) -> String {
        format!("{operation}\0")
    }

    fn advance(&self, by: Duration) {
        self.clock.advance(by);
    }

    fn set_back(&self, by: Duration) {
        self.clock.set(self.clock.now().minus(by));
    }

    fn task_data(&self) -> Vec<String> {
        let tables = self
            .schema
            .tables()
            .iter()
            .filter(|table| ![LASTING_TABLES, OWN_LASTING_TABLES].concat().contains(&table.as_str()));
        self.schema
            .session()
            .run(&tables.map(|table| format!("SELECT '{table}' FROM {table} LIMIT 1;")).collect::<String>())
    }
}
