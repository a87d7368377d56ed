//! A Postgres schema for a scenario.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dtq::clock::{Clock, ManualClock};
use dtq::store::postgres::CallCounts;
use dtq::{Client, PostgresOptions};
use dtq_tests::{PostgresSchema, SqlSession};

use super::real_time::{Connection, PATIENCE, Server};
use super::simulated::LASTING_TABLES;
use super::transaction::{Database, Session};

/// The further tables that keep their rows after all tasks are gone.
const OWN_LASTING_TABLES: &[&str] =
    &["changes", "claim_states", "cleanups", "duties", "event_batches", "locks", "members", "totals"];

pub(crate) struct Postgres {
    session: SqlSession,
    schema: PostgresSchema,
    /// Its steps only wake the waiting workers. The server has the time.
    clock: ManualClock,
}

impl Postgres {
    fn change_server_clock(&self, millis: i128) {
        self.session.run(&format!("SELECT setval('clock_offset', last_value + {millis}) FROM clock_offset"));
    }
}

impl Server for Postgres {
    fn start() -> Self {
        let schema = PostgresSchema::create();
        let session = schema.session();
        // A scenario is too small to need the bounds of bounds.sql, so this turns them on for most of the time.
        session.run(
            "CREATE OR REPLACE FUNCTION needs_bounds(_queue queues) RETURNS boolean RETURN random() < 0.9;
             CREATE OR REPLACE FUNCTION events_between_marks() RETURNS int IMMUTABLE RETURN 1",
        );
        // Calls overtake each other, so with a time from each client, the holders of a lock would see it run backwards.
        session.run(
            "CREATE SEQUENCE IF NOT EXISTS clock_offset MINVALUE -1000000000000;
             SELECT setval('clock_offset', 0);
             GRANT SELECT ON clock_offset TO PUBLIC;
             CREATE OR REPLACE FUNCTION clock() RETURNS timestamptz
             RETURN date_bin('1 ms', clock_timestamp(), 'epoch') + millis(pg_sequence_last_value('clock_offset'))",
        );
        Self { session, schema, clock: ManualClock::running() }
    }

    fn port(&self) -> u16 {
        self.schema.store_port()
    }

    fn connect(&self, port: u16) -> Connection {
        let calls = Arc::<CallCounts>::default();
        let options =
            PostgresOptions::default().response_timeout(PATIENCE).connect_timeout(PATIENCE).count_calls(calls.clone());
        let client = Client::postgres(&self.schema.url_at(port), options.clock(Clock::Manual(self.clock.clone())))
            .unwrap()
            .with_key_ring(dtq::KeyRing::unencrypted());
        Connection { client, is_busy: Box::new(move || calls.in_flight.load(Ordering::Relaxed) > 0) }
    }

    fn request_of(operation: &str) -> String {
        format!(".run_{operation}(")
    }

    fn advance(&self, by: Duration) {
        self.change_server_clock(by.as_millis().cast_signed());
        self.clock.advance(by);
    }

    fn set_back(&self, by: Duration) {
        self.change_server_clock(-by.as_millis().cast_signed());
        self.clock.set(self.clock.now().minus(by));
    }

    fn database(&self) -> Option<Database> {
        let connect = |url: &str| -> Session {
            let session = SqlSession::open(url);
            Box::new(move |sql| Ok(session.try_run(sql)?))
        };
        Some(Database { url: self.schema.url_at(self.schema.port()).split_once('?')?.0.to_owned(), connect })
    }

    fn revision(&self) -> Option<String> {
        let row_versions = self.session.run(
            "SELECT concat(xmin, ctid, delete_at > clock()) FROM tasks
             UNION ALL SELECT concat(xmin, ctid) FROM workflows
             UNION ALL SELECT number::text FROM requests",
        );
        Some(row_versions.join(" "))
    }

    fn task_data(&self) -> Vec<String> {
        let tables = self
            .schema
            .tables()
            .iter()
            .filter(|table| ![LASTING_TABLES, OWN_LASTING_TABLES].concat().contains(&table.as_str()));
        self.session.run(&tables.map(|table| format!("SELECT '{table}' FROM {table} LIMIT 1;")).collect::<String>())
    }
}
