//! Polls a workflow function, without a runtime.

use std::cell::RefCell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, LazyLock};
use std::task::{Context as TaskContext, Poll, Wake, Waker};

use bytes::Bytes;
use dtq_core::types::{ErrorKind, TaskId};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Dispatch, Event, Metadata, Subscriber, span};

use super::Flow;
use super::errors::Stop;
use super::futures::Phase;
use crate::client::CallGuard;
use crate::context::Context;
use crate::handler::HandlerFuture;
use crate::secret::OpenError;
use crate::secret::decoding::Observer;
use crate::task::outcome::AttemptOutcome;

/// Decodes the arguments of a workflow and calls its function.
pub(crate) type EntryPoint = fn(Context, Bytes) -> HandlerFuture;

/// What an execution needs to call a workflow function.
#[derive(Clone)]
pub(super) struct Program {
    pub(super) id: TaskId,
    pub(super) task: &'static str,
    pub(super) entry_point: EntryPoint,
    pub(super) payload: Bytes,
    pub(super) metadata: dtq_core::types::Metadata,
    /// Counts the activations of all its executions, so that a long replay is not mistaken for a function that blocks
    /// its thread.
    pub(super) activation_count: Arc<AtomicU64>,
}

/// A call of a workflow function.
pub(super) struct Function {
    pub(super) program: Program,
    pub(super) flow: Flow,
    future: HandlerFuture,
    woken: Arc<Woken>,
    /// Set once the function has returned.
    pub(super) returned: Option<AttemptOutcome>,
}

impl Function {
    pub(super) fn new(program: Program) -> Self {
        let flow = Flow::new(program.id.clone(), program.task, program.metadata.clone());
        // The context is a placeholder. A workflow cannot take one, because its execution outlives the attempt.
        let future = (program.entry_point)(Context::detached(), program.payload.clone());
        Self { program, flow, future, woken: Arc::new(Woken(true.into())), returned: None }
    }

    /// Polls the function until it returns or nothing wakes it.
    pub(super) fn run(&mut self) {
        self.program.activation_count.fetch_add(1, Relaxed);
        let _executing = Executing::begin(&self.flow);
        let is_live = matches!(self.flow.shared().phase, Phase::Live);
        let _muted = if is_live { None } else { Some(mute()) };

        let waker = Waker::from(self.woken.clone());
        let secrets = Observer::start();
        while self.returned.is_none() && self.woken.0.swap(false, Relaxed) {
            if let Poll::Ready(outcome) = self.future.as_mut().poll(&mut TaskContext::from_waker(&waker)) {
                self.returned = Some(outcome);
            }
        }

        // An unreadable secret in the arguments must not be mistaken for a value of another type.
        match secrets.finish().error {
            Some(error @ OpenError::MissingKey(_)) => self.flow.shared().stop(Stop::Blocked(error.to_string())),
            Some(error @ OpenError::Damaged) => self.flow.shared().stop(Stop::Failed(error.to_string())),
            None => {}
        }
        if let Some(AttemptOutcome::Retry { failure, .. }) = &self.returned
            && failure.kind == ErrorKind::Undecodable
        {
            self.flow.shared().stop(Stop::Blocked(failure.message.clone()));
        }
    }
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

thread_local! {
    /// The workflow that this thread executes.
    static CURRENT: RefCell<Option<Flow>> = const { RefCell::new(None) };
}

/// Marks the thread of a workflow until it is dropped.
struct Executing {
    _calls: CallGuard,
}

impl Executing {
    fn begin(flow: &Flow) -> Self {
        CURRENT.set(Some(flow.clone()));

        // A call that the function awaits directly blocks the workflow, because each replay would enqueue another task.
        let flow = flow.clone();
        let reason = "it awaited `enqueue` directly: pass the call to `flow.run(..)` or `flow.enqueue(..)`";
        Self { _calls: CallGuard::new(move || flow.shared().stop(Stop::Blocked(reason.to_owned()))) }
    }
}

impl Drop for Executing {
    fn drop(&mut self) {
        CURRENT.set(None);
    }
}

/// Returns the handle of the workflow that this thread executes.
///
/// # Panics
/// Panics outside of a workflow's attempt.
#[allow(clippy::panic, reason = "the worker sets it; a panic here becomes a failed attempt")]
pub fn current_flow() -> Flow {
    CURRENT.with_borrow(Clone::clone).unwrap_or_else(|| panic!("a workflow runs only on a worker or in a `TestApp`"))
}

/// Discards the `tracing` events of this thread until the guard is dropped.
pub(super) fn mute() -> tracing::dispatcher::DefaultGuard {
    tracing::dispatcher::set_default(&MUTED)
}

/// Discards the `tracing` events of a replay. `Dispatch::none` would not do: it is not registered, so a call site that
/// a replay reaches first could stay disabled for the program's own subscriber.
static MUTED: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(Muted));

struct Muted;

impl Subscriber for Muted {
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::never()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn enabled(&self, _: &Metadata<'_>) -> bool {
        false
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, _: &Event<'_>) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
