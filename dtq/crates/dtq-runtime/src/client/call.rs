//! Calls as values: options are set on a call, and awaiting the call enqueues the task.

use std::future::Future;
use std::pin::Pin;
use std::task::{self, Poll};
use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::poll_or_keep;
use dtq_core::types::{Delay, Idempotency, NewTask, Timestamp, UniqueMode};
use tokio::time::Instant;

use super::defaults::Purpose;
use super::overrides::Overrides;
use super::payloads::Payloads;
use super::request::{Reply, Request, enqueue, handles, into_handle, into_handles};
use super::{Client, Encoder, EnqueueError, Handle, current, replies};
use crate::context::{self, Context};
use crate::task::arguments::Fields;
use crate::task::comparison::Comparison;
use crate::task::config::Config;
use crate::task::definition::{Task, TaskDef};
use crate::task::erased::{ArgumentList, Arguments};
use crate::task::keys::{Keys, is_skipped_by};

/// Everything about a call except its arguments. The work of a call is done here, so that all tasks share its code.
#[derive(Debug, Clone)]
pub(super) struct Options {
    pub(super) def: &'static TaskDef,
    pub(super) overrides: Overrides,
    pub(super) client: Option<Client>,
    /// The deadline of the attempt that makes the call, from `within`.
    pub(super) deadline: Option<Instant>,
}

