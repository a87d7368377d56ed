//! Workflows that depend on a client: it sends them signals, cancels them or requeues them.
//!
//! The main process is that client. `functions.rs` has the workflows, `calls.rs` what the client does, and `checks.rs` what must
//! hold at the end.

mod calls;
mod checks;
mod functions;

use std::fmt;
use std::time::Duration;

use fastrand::Rng;

use crate::args::Options;
use crate::plan::QUEUES;
pub(crate) use calls::run_during;
pub(crate) use checks::Checker;

/// A run has one scenario for this many tasks.
const TASKS_PER_SCENARIO: usize = 8;

#[derive(Debug, Clone, Copy)]
enum Kind {
    /// A signal and a step race against a timer.
    Race { signal_after: Duration, review_ms: u64, deadline_ms: u64 },
    /// Receives this many signals, and continues as new after every second one.
    Tally { signals: u32 },
    /// Is cancelled around the time of its last step, and compensates for the first.
    Booking { cancel_after: Duration },
    /// Fails, and is requeued with other arguments.
    Repair,
    /// Two workflows call a step with the same key.
    SharedStep,
}

#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    /// When it begins, from the start of the run.
    at: Duration,
    /// The idempotency key of its workflow. The names of its steps in the ledgers begin with it.
    key: String,
    queue: usize,
    /// The queue of its steps.
    step_queue: usize,
    kind: Kind,
}

pub(crate) fn plan(options: &Options) -> Vec<Scenario> {
    let mut rng = Rng::with_seed(!options.seed);
    let count = options.tasks / TASKS_PER_SCENARIO;
    let scenario = |number: usize| {
        let kind = match number % 7 {
            0 | 1 => Kind::Race {
                signal_after: Duration::from_millis(rng.u64(..1_500)),
                review_ms: rng.u64(..1_500),
                deadline_ms: rng.u64(..800),
            },
            2 | 3 => Kind::Booking { cancel_after: Duration::from_millis(rng.u64(..1_200)) },
            4 => Kind::Tally { signals: rng.u32(3..=9) },
            5 => Kind::Repair,
            _ => Kind::SharedStep,
        };
        Scenario {
            at: options.span().mul_f64(number as f64 / count as f64),
            key: format!("workflow-{number}"),
            queue: rng.usize(..QUEUES.len()),
            step_queue: rng.usize(..QUEUES.len()),
            kind,
        }
    };
    (0..count).map(scenario).collect()
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, key, queue, step_queue, kind } = self;
        write!(f, "{:7.3} s  {}:{key} {kind:?}, steps in {}", at.as_secs_f64(), QUEUES[*queue], QUEUES[*step_queue])
    }
}
