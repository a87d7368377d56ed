//! Tasks in database transactions. The application's database is SQLite, unless `DTQ_TEST_DATABASE` is `postgres`.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod both_databases;
mod calls;
mod crashes;
mod deployment_check;
mod fixture;
mod inbox;
mod ownership;
#[path = "../../programs/e2e_outbox/tasks.rs"]
mod program;
mod refusals;
mod second_delivery;
mod sql_rows;
mod status;
mod tasks;
mod test_app;
