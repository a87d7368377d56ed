//! Records which tasks ran, by number, and when.

use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// A run without progress for this long has lost tasks.
const STALL: Duration = Duration::from_secs(20);

/// An entry for each task of a phase.
pub(crate) struct Ledger {
    zero: Instant,
    runs: Vec<AtomicU8>,
    /// When the task should have started, and when it first did: nanoseconds since `zero`.
    due: Vec<AtomicU64>,
    began: Vec<AtomicU64>,
    left: AtomicUsize,
    done: Notify,
    /// Sends the numbers of tasks to the ledger of another process, and `None` at the end.
    elsewhere: Option<mpsc::Sender<Option<usize>>>,
}

impl Ledger {
    pub(crate) fn new(tasks: usize) -> Arc<Self> {
        Arc::new(Self::with_places(tasks))
    }

    /// A ledger that sends its entries to another process.
    pub(crate) fn kept_elsewhere(elsewhere: mpsc::Sender<Option<usize>>) -> Arc<Self> {
        Arc::new(Self { elsewhere: Some(elsewhere), ..Self::with_places(0) })
    }

    fn with_places(tasks: usize) -> Self {
        let zeros = || (0..tasks).map(|_| AtomicU64::new(0)).collect();
        Self {
            zero: Instant::now(),
            runs: (0..tasks).map(|_| AtomicU8::new(0)).collect(),
            due: zeros(),
            began: zeros(),
            left: AtomicUsize::new(tasks),
            done: Notify::new(),
            elsewhere: None,
        }
    }

    /// Sets the time from which a task's delay is measured.
    pub(crate) fn due_in(&self, number: usize, delay: Duration) {
        self.due[number].store(self.now() + nanos(delay), Ordering::Relaxed);
    }

    /// The same with an instant.
    pub(crate) fn due_at(&self, number: usize, at: Instant) {
        self.due[number].store(nanos(at.saturating_duration_since(self.zero)), Ordering::Relaxed);
    }

    /// Records a run of a task.
    pub(crate) fn mark(&self, number: usize) {
        if let Some(elsewhere) = &self.elsewhere {
            // The receiver is gone, so the entries are not needed.
            let _ = elsewhere.send(Some(number));
        } else if self.runs[number].fetch_add(1, Ordering::Relaxed) == 0 {
            self.began[number].store(self.now(), Ordering::Relaxed);
            if self.left.fetch_sub(1, Ordering::AcqRel) == 1 {
                self.done.notify_one();
            }
        }
    }

    pub(crate) fn left(&self) -> usize {
        self.left.load(Ordering::Acquire)
    }

    /// Ends the entries for another process's ledger.
    pub(crate) fn close(&self) {
        let _ = self.elsewhere.as_ref().map(|elsewhere| elsewhere.send(None));
    }

    /// Waits until all tasks have run, or none has for a long time.
    pub(crate) async fn all_ran(&self) {
        loop {
            let left = self.left();
            if left == 0 {
                return;
            }
            let stalled = tokio::time::timeout(STALL, self.done.notified()).await.is_err();
            if stalled && self.left() == left {
                return;
            }
        }
    }

    /// The number of tasks that never ran, and the number of repeated runs.
    pub(crate) fn reconcile(&self) -> (usize, usize) {
        let runs = self.runs.iter().map(|runs| usize::from(runs.load(Ordering::Relaxed)));
        runs.fold((0, 0), |(lost, more), runs| (lost + usize::from(runs == 0), more + runs.saturating_sub(1)))
    }

    /// The delay of each task in milliseconds, sorted.
    pub(crate) fn lateness_ms(&self) -> Vec<f64> {
        self.lateness_ms_from(0)
    }

    /// The same for the tasks from this number on.
    pub(crate) fn lateness_ms_from(&self, first: usize) -> Vec<f64> {
        let late = |(due, began): (&AtomicU64, &AtomicU64)| {
            let due = due.load(Ordering::Relaxed);
            let began = began.load(Ordering::Relaxed);
            (began > 0).then(|| began.saturating_sub(due) as f64 / 1e6)
        };
        let mut all: Vec<f64> = self.due.iter().zip(&self.began).skip(first).filter_map(late).collect();
        all.sort_by(f64::total_cmp);
        all
    }

    /// When this share of the tasks had started.
    pub(crate) fn time_of(&self, share: f64) -> Duration {
        let mut began: Vec<u64> = self.began.iter().map(|at| at.load(Ordering::Relaxed)).collect();
        began.sort_unstable();
        let at = ((began.len() as f64 * share) as usize).min(began.len().saturating_sub(1));
        Duration::from_nanos(began.get(at).copied().unwrap_or(0))
    }

    fn now(&self) -> u64 {
        nanos(self.zero.elapsed())
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_never_ran_and_what_ran_too_often_is_counted() {
        let ledger = Ledger::new(4);
        [0, 2, 2, 2, 3].into_iter().for_each(|number| ledger.mark(number));
        assert_eq!((ledger.left(), ledger.reconcile()), (1, (1, 2)));
    }

    #[test]
    fn what_ran_is_passed_on_to_a_ledger_elsewhere() {
        let (sender, receiver) = mpsc::channel();
        let ledger = Ledger::kept_elsewhere(sender);
        ledger.mark(7);
        ledger.close();
        assert_eq!(receiver.iter().map_while(|number| number).collect::<Vec<_>>(), [7]);
    }
}
