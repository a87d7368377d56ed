//! Calls as values: options are set on a call, and awaiting the call enqueues the task.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::task::{self, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::payloads::Payloads;
use super::request::{Request, enqueue, handles, only_handle, poll};
use super::validation::check_order_overrides;
use super::{Client, Encoder, EnqueueError, Handle, current};
use crate::context::Context;
use crate::task::arguments::Fields;
use crate::task::definition::Task;
use crate::types::{Delay, Idempotency, Metadata, NewTask, Policy, Priority, QueueName, Timestamp, Unique};

/// The options of a call, which start as those of its task.
#[derive(Debug, Clone)]
struct Options {
    queue: Option<String>,
    priority: u8,
    policy: Policy,
    delay: Delay,
    idempotency: Option<Idempotency>,
    unique: Option<Unique>,
    group: Option<String>,
    metadata: Metadata,
    client: Option<Client>,
    /// The deadline of the attempt that makes the call, from `within`.
    deadline: Option<Instant>,
}

impl Options {
    fn of<T: Task>() -> Self {
        Self {
            queue: None,
            priority: T::DEF.priority,
            policy: T::DEF.policy(),
            delay: Delay::None,
            idempotency: None,
            unique: None,
            group: None,
            metadata: Metadata::new(),
            client: None,
            deadline: None,
        }
    }

    /// Returns the task to enqueue. `limit` is the maximum size of the arguments in bytes.
    fn new_task<T: Task>(&self, args: &T, limit: usize) -> Result<NewTask, EnqueueError> {
        let template = self.template::<T>()?;
        let payload = args.append_payload(Vec::with_capacity(Fields::CAPACITY), limit);
        let payload = payload.map_err(|error| unencodable::<T>(&error, limit))?.into();
        Ok(self.with_keys(NewTask { payload, ..template }, args))
    }

    /// Returns the tasks of many calls. They share the options, and their arguments share buffers.
    fn new_tasks<T: Task>(&self, calls: &[T], limit: usize) -> Result<Vec<NewTask>, EnqueueError> {
        if calls.is_empty() {
            return Ok(Vec::new());
        }

        let template = self.template::<T>()?;
        let mut tasks = Vec::with_capacity(calls.len());
        let mut payloads = Payloads::default();
        for (index, args) in calls.iter().enumerate() {
            let added = payloads.add(args, limit);
            added.map_err(|error| unencodable::<T>(&error, limit).of_many(index, calls.len()))?;
            tasks.push(self.with_keys(template.clone(), args));
            if payloads.is_buffer_full() {
                payloads.assign_to(&mut tasks);
            }
        }
        payloads.assign_to(&mut tasks);
        Ok(tasks)
    }

    /// Returns the task without its arguments and the keys derived from them.
    fn template<T: Task>(&self) -> Result<NewTask, EnqueueError> {
        let mut policy = Policy { ttl: self.ttl::<T>()?, ..self.policy.clone() };
        if T::DEF.workflow {
            policy.max_attempts = T::DEF.policy().max_attempts;
        }
        let queue = self.queue.as_deref().unwrap_or(T::DEF.queue);
        let task = new_task(T::DEF.name, queue, self.priority, policy, Bytes::new())?;
        let task = NewTask {
            delay: self.delay,
            ordered: T::DEF.ordered,
            on_failure: T::DEF.failure_handler(),
            metadata: self.metadata.clone(),
            ..task
        };
        check_order_overrides(&task, T::DEF.queue, T::DEF.priority)?;
        Ok(task)
    }

    fn with_keys<T: Task>(&self, mut task: NewTask, args: &T) -> NewTask {
        task.unique = self.unique.clone().or_else(|| args.unique());
        task.group = self.group.clone().or_else(|| args.group());
        if let Some(key) = self.idempotency.clone().or_else(|| args.idempotency()) {
            task = task.idempotent(key);
        }
        if task.uses_aliases() {
            task.aliases = T::DEF.aliases.iter().map(|&alias| alias.to_owned()).collect();
        }
        task
    }

    /// Returns the time to live: the option `ttl` or the time left until the deadline, whichever is shorter.
    fn ttl<T: Task>(&self) -> Result<Option<Duration>, EnqueueError> {
        let Some(deadline) = self.deadline else { return Ok(self.policy.ttl) };
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(EnqueueError::DeadlineExceeded { task: T::DEF.name.to_owned() });
        }
        Ok(Some(self.policy.ttl.map_or(left, |ttl| ttl.min(left))))
    }

    /// Returns the complete and checked tasks of calls. Opens no store.
    fn for_outbox<T: Task>(&self, calls: &[T]) -> Result<Vec<NewTask>, EnqueueError> {
        let encoder = Encoder::of(self.client.as_ref());
        let encoder = encoder.map_err(|detail| EnqueueError::Unencodable { task: T::DEF.name.to_owned(), detail })?;
        let mut tasks = encoder.with_secrets(|| self.new_tasks(calls, encoder.limits.max_payload))?;
        encoder.prepare(&mut tasks)?;
        if let Some(flag) = &encoder.has_used_outbox {
            flag.store(true, Ordering::Relaxed);
        }
        Ok(tasks)
    }

    fn client(&self) -> Result<Client, EnqueueError> {
        match &self.client {
            Some(client) => Ok(client.clone()),
            None => current::get(true).map_err(|cause| EnqueueError::Store { tasks: 1, cause }),
        }
    }
}

