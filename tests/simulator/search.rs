//! Runs the scenarios of many seeds, and reports each broken promise with a short scenario.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use crate::expected::is_expected;
use crate::generate;
use crate::program::Run;
use crate::promises::{Promise, Violation};
use crate::scenario::Scenario;
use crate::shrink::shrink;

/// Runs a scenario on one of the platforms.
pub(crate) type Runner = fn(&Scenario) -> Arc<Run>;

/// Runs the scenarios of some seeds.
///
/// # Panics
/// If a promise is broken unexpectedly. The message has a test for each such promise.
#[allow(clippy::print_stdout, reason = "the summary of a long run")]
pub(crate) fn search(runner: Runner, seeds: Range<u64>, threads: usize) {
    let began = Instant::now();
    let broken = broken_promises(runner, seeds.clone(), threads);
    println!("seeds {seeds:?} in {:.1?}", began.elapsed());
    for (promise, seeds) in &broken {
        let note = if is_expected(*promise) { "expected" } else { "UNEXPECTED" };
        println!("{promise:?} ({note}): {} seeds, first {:?}", seeds.len(), &seeds[..seeds.len().min(8)]);
    }

    let unexpected = broken.iter().filter(|(promise, _)| !is_expected(**promise));
    let reports: String = unexpected.map(|(promise, seeds)| report(runner, *promise, seeds[0])).collect();
    assert!(reports.is_empty(), "{reports}");
}

/// Returns the seeds that break each promise, in order.
fn broken_promises(runner: Runner, seeds: Range<u64>, threads: usize) -> BTreeMap<Promise, Vec<u64>> {
    let seeds = Mutex::new(seeds);
    let next_seed = || seeds.lock().unwrap().next();
    let broken = Mutex::new(BTreeMap::<_, Vec<_>>::new());
    let work = || {
        while let Some(seed) = next_seed() {
            let run = std::panic::catch_unwind(|| runner(&generate::scenario(seed)));
            let run = run.unwrap_or_else(|_| panic!("the simulator panicked with DTQ_TEST_SEED={seed}"));
            for violation in &run.ledger().violations {
                broken.lock().unwrap().entry(violation.promise).or_default().push(seed);
            }
        }
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));

    let mut broken = broken.into_inner().unwrap();
    for seeds in broken.values_mut() {
        seeds.sort_unstable();
        seeds.dedup();
    }
    broken
}

/// Shrinks the scenario of a seed, and describes it.
fn report(runner: Runner, promise: Promise, seed: u64) -> String {
    // In real time, another run of the same scenario may not fail, so the latest failing one is kept.
    let latest = Mutex::new(None);
    let fails = |scenario: &Scenario| {
        let run = runner(scenario);
        let fails = violation_of(&run, promise).is_some();
        if fails {
            *latest.lock().unwrap() = Some(run);
        }
        fails
    };
    let scenario = generate::scenario(seed);
    let scenario = if fails(&scenario) { shrink(&scenario, fails) } else { scenario };

    let mut report = format!("\nDTQ_TEST_SEED={seed} breaks {promise:?}");
    match latest.into_inner().unwrap() {
        Some(run) => writeln!(report, ": {}\n\n{}", violation_of(&run, promise).unwrap().detail, trace(&run)).unwrap(),
        None => report += ", but not when it is run again\n",
    }
    let scenario = scenario.to_string().replace('\n', "\n    ");
    report + &format!("\n#[test]\nfn seed_{seed}() {{\n    check(&{scenario});\n}}\n")
}

pub(crate) fn violation_of(run: &Run, promise: Promise) -> Option<Violation> {
    run.ledger().violations.iter().find(|violation| violation.promise == promise).cloned()
}

/// Returns what happened in a run. A long trace is cut in the middle.
pub(crate) fn trace(run: &Run) -> String {
    const HALF: usize = 60;
    let ledger = run.ledger();
    let mut lines: Vec<_> = ledger.trace.iter().map(String::as_str).filter(|line| !line.is_empty()).collect();
    if lines.len() > 2 * HALF {
        lines.splice(HALF..lines.len() - HALF, ["..."]);
    }
    lines.join("\n")
}