/// The arguments of a [`Call`] or a [`CallMany`].
#[derive(Clone, Copy)]
pub(super) enum OneOrMany<'a> {
    One(&'a dyn Arguments),
    Many(&'a dyn ArgumentList),
}

impl Options {
    fn of(def: &'static TaskDef) -> Self {
        Self { def, overrides: Overrides::default(), client: None, deadline: None }
    }

    /// Returns the task to enqueue. `limit` is the maximum size of the arguments in bytes.
    fn new_task(&self, args: &dyn Arguments, limit: usize) -> Result<NewTask, EnqueueError> {
        let template = self.template()?;
        let payload = args.append_to(Vec::with_capacity(Fields::CAPACITY), limit);
        let payload = payload.map_err(|error| unencodable(self.def, &error, limit))?;
        let keys = args.keys(Some(payload.as_slice()));
        let task = self.with_keys(template, keys, &payload);
        Ok(build!(NewTask { payload: payload.into(), ..task }))
    }

    /// Returns the tasks of many calls. They share the options, and their arguments share buffers.
    fn new_tasks(&self, calls: &dyn ArgumentList, limit: usize) -> Result<Vec<NewTask>, EnqueueError> {
        let count = calls.count();
        if count == 0 {
            return Ok(Vec::new());
        }

        let template = self.template()?;
        let mut tasks = Vec::with_capacity(count);
        let mut payloads = Payloads::default();
        for index in 0..count {
            let args = calls.at(index);
            let added = payloads.add(args, limit);
            let payload = added.map_err(|error| unencodable(self.def, &error, limit).of_many(index, count))?;
            tasks.push(self.with_keys(template.clone(), args.keys(Some(payload)), payload));
            if payloads.is_buffer_full() {
                payloads.assign_to(&mut tasks);
            }
        }
        payloads.assign_to(&mut tasks);
        Ok(tasks)
    }

    /// Returns the task without its arguments and the keys derived from them.
    fn template(&self) -> Result<NewTask, EnqueueError> {
        let defaults = Config::get().and_then(|config| config.defaults(self.def));
        let mut task = self.overrides.resolve(defaults.map_err(EnqueueError::InvalidConfig)?)?;
        if let Some(deadline) = self.deadline {
            let time_left = deadline.saturating_duration_since(Instant::now());
            if time_left.is_zero() {
                return Err(EnqueueError::DeadlineExceeded { task: task.task });
            }
            task.policy.ttl = Some(task.policy.ttl.map_or(time_left, |ttl| ttl.min(time_left)));
            task.own_options.get_or_insert_default().ttl |= task.policy.ttl == Some(time_left);
        }
        Ok(task)
    }

    fn with_keys(&self, task: NewTask, built: Keys, payload: &[u8]) -> NewTask {
        let keep = self.def.idempotency_key.and(Some(self.def.idempotency_keep));
        let mut task = self.overrides.add_keys(task, built, self.def.unique_mode, keep);
        if task.has_keys() {
            task.hashes = Comparison::of(self.def.argument_types).hashes(&task, payload);
        }
        task
    }

    fn tasks_of(&self, calls: OneOrMany<'_>, limit: usize) -> Result<Vec<NewTask>, EnqueueError> {
        match calls {
            OneOrMany::One(args) => Ok(vec![self.new_task(args, limit)?]),
            OneOrMany::Many(calls) => self.new_tasks(calls, limit),
        }
    }

    fn enqueue(&self, calls: OneOrMany<'_>) -> Request {
        let call = self.client().and_then(|client| {
            let tasks = client.with_secrets(|| self.tasks_of(calls, client.limits().max_payload))?;
            Ok((tasks, client))
        });
        enqueue(call, self.overrides.option_of_steps().filter(|_| self.def.is_declaration))
    }

    /// Polls the request in flight, or else starts one.
    fn poll(&self, calls: OneOrMany<'_>, in_flight: &mut Option<Request>, cx: &mut task::Context<'_>) -> Poll<Reply> {
        let request = in_flight.take().unwrap_or_else(|| self.enqueue(calls));
        poll_or_keep(request, in_flight, cx)
    }

    /// Returns the client of calls, and their complete and checked tasks.
    fn prepared(&self, calls: OneOrMany<'_>) -> Result<(Client, Vec<NewTask>), EnqueueError> {
        let client = self.client()?;
        let tasks = self.encode(&client.encoder, calls)?;
        Ok((client, tasks))
    }

    pub(super) fn encode(&self, encoder: &Encoder, calls: OneOrMany<'_>) -> Result<Vec<NewTask>, EnqueueError> {
        let mut tasks = encoder.with_secrets(|| self.tasks_of(calls, encoder.limits.max_payload))?;
        encoder.prepare(&mut tasks)?;
        if tasks.iter().any(|task| self.has_key_of_caller(task)) {
            return Err(replies::own_key(self.def.name.to_owned()));
        }
        Ok(tasks)
    }

    /// Returns true if the running task would skip a call. For a transaction or an outbox, the store finds that too
    /// late to refuse it.
    fn has_key_of_caller(&self, task: &NewTask) -> bool {
        context::current::get().is_some_and(|ctx| {
            let has_completed = ctx.completion().is_some_and(|completion| completion.latest_result().is_some());
            !has_completed && is_skipped_by(self.def, task, ctx.task(), ctx.task_id(), ctx.payload())
        })
    }

    /// Checks a call that is passed to something with its own client.
    fn check_no_client(&self) -> Result<(), EnqueueError> {
        if self.client.is_none() {
            return Ok(());
        }
        let rule = "`enqueue_all`, workflows and schedules use their own client: remove `.on(..)` from the call";
        Err(EnqueueError::Invalid { task: self.def.name.to_owned(), option: "on", rule })
    }

    fn client(&self) -> Result<Client, EnqueueError> {
        match &self.client {
            Some(client) => Ok(client.clone()),
            None => current::get(Purpose::Enqueue).map_err(|cause| EnqueueError::Store { tasks: 1, cause }),
        }
    }
}

/// The methods that [`Call`] and [`CallMany`] have in common.
macro_rules! option_methods {
    () => {
        /// Enqueues the task in this queue instead of the task's own.
        ///
        /// The call is invalid if it has a unique key, or if the task's attribute has `ordered`, a limit or an
        /// idempotency key. An idempotency key that the call sets itself belongs to this queue.
        pub fn queue(mut self, name: impl Into<String>) -> Self {
            self.options.overrides.queue = Some(name.into());
            self
        }

        /// Sets the priority within the queue, from 0 (claimed last) to 9 (claimed first). The default is 5.
        pub fn priority(mut self, level: u8) -> Self {
            self.options.overrides.priority = Some(level);
            self
        }

        /// Delays the task: it becomes ready this long after the store accepts it.
        ///
        /// The delay can be at most [`ClientLimits::max_delay`](crate::ClientLimits::max_delay), 366 days by default.
        pub fn delay(mut self, delay: Duration) -> Self {
            self.options.overrides.delay = Delay::After(delay);
            self
        }

        /// Delays the task until the given time on the store's clock. A time in the past means no delay.
        ///
        /// If the call is [merged](UniqueMode) into a waiting task, it moves that task to this time.
        pub fn at(mut self, instant: impl Into<Timestamp>) -> Self {
            self.options.overrides.delay = Delay::At(instant.into());
            self
        }

        /// Sets the maximum number of attempts, including the first: at least 1, or
        /// [`UNLIMITED_ATTEMPTS`](crate::UNLIMITED_ATTEMPTS). The default is 30.
        ///
        /// A call of a workflow is invalid with this option.
        pub fn max_attempts(mut self, attempts: u32) -> Self {
            self.options.overrides.max_attempts = Some(attempts);
            self
        }

        /// Sets how many attempts may end with the loss of their worker. It must be at least 1; the default is 5.
        ///
        /// A call of a workflow is invalid with this option.
        pub fn max_crashes(mut self, crashes: u32) -> Self {
            self.options.overrides.max_crashes = Some(crashes);
            self
        }

        /// Sets the time limit of each attempt, which must not be zero. By default there is none.
        ///
        /// For a workflow, it is the [deadline](crate::Flow#deadlines) of the whole workflow.
        /// A call of a task with `batch` is invalid with this option.
        pub fn timeout(mut self, timeout: Duration) -> Self {
            self.options.overrides.timeout = Some(dtq_core::types::Limit::AtMost(timeout));
            self
        }

        /// Lifts the time limit that the task has in its attribute, its policy or the configuration.
        pub fn no_timeout(mut self) -> Self {
            self.options.overrides.timeout = Some(dtq_core::types::Limit::Unlimited);
            self
        }

        /// Sets how long the record and the result are kept after the task finishes. The default is one hour, and zero
        /// keeps nothing. A dead letter is kept for at least 30 days. A record whose retention was set is never pruned.
        ///
        /// It must not be shorter than the time for which the task's idempotency key is remembered.
        pub fn retention(mut self, retention: Duration) -> Self {
            self.options.overrides.retention = Some(retention);
            self
        }

        /// Sets the time to live: the task expires if it has not started this long after it was enqueued.
        ///
        /// No retry starts after that time either. It includes any delay, and must be longer than that. By default a
        /// task never expires.
        pub fn ttl(mut self, ttl: Duration) -> Self {
            self.options.overrides.ttl = Some(ttl);
            self
        }

        /// Propagates the [deadline](Context::deadline) of the current attempt, by capping the new task's time to live
        /// at the time that remains.
        ///
        /// This has no effect if the attempt has no deadline. If the deadline has passed, the call fails with
        /// [`EnqueueError::DeadlineExceeded`] and nothing is sent.
        pub fn within(mut self, ctx: &Context) -> Self {
            self.options.deadline = self.options.deadline.into_iter().chain(ctx.runtime_deadline()).min();
            self
        }

        /// Sets whether the task is kept as a dead letter if it fails permanently. The default is true.
        ///
        /// A step is invalid with `true`, because it returns its error to its workflow instead.
        pub fn dead_letter(mut self, keep: bool) -> Self {
            self.options.overrides.dead_letter = Some(keep);
            self
        }

        /// Sets the idempotency key, so that repeating the call does not create a second task.
        ///
        /// The same call again returns a handle to the key's task: while that is unfinished, and after its success for
        /// the task's `keep`, 24 hours by default. Any other call with the key fails with
        /// [`EnqueueError::OtherArguments`] or [`EnqueueError::NotSucceeded`].
        ///
        /// Pass a string of 1 to 512 bytes, or an [`Idempotency`] to change that time. Keys are scoped to the queue and
        /// the task name. This overrides the task's `idempotency_key` option. The enqueue fails if the task has
        /// `aliases`.
        pub fn idempotency_key(mut self, key: impl Into<Idempotency>) -> Self {
            self.options.overrides.keys.idempotency = Some(key.into());
            self
        }

        /// Lets the call take its idempotency key from a task that has failed, expired or been cancelled, as for a
        /// second card after a decline. The arguments may differ.
        ///
        /// The old task keeps its record, and its dead letter is discarded unless it has unread signals. This option
        /// changes nothing if the key's task is unfinished, has succeeded, or is the dead letter of a saga with
        /// something left to undo. So the call is still safe to repeat, but each repetition after a failure runs again.
        pub fn replace_failed(mut self) -> Self {
            self.options.overrides.replaces_failed = true;
            self
        }

        /// Sets the unique key, which combines the calls that ask for the same work: a text of 1 to 512 bytes.
        ///
        /// It replaces the key of the task's `unique` or `debounce` option, and keeps its [mode](Self::unique_mode).
        /// The enqueue fails if the task has `aliases`.
        pub fn unique(mut self, key: impl Into<String>) -> Self {
            self.options.overrides.keys.unique = Some(key.into());
            self
        }

        /// Sets how calls with the same unique key are combined. The default is the task's own mode, or else
        /// [`UniqueMode::Latest`]. The enqueue fails if neither the task nor the call has a unique key.
        pub fn unique_mode(mut self, mode: UniqueMode) -> Self {
            self.options.overrides.unique_mode = Some(mode);
            self
        }

        /// Overrides the group that the task's `group` option derives from the arguments.
        ///
        /// For example, put a large import in its own group so that it does not delay the tenant's other tasks. If
        /// the task has no `group` option, its groups have no limits.
        ///
        /// A call of a workflow is invalid with this option.
        pub fn group(mut self, group: impl Into<String>) -> Self {
            self.options.overrides.keys.group = Some(group.into());
            self
        }

        /// Adds a pair to the task's [`Metadata`](dtq_core::types::Metadata). It replaces an inherited pair with the
        /// same key. The enqueue fails with [`EnqueueError::Invalid`] if the metadata exceeds its limits.
        pub fn meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
            self.options.overrides.metadata.insert(key, value);
            self
        }

        /// Enqueues the task through this client instead of the current one.
        ///
        /// Such a call cannot be passed to [`Client::enqueue_all`], a workflow or a schedule.
        pub fn on(mut self, client: &Client) -> Self {
            self.options.client = Some(client.clone());
            self
        }

        pub(crate) const fn def(&self) -> &'static TaskDef {
            self.options.def
        }
    };
}

