//! Middleware: functions of the program that run around every attempt.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use super::registration::Registration;
use crate::context::Context;
use crate::handler::{ExecutionCall, HandlerFuture, panics};
use crate::task::outcome::AttemptOutcome;

type Function = dyn Fn(Context, Next) -> HandlerFuture + Send + Sync;

/// The middleware of a program, the outermost first.
#[derive(Clone, Default)]
pub(crate) struct Middleware(Vec<Arc<Function>>);

impl Middleware {
    pub(crate) fn add<F: Future<Output = AttemptOutcome> + Send + 'static>(
        &mut self,
        function: impl Fn(Context, Next) -> F + Send + Sync + 'static,
    ) {
        self.0.push(Arc::new(move |ctx, next| Box::pin(function(ctx, next))));
    }

    /// Returns how long the functions may take to report a timeout.
    pub(crate) fn timeout_grace(&self) -> Duration {
        if self.0.is_empty() { Duration::ZERO } else { Duration::from_secs(1) }
    }

    /// Runs an attempt of a task.
    pub(crate) fn run(this: &Arc<Self>, task: &Registration, call: ExecutionCall) -> HandlerFuture {
        if this.0.is_empty() {
            return (task.handler)(call);
        }
        let middleware = Arc::clone(this);
        let handler = task.handler;
        Next { middleware, position: 0, handler, call }.start()
    }
}

#[cfg(feature = "test-util")]
impl super::Registry {
    /// Adds middleware around that of the program.
    pub(crate) fn with_outermost<F: Future<Output = AttemptOutcome> + Send + 'static>(
        mut self,
        function: impl Fn(Context, Next) -> F + Send + Sync + 'static,
    ) -> Self {
        let middleware = Arc::make_mut(&mut self.middleware);
        middleware.add(function);
        middleware.0.rotate_right(1);
        self
    }
}

dtq_core::impl_debug!(Middleware(self.0.len()));

/// The rest of an attempt: the remaining middleware, and then the task function. See
/// [`App::middleware`](crate::App::middleware).
pub struct Next {
    middleware: Arc<Middleware>,
    /// The position of the next function in `middleware`.
    position: usize,
    handler: fn(ExecutionCall) -> HandlerFuture,
    call: ExecutionCall,
}

impl Next {
    /// Returns the arguments of the task: a JSON object by argument name.
    pub fn arguments(&self) -> &[u8] {
        &self.call.payload
    }

    /// Returns the arguments of each task in a batch.
    #[cfg(feature = "sqlite")]
    pub(crate) fn arguments_of_each(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(self.arguments()).chain(self.call.others.iter().map(|payload| &payload[..]))
    }

    /// Runs the rest of the attempt, and returns how it ended. A panic or a timeout counts as a failure.
    pub async fn run(self) -> AttemptOutcome {
        self.start().await
    }

    /// Makes the rest of the chain end in the function of another task.
    #[cfg(feature = "sqlite")]
    pub(crate) fn redirect(&mut self, task: &Registration) {
        self.handler = task.handler;
    }

    /// Returns a copy, to run the rest of the attempt a second time.
    #[cfg(feature = "test-util")]
    pub(crate) fn again(&self) -> Self {
        let ExecutionCall { ctx, payload, others, thread, host } = &self.call;
        let call = ExecutionCall {
            ctx: ctx.clone(),
            payload: payload.clone(),
            others: others.clone(),
            thread: thread.another(),
            host: host.clone(),
        };
        Self { middleware: self.middleware.clone(), call, ..*self }
    }

    fn start(mut self) -> HandlerFuture {
        let function = self.middleware.0.get(self.position).cloned();
        self.position += 1;
        // A panic also counts as a failure for the middleware around it.
        Box::pin(panics::catch_handler(move || match function {
            Some(function) => function(self.call.ctx.clone(), self),
            None => self.call_handler(),
        }))
    }

    /// Calls the task function. The timeout is applied here, inside the middleware, so that the middleware sees it.
    fn call_handler(self) -> HandlerFuture {
        let (Some(limit), Some(time_left)) = (self.call.ctx.timeout(), self.call.ctx.time_until_timeout()) else {
            return (self.handler)(self.call);
        };
        let task = self.call.ctx.task();
        let limited = tokio::time::timeout(time_left, (self.handler)(self.call));
        Box::pin(async move { limited.await.unwrap_or_else(|_| AttemptOutcome::timed_out(task, limit)) })
    }
}

dtq_core::impl_debug!(Next { ctx: self.call.ctx, .. });
