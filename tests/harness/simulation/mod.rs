//! Checks on simulated time. README.md explains what is simulated.

mod database;
mod fixture;
mod process;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

pub use database::SimulatedDatabase;
pub use process::{SimulatedProcess, StoreCall};

use crate::checks::Check;
use crate::{World, cases, first_seed};

/// A scenario that takes longer in simulated time is stuck.
const LIMIT: Duration = Duration::from_secs(24 * 3600);

/// Turns each `async fn check(w: &World)` into a test that runs on simulated time.
#[macro_export]
macro_rules! on_simulated_time {
    ($($check:ident),+ $(,)?) => {
        mod simulated {
            $(#[test]
            fn $check() {
                $crate::run_simulated(|w| Box::pin(super::$check(w)));
            })+
        }
    };
}

/// Runs a check on simulated time. `DTQ_TEST_SEED` is the first seed, and `DTQ_TEST_CASES` the number of seeds.
pub fn run_simulated(check: Check) {
    for seed in first_seed()..first_seed() + cases(1) {
        simulate(seed, async |w| check(w).await);
    }
}

/// Runs a scenario once on simulated time, with an empty store. Prints the seed if it fails.
pub fn simulate<T>(seed: u64, scenario: impl AsyncFnOnce(&World) -> T) -> T {
    let limited = async {
        let ended = tokio::time::timeout(LIMIT, scenario(&World::in_memory().await)).await;
        ended.unwrap_or_else(|_| panic!("the scenario is stuck: it has not ended after a simulated day"))
    };
    let run = || dtq::simulation::run(seed, limited).unwrap_or_else(|error| panic!("{error}"));
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        eprintln!("to repeat this run, set DTQ_TEST_SEED={seed} DTQ_TEST_CASES=1");
        resume_unwind(panic)
    })
}