/// One call of a task that has not been enqueued yet.
///
/// The `enqueue` function that [`#[dtq::task]`](https://docs.rs/dtq/latest/dtq/attr.task.html) generates returns a
/// `Call`. It starts with the options in the task's attribute, and its methods override them for this call. Awaiting
/// the call stores the task and returns a [`Handle`]. It does not wait for the task to run.
///
/// Instead of awaiting a call, you can pass it to [`Flow::run`](crate::Flow::run) as a workflow step, enqueue it with
/// [`Call::in_transaction`], combine it with others in [`Client::enqueue_all`], or repeat it with a
/// [`NewSchedule`](crate::NewSchedule).
///
/// # Examples
/// ```
/// use dtq::prelude::*;
/// use std::time::Duration;
///
/// #[dtq::task(queue = "mail")]
/// async fn remind(user: u64) {}
///
/// async fn remind_tomorrow(user: u64) -> Result<TaskId, EnqueueError> {
///     let call = remind::enqueue(user)
///         .delay(Duration::from_secs(86_400))
///         .max_attempts(3)
///         .idempotency_key(format!("reminder-{user}"));
///     // If an earlier call has created the task, this is its handle.
///     Ok(call.await?.id().clone())
/// }
/// ```
///
/// # Errors
/// Options are validated when the call is awaited, which returns an [`EnqueueError`]:
///
/// - [`Store`](EnqueueError::Store) if the store fails or does not reply in time. If only the reply was lost, the task
///   has been stored, and enqueuing it again creates a duplicate unless it has an [idempotency
///   key](Call::idempotency_key).
/// - [`QueueFull`](EnqueueError::QueueFull) if the queue has reached its depth limit.
/// - [`OtherArguments`](EnqueueError::OtherArguments), [`NotSucceeded`](EnqueueError::NotSucceeded) or
///   [`BeingCancelled`](EnqueueError::BeingCancelled) if the task with its key will not do its work.
/// - Another variant if the call is invalid, for example because it exceeds the [`ClientLimits`](crate::ClientLimits).
///   Nothing was sent.
///
/// `(&mut call).await` does not consume the call, so you can await it again after an error.
///
/// # Cancel safety
/// Awaiting a call is not cancel safe. If you drop it after it was first polled, for example in `tokio::select!`, the
/// task may or may not have been stored. Use an idempotency key if you will enqueue it again.
#[must_use = "a call does nothing until it is awaited"]
pub struct Call<T: Task> {
    pub(super) args: T,
    pub(super) options: Options,
    /// The request in flight.
    request: Option<Request>,
}

