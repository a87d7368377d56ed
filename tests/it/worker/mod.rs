//! Workers within the test's process, on each kind of store.

mod batches;
mod bench;
mod budget;
mod cancel;
mod connections;
mod counts;
mod duplicates;
mod idle;
mod keys;
mod lease;
mod life;
mod once;
mod order;
mod panics;
mod permanent;
mod progress;
mod queues;
mod refuse;
mod regressions;
mod retry;
mod run;
mod schedules;
mod stop;
mod timeout;
mod waiting;

pub(crate) use bench::{Bench, PATIENCE, Probe, RealTime, failures};

/// Ends a file of checks: each becomes a test for each store, `<file>::sqlite::<check>` and `<file>::redis::<check>`.
macro_rules! on_both_stores {
    ($($checks:tt)+) => {
        crate::worker::on_store!(sqlite: $($checks)+);
        crate::worker::on_store!(redis: $($checks)+);
    };
}

/// The same, and on a cluster.
macro_rules! on_both_stores_and_a_cluster {
    ($($checks:tt)+) => {
        crate::worker::on_both_stores!($($checks)+);
        crate::worker::on_store!(cluster: $($checks)+);
    };
}

macro_rules! on_store {
    ($store:ident: $($check:ident),+ $(,)?) => {
        mod $store {
            $(#[test]
            fn $check() {
                crate::run_check(dtq_tests::World::$store, |w| Box::pin(super::$check(w)));
            })+
        }
    };
}
pub(crate) use {on_both_stores, on_both_stores_and_a_cluster, on_store};