macro_rules! option_methods {
    () => {
        /// Enqueues the task in this queue instead of the task's own.
        pub fn queue(mut self, name: impl Into<String>) -> Self {
            self.options.queue = Some(name.into());
            self
        }

        /// Sets the priority, from 0 (last) to 9 (first).
        pub fn priority(mut self, level: u8) -> Self {
            self.options.priority = level;
            self
        }

        /// Delays the task: it becomes ready this long after the store accepted it.
        pub fn delay(mut self, delay: Duration) -> Self {
            self.options.delay = Delay::After(delay);
            self
        }

        /// Delays the task until an instant of the store's clock. An instant in the past means at once.
        pub fn at(mut self, instant: impl Into<Timestamp>) -> Self {
            self.options.delay = Delay::At(instant.into());
            self
        }

        /// Sets the maximum number of attempts; at least 1.
        pub fn max_attempts(mut self, attempts: u32) -> Self {
            self.options.policy.max_attempts = attempts;
            self
        }

        /// Sets the timeout of one attempt.
        pub fn timeout(mut self, timeout: Duration) -> Self {
            self.options.policy.timeout = Some(timeout);
            self
        }

        /// Sets how long the record and the result are kept once the task is finished. With zero nothing is kept.
        pub fn retention(mut self, retention: Duration) -> Self {
            self.options.policy.retention = retention;
            self
        }

        /// Sets the time to live: the task expires when it has not started this long after it was enqueued.
        pub fn ttl(mut self, ttl: Duration) -> Self {
            self.options.policy.ttl = Some(ttl);
            self
        }

        /// Limits the time to live to the time left in the attempt that makes the call, see [`Context::deadline`].
        /// Without a deadline nothing changes. When no time is left, the call fails with [`EnqueueError::DeadlineExceeded`]
        /// and nothing is sent.
        pub fn within(mut self, ctx: &Context) -> Self {
            self.options.deadline = self.options.deadline.into_iter().chain(ctx.deadline()).min();
            self
        }

        /// Sets whether the task is kept as a dead letter when it fails permanently.
        pub fn dead_letter(mut self, keep: bool) -> Self {
            self.options.policy.dead_letter = keep;
            self
        }

        /// Enqueues the task under an idempotency key of its queue and name. The key is any text, or an [`Idempotency`] that
        /// sets how long the key is remembered. While the key's task is not finished, the call fails with
        /// [`EnqueueError::InProgress`]. After that it returns a handle to that task. Replaces the task's own
        /// `idempotency_key`.
        pub fn idempotency_key(mut self, key: impl Into<Idempotency>) -> Self {
            self.options.idempotency = Some(key.into());
            self
        }

        /// Sets the unique key: only one task at a time can hold it. The key is any text, or a [`Unique`] that sets how
        /// long the key is held and what happens on a conflict. Replaces the task's own `unique`.
        pub fn unique(mut self, key: impl Into<Unique>) -> Self {
            self.options.unique = Some(key.into());
            self
        }

        /// Sets the group, such as one for a large import that must not delay other tasks. Replaces the group of the task's own
        /// `group`. A task without that option has no groups, and this has no effect.
        pub fn group(mut self, group: impl Into<String>) -> Self {
            self.options.group = Some(group.into());
            self
        }

        /// Adds a pair to the task's [`Metadata`]. It replaces an inherited pair with the same key. The enqueue fails with
        /// [`EnqueueError::Invalid`] if the metadata exceeds its limits.
        pub fn meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
            self.options.metadata.insert(key, value);
            self
        }

        /// Enqueues the task through this client instead of the current one.
        pub fn on(mut self, client: &Client) -> Self {
            self.options.client = Some(client.clone());
            self
        }
    };
}

/// One call of a task, not enqueued yet. Awaiting it enqueues the task and returns a [`Handle`].
///
/// `(&mut call).await` keeps the call, so that it can be awaited again after an error. When only the store's reply was
/// lost, that creates a second task ([`EnqueueError::Store`]). An [idempotency key](Call::idempotency_key) prevents it:
/// the call then returns the first task, or [`EnqueueError::InProgress`] with its id while it is not finished.
#[must_use = "a call does nothing until it is awaited"]
pub struct Call<T: Task> {
    args: T,
    options: Options,
    /// The request in flight.
    request: Option<Request>,
}

impl<T: Task> Call<T> {
    /// Creates a call with these arguments and the task's own options.
    pub fn new(args: T) -> Self {
        Self { args, options: Options::of::<T>(), request: None }
    }

