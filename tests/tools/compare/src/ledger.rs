//! Records what the handlers of the feature benchmark have done, in every library, and checks it.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

pub(crate) const ORDERED_GROUPS: usize = 1000;
pub(crate) const LIMITED_GROUPS: usize = 100;
/// The concurrency limit of each limited group.
pub(crate) const GROUP_LIMIT: u32 = 4;
/// The length of the note that makes a payload about 180 bytes long.
const NOTE_BYTES: usize = 158;
/// The length of each message in an agent's conversation.
const MESSAGE_BYTES: usize = 1000;
/// A case fails if no item runs for this long.
pub(crate) const MAX_STALL: Duration = Duration::from_secs(60);

static LEDGER: OnceLock<Ledger> = OnceLock::new();

pub(crate) struct Ledger {
    runs: Marks,
    failures: Marks,
    workflow_ends: Marks,
    runs_at_first_end: OnceLock<usize>,
    /// By the number of the limited group.
    running: Vec<AtomicUsize>,
    largest_batch: AtomicUsize,
    first_fault: OnceLock<String>,
}

/// A set of the numbers below a bound.
struct Marks {
    by_number: Vec<AtomicBool>,
    count: AtomicUsize,
}

impl Marks {
    fn new(bound: usize) -> Self {
        Self { by_number: (0..bound).map(|_| AtomicBool::default()).collect(), count: AtomicUsize::default() }
    }

    /// Returns true if the number is new.
    fn insert(&self, number: usize) -> bool {
        let is_new = !self.by_number[number].swap(true, Relaxed);
        self.count.fetch_add(is_new.into(), Relaxed);
        is_new
    }

    fn missing(&self) -> usize {
        self.by_number.len() - self.count.load(Relaxed)
    }
}

/// Creates the ledger of this process, which expects so many tasks or steps to run, and so many workflows to end.
pub(crate) fn open(runs: usize, workflows: usize) {
    LEDGER.get_or_init(|| Ledger {
        runs: Marks::new(runs),
        failures: Marks::new(runs),
        workflow_ends: Marks::new(workflows),
        runs_at_first_end: OnceLock::new(),
        running: (0..LIMITED_GROUPS).map(|_| AtomicUsize::default()).collect(),
        largest_batch: AtomicUsize::default(),
        first_fault: OnceLock::new(),
    });
}

pub(crate) fn ledger() -> &'static Ledger {
    LEDGER.get().expect("a case opens the ledger before it starts a worker")
}

pub(crate) fn note() -> String {
    "x".repeat(NOTE_BYTES)
}

impl Ledger {
    /// Records that a task or a step has run with these arguments.
    pub(crate) fn run(&self, number: usize, note: &str) {
        self.expect(note.len() == NOTE_BYTES, number, "has another note");
        self.expect(self.runs.insert(number), number, "ran twice");
    }

    /// Returns an error for the first attempt of a task, and records the second.
    pub(crate) fn run_after_failure(&self, number: usize, note: &str) -> Result<(), &'static str> {
        if self.failures.insert(number) {
            return Err("the gateway is busy");
        }
        self.run(number, note);
        Ok(())
    }

    pub(crate) fn run_in_order(&self, number: usize, note: &str) {
        let previous = number.checked_sub(ORDERED_GROUPS);
        self.expect(previous.is_none_or(|previous| self.runs.by_number[previous].load(Relaxed)), number, "ran early");
        self.run(number, note);
    }

    pub(crate) async fn run_within_limit(&self, number: usize, note: &str) {
        let running = &self.running[number % LIMITED_GROUPS];
        self.expect(running.fetch_add(1, Relaxed) < GROUP_LIMIT as usize, number, "exceeded its group's limit");
        // Lets the other claimed tasks start.
        tokio::task::yield_now().await;
        running.fetch_sub(1, Relaxed);
        self.run(number, note);
    }

    pub(crate) fn run_batch(&self, numbers: &[usize], note: &str) {
        self.largest_batch.fetch_max(numbers.len(), Relaxed);
        numbers.iter().for_each(|&number| self.run(number, note));
    }

    /// Records an agent's turn, and returns the model's reply. Each earlier turn has added two messages.
    pub(crate) fn reply_to(&self, conversation: &[String]) -> String {
        let turn = conversation.len() / 2;
        self.expect(conversation.iter().all(|text| text.len() == MESSAGE_BYTES), turn, "has another conversation");
        self.run(turn, &note());
        message()
    }

    /// Records that a workflow function has reached its end. A replay may reach it again.
    pub(crate) fn end_workflow(&self, number: usize) {
        self.runs_at_first_end.get_or_init(|| self.runs.count.load(Relaxed));
        self.workflow_ends.insert(number);
    }

    /// Records the end of a workflow that was sent its own number in a signal.
    pub(crate) fn end_with_signal(&self, number: usize, signal: Option<usize>) {
        self.expect(signal == Some(number), number, "received another signal");
        self.end_workflow(number);
    }

    pub(crate) fn runs_at_first_end(&self) -> Option<usize> {
        self.runs_at_first_end.get().copied()
    }

    pub(crate) fn largest_batch(&self) -> usize {
        self.largest_batch.load(Relaxed)
    }

    /// Waits until all items have run and all workflows have ended.
    pub(crate) async fn complete(&self) -> Result<()> {
        let (mut missing, mut changed_at) = (usize::MAX, Instant::now());
        loop {
            self.check()?;
            match self.runs.missing() + self.workflow_ends.missing() {
                0 => return Ok(()),
                now if now < missing => (missing, changed_at) = (now, Instant::now()),
                _ => ensure!(changed_at.elapsed() < MAX_STALL, "{missing} items have not run in {MAX_STALL:?}"),
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns the first fault that a handler has seen.
    pub(crate) fn check(&self) -> Result<()> {
        self.first_fault.get().map_or(Ok(()), |fault| bail!("{fault}"))
    }

    fn expect(&self, is_right: bool, number: usize, fault: &str) {
        if !is_right {
            self.first_fault.get_or_init(|| format!("item {number} {fault}"));
        }
    }
}

/// Returns a message for an agent's conversation. It is random, so that a store cannot compress it.
pub(crate) fn message() -> String {
    std::iter::repeat_with(fastrand::alphanumeric).take(MESSAGE_BYTES).collect()
}
