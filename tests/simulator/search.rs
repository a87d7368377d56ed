//! Runs the scenarios of many seeds, and reports each broken promise with a short scenario.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::platform::{real_time, redis, simulated};
use crate::program::Run;
use crate::promises::Promise;
use crate::scenario::Scenario;
use crate::shrink::shrink;

/// How long a scenario is shrunk at most. Only runs in real time need that long.
const SHRINK_TIME: Duration = Duration::from_secs(60);

/// The number of seeds that the summary names for each promise.
const NAMED_SEEDS: usize = 8;

/// Returns the scenario of a seed.
type Generate = fn(u64) -> Scenario;

/// Runs a scenario on one of the platforms.
pub(crate) type Runner = fn(&Scenario) -> Arc<Run>;

/// Runs a scenario on simulated time, and in the standard tier also on Redis, or with `DTQ_TEST_DATABASE=postgres` on
/// Postgres.
///
/// # Panics
/// If any promise is broken.
pub(crate) fn check(scenario: &Scenario) {
    let check_on = |platform: &str, runner: Runner| {
        let run = runner(scenario);
        eprintln!("on {platform}:\n{}\n", trace(&run));
        let violations = &run.ledger().violations;
        assert!(violations.is_empty(), "on {platform}: {violations:?}");
    };
    check_on("simulated time", simulated::run);
    #[cfg(feature = "standard")]
    if std::env::var("DTQ_TEST_DATABASE").is_ok_and(|kind| kind == "postgres") {
        return check_on("Postgres", real_time::run::<crate::platform::postgres::Postgres>);
    }
    if cfg!(feature = "standard") {
        check_on("Redis", real_time::run::<redis::Redis>);
    }
}

/// Runs the scenarios of some seeds.
///
/// # Panics
/// If a promise is broken. The message has a test for each such promise.
#[allow(clippy::print_stdout, reason = "the summary of a long run")]
pub(crate) fn search(generate: Generate, runner: Runner, seeds: Range<u64>, threads: usize) {
    let began = Instant::now();
    let broken = broken_promises(generate, runner, seeds.clone(), threads);
    println!("seeds {seeds:?} in {:.1?}", began.elapsed());

    let mut reports = String::new();
    for (promise, mut runs) in broken {
        println!("{promise:?}: {} seeds", runs.len());
        for (seed, run) in runs.iter().take(NAMED_SEEDS) {
            println!("  {seed}: {}", run.ledger().violation_of(promise).unwrap());
        }
        reports += &report(runner, promise, runs.pop_first().unwrap().1);
    }
    assert!(reports.is_empty(), "{reports}");
}

/// Returns the runs that break each promise, by seed.
fn broken_promises(
    generate: Generate,
    runner: Runner,
    seeds: Range<u64>,
    threads: usize,
) -> BTreeMap<Promise, BTreeMap<u64, Arc<Run>>> {
    let seeds = Mutex::new(seeds);
    let next_seed = || seeds.lock().unwrap().next();
    let broken = Mutex::new(BTreeMap::<_, BTreeMap<_, _>>::new());
    let work = || {
        while let Some(seed) = next_seed() {
            let run = std::panic::catch_unwind(|| runner(&generate(seed)));
            let run = run.unwrap_or_else(|_| panic!("the simulator panicked with DTQ_TEST_SEED={seed}"));
            for violation in &run.ledger().violations {
                broken.lock().unwrap().entry(violation.promise).or_default().insert(seed, run.clone());
            }
        }
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    broken.into_inner().unwrap()
}

/// Shrinks the scenario of a failed run, and describes it.
pub(crate) fn report(runner: Runner, promise: Promise, mut failed: Arc<Run>) -> String {
    let began = Instant::now();
    // In real time, another run of the same scenario may not fail, so the latest failed one is kept.
    let scenario = shrink(&failed.scenario.clone(), |scenario| {
        let run = (began.elapsed() < SHRINK_TIME).then(|| runner(scenario));
        run.filter(|run| run.ledger().violation_of(promise).is_some()).map(|run| failed = run).is_some()
    });

    let (seed, detail) = (scenario.seed, failed.ledger().violation_of(promise).unwrap());
    let scenario = scenario.to_string().replace('\n', "\n    ");
    let test = format!("#[test]\nfn seed_{seed}() {{\n    check(&{scenario});\n}}");
    format!("\nDTQ_TEST_SEED={seed} DTQ_TEST_CASES=1 breaks {promise:?}: {detail}\n\n{}\n\n{test}\n", trace(&failed))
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
