//! Keeps a replay from taking a branch by chance.
//!
//! [`select!`](crate::select) polls its branches in a fixed order, and the task macro rejects the other `select!`
//! macros. It cannot see into helper functions, though, so a function may still poll at random.
//!
//! That is harmless if the replay reproduces every command exactly: the history is then one that this very execution
//! could have recorded. But a replay also accepts some differences, because a deployment may cause them, and it could
//! then mistake one branch for another. Such a replay is [verified](verify) before anything is written.

use std::hash::{Hash, Hasher};

use fnv::FnvHasher;

use super::errors::Stop;
use super::futures::Issued;

/// The number of runs that must agree. Two branches in random order pass with a probability of 2⁻³¹.
const RUNS: usize = 32;

/// Waits for the first of several futures in a [workflow](crate::Flow), and drops the others.
///
/// It has the syntax of [`tokio::select!`], but always polls its branches from top to bottom, so a replay takes the
/// branch that was recorded. That order gives no branch priority: the step, timer or signal that happened first wins,
/// by the store's clock.
///
/// A losing branch keeps the steps that have already returned their results. To give up on several steps together, use
/// the workflow's `timeout`.
///
/// `tokio::select!` polls in random order, and is a compile error in a workflow function. Use this macro in helper
/// functions, too.
///
/// ```
/// use dtq::prelude::*;
/// use std::time::Duration;
///
/// const APPROVED: Signal<()> = Signal::new("approved");
///
/// #[dtq::task]
/// async fn expense(flow: &Flow) -> bool {
///     dtq::select! {
///         () = flow.signal(APPROVED) => true,
///         () = flow.sleep(Duration::from_secs(86_400)) => false,
///     }
/// }
/// ```
#[macro_export]
macro_rules! select {
    (biased; $($branches:tt)*) => {
        $crate::select! { $($branches)* }
    };
    ($($branches:tt)*) => {
        $crate::__private::tokio_select! { biased; $($branches)* }
    };
}

/// Exempts an expression in a [workflow](crate::Flow) from the compiler's check for nondeterminism.
///
/// `#[dtq::task]` rejects clocks, timers, `spawn`, random values and an awaited `enqueue` by their names. Use this
/// macro if one of your own functions has such a name, or if the value cannot affect the workflow's steps or its
/// result.
///
/// ```
/// use dtq::prelude::*;
/// use std::time::SystemTime;
///
/// #[dtq::task]
/// async fn onboard(flow: &Flow) {
///     let local_time = dtq::allow_nondeterminism!(SystemTime::now());
///     flow.log(format!("the worker's clock shows {local_time:?}"));
/// }
/// ```
#[macro_export]
macro_rules! allow_nondeterminism {
    ($expression:expr $(,)?) => {
        $expression
    };
}

/// What an execution has seen of the order in which its function issues commands.
#[derive(Default)]
pub(super) struct Trace {
    /// True if the function has issued a command in this activation, and then waited.
    has_waited: bool,
    /// True once it has issued another command after that, which must come from another branch.
    has_branches: bool,
    /// True if a replayed command was accepted although it differs from the recorded one.
    is_inexact: bool,
    /// The hash of all commands since the first activation with branches.
    hash: FnvHasher,
}

impl Trace {
    pub(super) fn branch_waits(&mut self) {
        self.has_waited = true;
    }

    pub(super) fn command_issued(&mut self) {
        if self.has_waited {
            self.has_branches = true;
        }
    }

    pub(super) fn end_activation(&mut self, issued: &[Issued]) {
        self.has_waited = false;
        if self.has_branches {
            issued.len().hash(&mut self.hash);
            issued.iter().for_each(|issued| issued.command.hash(&mut self.hash));
        }
    }

    pub(super) fn difference_accepted(&mut self) {
        // Without branches, the polling order cannot have caused the difference.
        if self.has_branches {
            self.is_inexact = true;
        }
    }

    /// Returns true if the polling order can affect the order of the commands.
    pub(super) fn has_branches(&self) -> bool {
        self.has_branches
    }

    /// Returns true, once, if the replay may have mistaken one branch for another.
    pub(super) fn take_inexact(&mut self) -> bool {
        std::mem::take(&mut self.is_inexact)
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash.finish()
    }
}

/// Blocks the workflow unless many runs on the same history have the same trace. `run` returns [`Trace::hash`].
pub(super) fn verify(run: impl Fn() -> u64) -> Result<(), Stop> {
    let first = run();
    if (1..RUNS).all(|_| run() == first) {
        return Ok(());
    }
    Err(Stop::Blocked(
        "its commands or their order change from one replay to the next: replace `tokio::select!` with `dtq::select!` \
         in its helper functions, and take times and random values from `flow` or from a step"
            .to_owned(),
    ))
}
