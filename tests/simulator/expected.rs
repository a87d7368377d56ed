//! The promises that dtq is known to break, each with a scenario that shows it.
//!
//! A search does not fail because of these. Once a scenario passes, move it to `regressions.rs`.

use crate::platform::simulated;
use crate::promises::Promise::{self, *};
use crate::scenario::vocabulary::*;

const EXPECTED: [(Promise, Example); 2] = [
    (OneTaskWaitsForEachKey, a_debounced_call_arrives_before_a_retry),
    (NewestArgumentsRunLast, a_debounced_call_arrives_before_a_retry),
];

type Example = fn() -> Scenario;

pub(crate) fn is_expected(promise: Promise) -> bool {
    EXPECTED.iter().any(|(expected, _)| *expected == promise)
}

#[test]
fn each_expected_failure_still_happens() {
    for (promise, example) in EXPECTED {
        let fails = |seed| simulated::run(&Scenario { seed, ..example() }).ledger().violation_of(promise).is_some();
        assert!((0..16).any(fails), "{promise:?} now holds: move its scenario to regressions.rs");
    }
}

fn a_debounced_call_arrives_before_a_retry() -> Scenario {
    Scenario::new(
        [task(0, [Debounce(1), FixedBackoff(60)])],
        [Start(0, V1, vec![]), Enqueue(Call(0, vec![Does(FailOnce)])), Wait(1200), Enqueue(call(0)), Wait(1200)],
    )
}