impl<T: Task> Call<T> {
    /// Creates a call with these arguments and the task's own options.
    pub fn new(args: T) -> Self {
        Self { args, options: Options::of(const { &T::DEF }), request: None }
    }

    option_methods!();

    /// Returns the task to enqueue. `limit` is the maximum size of the arguments in bytes.
    pub(super) fn new_task(&self, limit: usize) -> Result<NewTask, EnqueueError> {
        self.options.check_no_client()?;
        self.options.new_task(&self.args, limit)
    }

    pub(crate) fn prepared(&self) -> Result<(Client, Vec<NewTask>), EnqueueError> {
        self.options.prepared(OneOrMany::One(&self.args))
    }

    pub(crate) fn has_overrides(&self) -> bool {
        self.options.overrides != Overrides::default()
    }

    /// Returns the arguments.
    pub fn args(&self) -> &T {
        &self.args
    }

    /// Replaces the definition of the task, and resets all options. The simulator generates definitions at run time.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn defined_as(self, def: &'static TaskDef) -> Self {
        Self { options: Options::of(def), ..self }
    }
}

// The arguments are never pinned.
impl<T: Task> Unpin for Call<T> {}

impl<T: Task> Future for Call<T> {
    type Output = Result<Handle<T::Output>, EnqueueError>;

