//! Compares each store with a simple model: random operations, checked after each one. Reports the shortest sequence
//! that differs.
//!
//! The sequences are the same in every run. `DTQ_TEST_SEED=7` makes others, `DTQ_TEST_CASES=1000` more of them. To
//! repeat a failure, use the seed in its report:
//!
//! ```text
//! DTQ_TEST_SEED=7 cargo test-standard follows_the_model
//! ```

mod act;
mod answers;
mod claim;
mod flaws;
mod keys;
mod merging;
mod operations;
mod play;
mod pure;
mod report;
mod settle;
mod subject;
mod workflows;

use std::cell::Cell;

use dtq::store::ClaimKind;
use dtq_tests::{DEFAULT_SEED, World, sized};
use proptest::strategy::Strategy;
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner};

use self::operations::{ALL, ClaimRequest, Delay, End, New, Operation, WorkflowAction};
use self::play::{Disagreement, play};
use self::subject::Store;

/// The maximum length of a sequence; the average is half of that.
const LENGTH: usize = 100;
/// The number of sequences at full size. The `models` part of the extended tier runs more.
const CASES: u32 = 50;
/// With the default seed, the sequences have at least this many operations on average.
const MIN_AVERAGE_LENGTH: usize = 40;

/// Tries sequences until one fails. Returns the shortest one found, and the reason.
fn search(
    sequences: &impl Strategy<Value = Vec<Operation>>,
    seed: u64,
    cases: u32,
    test: impl Fn(&[Operation]) -> Result<(), Disagreement>,
) -> Result<(), (Disagreement, Vec<Operation>)> {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let config = Config { cases, failure_persistence: None, max_shrink_iters: 4000, ..Config::default() };
    let mut runner = TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &bytes));
    let result = runner.run(sequences, |operations| test(&operations).map_err(TestCaseError::fail));
    match result {
        Ok(()) => Ok(()),
        Err(TestError::Fail(why, operations)) => Err(prune(why.message().to_owned(), operations, test)),
        Err(TestError::Abort(why)) => panic!("{why}"),
    }
}

/// Removes every operation, and every part of one, that the failure does not need. Proptest does that, too, but not
/// again after it has simplified the operations.
fn prune(
    why: Disagreement,
    operations: Vec<Operation>,
    test: impl Fn(&[Operation]) -> Result<(), Disagreement>,
) -> (Disagreement, Vec<Operation>) {
    let lesser = |at: usize| {
        let with = |operation| [&operations[..at], &[operation], &operations[at + 1..]].concat();
        operations[at].lesser().into_iter().map(with).collect::<Vec<_>>()
    };
    let shorter = operations::without_each(&operations)
        .chain((0..operations.len()).flat_map(lesser))
        .find_map(|operations| Some((test(&operations).err()?, operations)));
    match shorter {
        Some((why, operations)) => prune(why, operations, test),
        None => (why, operations),
    }
}

fn assert_follows_the_model(start: impl AsyncFn() -> World) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    // One server runs many sequences, but not all, because its clock only moves forward, by months, and the store's
    // times end in the year 5138.
    let world = Cell::new(None::<World>);
    let sequences = Cell::new(0_u32);
    let played = Cell::new(0);
    let seed = dtq_tests::first_seed();
    let cases = u32::try_from(dtq_tests::cases(sized(CASES / 2, CASES).into())).expect("a number of cases");
    let result = search(&operations::sequence(LENGTH), seed, cases, |operations| {
        let empty = runtime.block_on(async {
            match world.take() {
                Some(used) if !sequences.get().is_multiple_of(200) => used.emptied().await,
                _ => start().await,
            }
        });
        sequences.set(sequences.get() + 1);
        let mut store = Store::new(&runtime, empty);
        let result = play(operations, &mut store);
        world.set(Some(store.into_world()));
        result.map(|count| played.set(played.get() + count))
    });
    if let Err((why, operations)) = result {
        let count = operations.len();
        panic!(
            "DTQ_TEST_SEED={seed}: the shortest sequence found that differs from the model, {count} operations:\n{why}"
        );
    }
    // With another seed, the sequences can be shorter by chance.
    let is_usual_run = seed == DEFAULT_SEED && cases >= CASES / 2;
    let expected = MIN_AVERAGE_LENGTH * cases as usize;
    assert!(!is_usual_run || played.get() >= expected, "only {} operations were played", played.get());
}

const NEW: New = New {
    queue: 0,
    priority: 5,
    delay: Delay::Now,
    max_attempts: 1,
    dead_letter: true,
    retention: 10,
    ttl: None,
    key: None,
    unique: None,
    has_common_arguments: false,
};

const CLAIM: Operation =
    Operation::Claim(ClaimRequest { kind: ClaimKind::Tasks, queue: 0, worker: 0, max: ALL, lease: 1, sweep: true });

/// Plays a sequence that is rarely generated.
fn assert_stores_agree(operations: &[Operation]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let worlds = runtime.block_on(async { [World::sqlite().await, World::postgres().await, World::redis().await] });
    let results = worlds.map(|world| play(operations, &mut Store::new(&runtime, world)));
    assert!(results.iter().all(Result::is_ok), "{results:#?}");
}

#[test]
fn the_stores_agree_on_an_expiry_after_a_release_or_a_suspension() {
    let new = New { ttl: Some(1), ..NEW };
    let suspend = End::Suspend { until: None, misses_an_entry: false };
    let delayed = New { delay: Delay::After(1), ..new.clone() };
    for (steps, end) in [(vec![], End::Release), (vec![new.clone()], suspend), (vec![delayed], suspend)] {
        assert_stores_agree(&[
            Operation::Enqueue(vec![new.clone()]),
            CLAIM,
            Operation::Activation { running: 0, reopens: false, steps, end: Some(end) },
            Operation::Advance(2),
            CLAIM,
            Operation::Settle(vec![(0, end)]),
        ]);
    }
}

#[test]
fn the_stores_agree_on_a_shared_step_whose_first_workflow_has_no_record() {
    let step = New { key: Some(0), has_common_arguments: true, ..NEW };
    let call_step = |end| Operation::Activation { running: 0, reopens: false, steps: vec![step.clone()], end };
    assert_stores_agree(&[
        Operation::Enqueue(vec![New { dead_letter: false, retention: 0, ..NEW }]),
        CLAIM,
        call_step(Some(End::Fail)),
        Operation::Enqueue(vec![NEW]),
        CLAIM,
        call_step(None),
        Operation::CancelSteps { back: 0, may_be_stale: false, only_latest: false, force: false },
    ]);
}

#[test]
fn the_stores_agree_on_the_forced_cancellation_of_a_retrying_workflow() {
    assert_stores_agree(&[
        Operation::Enqueue(vec![NEW]),
        CLAIM,
        Operation::Call(0, vec![]),
        Operation::Settle(vec![(0, End::Retry(1))]),
        Operation::OnWorkflow(0, WorkflowAction::Cancel { force: true }),
    ]);
}

#[test]
fn sqlite_follows_the_model() {
    assert_follows_the_model(World::sqlite);
}

#[test]
fn redis_follows_the_model() {
    assert_follows_the_model(World::redis);
}

#[test]
fn postgres_follows_the_model() {
    assert_follows_the_model(World::postgres);
}