    option_methods!();

    /// Returns the task to enqueue. `limit` is the maximum size of the arguments in bytes.
    pub(super) fn new_task(&self, limit: usize) -> Result<NewTask, EnqueueError> {
        self.options.new_task(&self.args, limit)
    }

    /// Returns the complete and checked task, as a list of one. Opens no store.
    pub(crate) fn for_outbox(&self) -> Result<Vec<NewTask>, EnqueueError> {
        self.options.for_outbox(std::slice::from_ref(&self.args))
    }

    /// Returns the arguments.
    pub fn args(&self) -> &T {
        &self.args
    }

    fn enqueue(&self) -> Request {
        let call = || {
            let client = self.options.client()?;
            let task = client.with_secrets(|| self.new_task(client.limits().max_payload))?;
            Ok((vec![task], client))
        };
        enqueue(call())
    }
}

// The arguments are never pinned.
impl<T: Task> Unpin for Call<T> {}

impl<T: Task> Future for Call<T> {
    type Output = Result<Handle<T::Output>, EnqueueError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Self::Output> {
        let request = self.request.take().unwrap_or_else(|| self.enqueue());
        poll(request, &mut self.request, cx)
            .map(|results| results.and_then(|results| only_handle(&mut results.into_iter())))
    }
}

impl<T: Task> fmt::Debug for Call<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("task", &T::DEF.name).finish_non_exhaustive()
    }
}

/// Many calls of one task with the same options, not enqueued yet. Awaiting it enqueues the tasks in batches, one round
/// trip each, and returns their handles in order. When a batch fails, the tasks of the batches before it are stored.
/// When some calls are refused because of their keys or a full queue, the others are stored:
/// [`CallMany::enqueue_each`] returns the result of each call.
#[must_use = "calls do nothing until they are awaited"]
pub struct CallMany<T: Task> {
    calls: Vec<T>,
    options: Options,
    /// The request in flight.
    request: Option<Request>,
}

impl<T: Task> CallMany<T> {
    /// Creates one call for each item; `make` returns its arguments.
    pub fn new<I: IntoIterator>(items: I, make: impl Fn(I::Item) -> T) -> Self {
        Self { calls: items.into_iter().map(make).collect(), options: Options::of::<T>(), request: None }
    }

    option_methods!();

    /// Enqueues the tasks and returns a result for each call. A call that is refused because of its key or a full queue
    /// does not affect the others.
    ///
    /// # Errors
    /// See [`EnqueueError`]. Returns an error when a call exceeds a limit (then nothing is sent), or when the store
    /// fails.
    pub async fn enqueue_each(self) -> Result<Vec<Result<Handle<T::Output>, EnqueueError>>, EnqueueError> {
        Ok(handles(self.enqueue().await?).collect())
    }

    pub(super) fn new_tasks(&self, max_payload: usize) -> Result<Vec<NewTask>, EnqueueError> {
        self.options.new_tasks(&self.calls, max_payload)
    }

    /// Returns the complete and checked tasks. Opens no store.
    pub(crate) fn for_outbox(&self) -> Result<Vec<NewTask>, EnqueueError> {
        self.options.for_outbox(&self.calls)
    }

    pub(crate) fn len(&self) -> usize {
        self.calls.len()
    }

    fn enqueue(&self) -> Request {
        let calls = || {
            let client = self.options.client()?;
            let tasks = client.with_secrets(|| self.new_tasks(client.limits().max_payload))?;
            Ok((tasks, client))
        };
        enqueue(calls())
    }
}

impl<T: Task> Unpin for CallMany<T> {}

impl<T: Task> Future for CallMany<T> {
    type Output = Result<Vec<Handle<T::Output>>, EnqueueError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Self::Output> {
        let request = self.request.take().unwrap_or_else(|| self.enqueue());
        poll(request, &mut self.request, cx).map(|results| results.and_then(|results| handles(results).collect()))
    }
}

impl<T: Task> fmt::Debug for CallMany<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallMany").field("task", &T::DEF.name).field("calls", &self.calls.len()).finish_non_exhaustive()
    }
}

/// Returns a task without delay and keys.
pub(crate) fn new_task(
    task: &str,
    queue: &str,
    priority: u8,
    policy: Policy,
    payload: impl Into<Bytes>,
) -> Result<NewTask, EnqueueError> {
    let priority = Priority::new(priority).map_err(|_| EnqueueError::Invalid {
        task: task.to_owned(),
        option: "priority",
        rule: "priorities go from 0 (last) to 9 (first)",
    })?;
    Ok(NewTask { priority, policy, ..NewTask::new(QueueName::new(queue)?, task, payload) })
}

fn unencodable<T: Task>(error: &serde_json::Error, limit: usize) -> EnqueueError {
    let task = T::DEF.name.to_owned();
    if error.is_io() {
        EnqueueError::PayloadTooLarge { task, limit }
    } else {
        EnqueueError::Unencodable { task, detail: error.to_string() }
    }
}