    fn poll(self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Self::Output> {
        let Self { args, options, request } = self.get_mut();
        options.poll(OneOrMany::One(args), request, cx).map(into_handle).map_ok(|handle| handle.of_call(options.def))
    }
}

dtq_core::impl_debug!(Call<T: Task> { task: self.options.def.name, .. });

/// Many calls of one task that share their options and have not been enqueued yet.
///
/// The generated `enqueue_many` function returns a `CallMany`. Awaiting it enqueues the tasks in batches of up to 128,
/// with one round trip for each batch, and returns their handles in order.
///
/// ```
/// # use dtq::prelude::*;
/// #[dtq::task]
/// async fn resize(photo: u64, width: u32) {}
///
/// # async fn example() -> Result<(), EnqueueError> {
/// let handles = resize::enqueue_many((1..=1000).map(|photo| (photo, 640))).priority(2).await?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// Awaiting it returns the same errors as a [`Call`]. If one call is invalid, nothing is sent. Otherwise the operation
/// is not atomic: if the store fails, any of the tasks may have been stored, and if a key or a full queue rejects some
/// calls, the others are stored. [`CallMany::enqueue_each`] returns the result of each call.
///
/// # Cancel safety
/// Awaiting it is not cancel safe. If you drop it after it was first polled, any of the tasks may have been stored.
#[must_use = "calls do nothing until they are awaited"]
pub struct CallMany<T: Task> {
    pub(super) calls: Vec<T>,
    pub(super) options: Options,
    /// The request in flight.
    request: Option<Request>,
}

impl<T: Task> CallMany<T> {
    /// Creates one call for each item; `make` returns its arguments.
    pub fn new<I: IntoIterator>(items: I, make: impl Fn(I::Item) -> T) -> Self {
        // `map` and `collect` would instantiate dozens of functions for each task.
        let items = items.into_iter();
        let mut calls = Vec::with_capacity(items.size_hint().0);
        for item in items {
            calls.push(make(item));
        }
        Self { calls, options: Options::of(const { &T::DEF }), request: None }
    }

    option_methods!();

    /// Enqueues the tasks and returns a result for each call, in order.
    ///
    /// # Errors
    /// The outer error means that a call is invalid and nothing was sent, or that the store failed
    /// ([`EnqueueError::Store`]). An inner error ([`EnqueueError::OtherArguments`] or
    /// [`EnqueueError::QueueFull`]) concerns one call and does not affect the others.
    pub async fn enqueue_each(self) -> Result<Vec<Result<Handle<T::Output>, EnqueueError>>, EnqueueError> {
        let request = self.options.enqueue(OneOrMany::Many(&self.calls));
        Ok(handles(request.await?).collect())
    }

    pub(super) fn new_tasks(&self, max_payload: usize) -> Result<Vec<NewTask>, EnqueueError> {
        self.options.check_no_client()?;
        self.options.new_tasks(&self.calls, max_payload)
    }

    pub(crate) fn prepared(&self) -> Result<(Client, Vec<NewTask>), EnqueueError> {
        self.options.prepared(OneOrMany::Many(&self.calls))
    }

    pub(crate) fn len(&self) -> usize {
        self.calls.len()
    }

    /// Replaces the definition of the task, and resets all options. The simulator generates definitions at run time.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn defined_as(self, def: &'static TaskDef) -> Self {
        Self { options: Options::of(def), ..self }
    }
}

impl<T: Task> Unpin for CallMany<T> {}

impl<T: Task> Future for CallMany<T> {
    type Output = Result<Vec<Handle<T::Output>>, EnqueueError>;

    fn poll(self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Self::Output> {
        let Self { calls, options, request } = self.get_mut();
        options.poll(OneOrMany::Many(calls), request, cx).map(into_handles)
    }
}

dtq_core::impl_debug!(CallMany<T: Task> { task: self.options.def.name, calls: self.calls.len(), .. });

fn unencodable(def: &TaskDef, error: &serde_json::Error, limit: usize) -> EnqueueError {
    let task = def.name.to_owned();
    // The encoder reports the size limit as an I/O error.
    if error.is_io() {
        EnqueueError::PayloadTooLarge { task, limit }
    } else {
        EnqueueError::Unencodable { task, detail: error.to_string() }
    }
}
