//! The simulator: generates applications and scripts from seeds, runs them, and checks the promises of the book.
//! README.md explains how to use it.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod driver;
mod generate;
mod ledger;
mod platform;
mod program;
mod promises;
mod regressions;
mod sagas;
mod scenario;
mod search;
mod shrink;

use dtq_tests::{cases, first_seed};

#[test]
fn generated_scenarios_keep_the_promises() {
    let threads = std::thread::available_parallelism().map_or(1, Into::into);
    search::search(generate::scenario, platform::simulated::run, first_seed()..first_seed() + cases(160), threads);
}

#[test]
fn generated_sagas_keep_the_promises() {
    let threads = std::thread::available_parallelism().map_or(1, Into::into);
    search::search(generate::saga_scenario, platform::simulated::run, first_seed()..first_seed() + cases(20), threads);
}

#[test]
fn generated_inline_steps_keep_the_promises() {
    let threads = std::thread::available_parallelism().map_or(1, Into::into);
    let seeds = first_seed()..first_seed() + cases(20);
    search::search(generate::scenario_with_inline_steps, platform::simulated::run, seeds, threads);
}

#[test]
#[cfg(feature = "standard")]
fn generated_inline_steps_keep_the_promises_on_servers() {
    use platform::{postgres, real_time, redis};
    for runner in [real_time::run::<redis::Redis>, real_time::run::<postgres::Postgres>] {
        search::search(generate::scenario_with_inline_steps, runner, first_seed()..first_seed() + cases(1), 1);
    }
}

#[test]
#[cfg_attr(not(feature = "standard"), ignore = "the basic tier needs no server")]
fn generated_scenarios_keep_the_promises_on_redis() {
    search::search(
        generate::scenario,
        platform::real_time::run::<platform::redis::Redis>,
        first_seed()..first_seed() + cases(4),
        1,
    );
}

#[test]
#[cfg(feature = "standard")]
fn generated_scenarios_keep_the_promises_on_postgres() {
    search::search(
        generate::scenario_with_transactions,
        platform::real_time::run::<platform::postgres::Postgres>,
        first_seed()..first_seed() + cases(1),
        1,
    );
}

#[test]
fn a_scenario_always_runs_the_same_way() {
    let scenario = generate::scenario(first_seed());
    let trace = || platform::simulated::run(&scenario).ledger().trace.clone();
    assert_eq!(trace(), trace());
}
