//! Assertions on enqueued tasks.

use std::collections::{BTreeMap, HashSet};
use std::ops::Deref;
use std::time::Duration;

use dtq_core::internal::suggest;
use dtq_core::store;
use dtq_core::types::stored_secrets::redacted_text;
use dtq_core::types::{Delay, Delivery, Metadata, NewTask, Priority, Record, TaskId};

use super::{TestApp, format_duration};
use crate::task::definition::Task;

/// The maximum number of calls that a message lists.
const MAX_LISTED: usize = 10;

/// An enqueued call. The arguments are available as fields: `call.order`.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct EnqueuedCall<T> {
    /// The task's id, which contains its queue.
    pub id: TaskId,
    /// The arguments.
    pub args: T,
    /// The priority.
    pub priority: Priority,
    /// The delay it was enqueued with.
    pub delay: Option<Duration>,
    /// The metadata, with inherited pairs.
    pub metadata: Metadata,
}

impl<T> Deref for EnqueuedCall<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.args
    }
}

/// Everything that the test enqueued, in order.
#[derive(Debug, Default)]
pub(super) struct CallLog(Vec<RecordedCall>);

#[derive(Debug)]
struct RecordedCall {
    id: TaskId,
    task: String,
    payload: bytes::Bytes,
    priority: Priority,
    delay: Delay,
    metadata: Metadata,
}

impl CallLog {
    /// Adds a task that a client enqueued, if the store created one.
    pub(super) fn record(&mut self, task: NewTask, reply: &store::EnqueueOutcome) {
        let store::EnqueueOutcome::New(id) = reply else { return };
        let NewTask { task, payload, priority, delay, metadata, .. } = task;
        let recorded = RecordedCall { id: id.clone(), task, payload, priority, delay, metadata };
        // The task may have started before the client received the store's reply.
        match self.0.iter_mut().find(|known| known.id == recorded.id) {
            Some(known) => *known = recorded,
            None => self.0.push(recorded),
        }
    }

    /// Adds a task that is about to run, if it is missing. The store may have created it, or the reply to the client is
    /// still in flight.
    pub(super) fn record_delivery(&mut self, delivery: &Delivery) {
        let Delivery { lease, task, payload, priority, .. } = delivery;
        if !self.0.iter().any(|known| known.id == lease.task_id) {
            let id = lease.task_id.clone();
            let task = task.clone();
            let payload = payload.clone();
            let priority = *priority;
            self.0.push(RecordedCall {
                id,
                task,
                payload,
                priority,
                delay: Delay::None,
                metadata: delivery.metadata.clone(),
            });
        }
    }

    /// Adds the tasks of a Postgres store that are not in the log yet. The numbers in their ids give their order.
    pub(super) fn record_stored(&mut self, records: Vec<Record>) {
        let known: HashSet<TaskId> = self.0.iter().map(|call| call.id.clone()).collect();
        for Record { id, task, payload, priority, metadata, due_at, enqueued_at, .. } in records {
            if !known.contains(&id) {
                let delay = due_at.map_or(Delay::None, |due_at| Delay::After(due_at.since(enqueued_at)));
                self.0.push(RecordedCall { id, task, payload, priority, delay, metadata });
            }
        }
        self.0.sort_by_key(|call| call.id.number());
    }

    fn of<T: Task>(&self) -> impl Iterator<Item = &RecordedCall> {
        let names = |recorded: &&RecordedCall| T::DEF.has_name(&recorded.task);
        self.0.iter().filter(names)
    }

    /// Returns the calls of one task. A call whose arguments cannot be decoded is an error.
    fn decoded<T: Task>(&self) -> Vec<Result<EnqueuedCall<T>, String>> {
        self.of::<T>().map(RecordedCall::decoded).collect()
    }
}

impl RecordedCall {
    fn decoded<T: Task>(&self) -> Result<EnqueuedCall<T>, String> {
        let args = T::from_payload(&self.payload)?;
        let delay = self.delay.duration();
        Ok(EnqueuedCall { id: self.id.clone(), args, priority: self.priority, delay, metadata: self.metadata.clone() })
    }

    fn described<T: Task>(&self) -> String {
        let mut line = redacted_text(&self.payload);
        let mut add = |text: String| line.push_str(&text);
        if self.id.queue().as_str() != T::DEF.queue {
            add(format!(", in queue {:?}", self.id.queue().as_str()));
        }
        if let Some(delay) = self.delay.duration() {
            add(format!(", delayed by {}", format_duration(delay)));
        }
        if let Some(instant) = self.delay.instant() {
            add(format!(", at {instant}"));
        }
        if let Err(error) = self.decoded::<T>() {
            add(format!(", which cannot be decoded: {error}"));
        }
        line
    }
}

/// Assertions on everything that the test or its handlers enqueued, whether it has run or not.
#[allow(clippy::panic, reason = "a test fails by panicking")]
impl TestApp {
    /// Returns the calls of a task, in the order in which they were enqueued.
    ///
    /// It includes every call since the test began, whether it came from the test itself, from a Tokio task that the
    /// test spawned, or from a task function.
    ///
    /// ```
    /// # use dtq::prelude::*;
    /// # #[dtq::task]
    /// # async fn charge(order: u64) {}
    /// # async fn test(t: &TestApp) {
    /// t.scope(async { charge::enqueue(17).await }).await.unwrap();
    /// let calls = t.enqueued::<charge>();
    /// assert_eq!(calls.len(), 1);
    /// assert_eq!((calls[0].order, calls[0].delay), (17, None));
    /// # }
    /// # tokio::runtime::Runtime::new().unwrap().block_on(test(&TestApp::new()));
    /// ```
    ///
    /// # Panics
    /// Panics when the stored arguments of a call cannot be decoded.
    #[track_caller]
    pub fn enqueued<T: Task>(&self) -> Vec<EnqueuedCall<T>> {
        self.update_call_log();
        // A closure would hide the caller's line from the panic.
        let mut calls = Vec::new();
        for call in self.call_log().decoded::<T>() {
            match call {
                Ok(call) => calls.push(call),
                Err(error) => panic!("a call of `{}` has arguments that cannot be decoded: {error}", T::DEF.name),
            }
        }
        calls
    }

    /// Asserts that a call was enqueued whose arguments meet a condition, and returns the first one.
    ///
    /// # Panics
    /// Panics when there is no such call. The message lists the enqueued calls.
    #[track_caller]
    pub fn assert_enqueued<T: Task>(&self, matches: impl Fn(&T) -> bool) -> EnqueuedCall<T> {
        self.update_call_log();
        let found = self.call_log().decoded::<T>().into_iter().flatten().find(|call| matches(call));
        match found {
            Some(call) => call,
            None => panic!("{}", self.not_found::<T>()),
        }
    }

    /// Asserts that no call was enqueued whose arguments meet a condition. With `|_| true` no call is allowed.
    ///
    /// # Panics
    /// Panics when there is such a call. The message shows it.
    #[track_caller]
    pub fn assert_not_enqueued<T: Task>(&self, matches: impl Fn(&T) -> bool) {
        self.update_call_log();
        let unwanted: Vec<String> = {
            let call_log = self.call_log();
            let matches = |recorded: &&RecordedCall| recorded.decoded::<T>().is_ok_and(|call| matches(&call));
            call_log.of::<T>().filter(matches).map(RecordedCall::described::<T>).collect()
        };
        if !unwanted.is_empty() {
            let count = calls(unwanted.len());
            let list = bullet_list(&unwanted);
            panic!("{count} of `{}` should not have been enqueued:\n{list}", T::DEF.name);
        }
    }

    fn not_found<T: Task>(&self) -> String {
        let call_log = self.call_log();
        let name = T::DEF.name;
        let of_task: Vec<String> = call_log.of::<T>().map(RecordedCall::described::<T>).collect();
        let mut message = match of_task.len() {
            0 => format!("no call of `{name}` was enqueued"),
            count => {
                let list = bullet_list(&of_task);
                format!("no enqueued call of `{name}` matches the condition; enqueued: {}\n{list}", calls(count))
            }
        };

        let mut others: BTreeMap<&str, usize> = BTreeMap::new();
        for recorded in &call_log.0 {
            if !T::DEF.has_name(&recorded.task) {
                *others.entry(recorded.task.as_str()).or_default() += 1;
            }
        }
        let names: Vec<&str> = others.keys().copied().collect();
        let counted: Vec<String> = others.iter().map(|(name, count)| format!("`{name}` ({count})")).collect();
        if !counted.is_empty() {
            let heading = if of_task.is_empty() { "enqueued" } else { "other tasks" };
            message.push_str(&format!("\n  {heading}: {}", counted.join(", ")));
        } else if of_task.is_empty() {
            message.push_str(
                "\n  nothing was enqueued: a call does nothing until it is awaited and its transaction commits, and a \
                 thread that was not started by the test's runtime uses a different store",
            );
        }

        if of_task.is_empty()
            && let Some(suggestion) = suggest::nearest(name, &names)
        {
            message.push_str(&format!("\n  did you mean `{suggestion}`?"));
        }
        message
    }
}

fn calls(count: usize) -> String {
    if count == 1 { "1 call".into() } else { format!("{count} calls") }
}

fn bullet_list(lines: &[String]) -> String {
    let mut list: Vec<String> = lines.iter().take(MAX_LISTED).map(|line| format!("  - {line}")).collect();
    if lines.len() > MAX_LISTED {
        list.push(format!("  - and {} more", lines.len() - MAX_LISTED));
    }
    list.join("\n")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dtq_core::types::{Lease, QueueName, Timestamp};

    use super::*;

    #[test]
    fn a_task_that_runs_before_its_sender_hears_of_it_is_one_call() {
        let mut task = NewTask::new(QueueName::default(), "early", "{}");
        let id = TaskId::new(task.queue.clone(), task.priority, 0, 1);
        task.delay = Delay::After(Duration::from_secs(1));
        let delivery = Delivery {
            lease: Lease { task_id: id.clone(), attempt: 1, token: String::new(), grant: 0 },
            task: task.task.clone(),
            payload: task.payload.clone(),
            priority: task.priority,
            policy: task.policy,
            enqueued_at: Timestamp::default(),
            expires_at: None,
            ready_at: Timestamp::default(),
            claimed_at: Timestamp::default(),
            reclaimed: false,
            suspect: false,
            crashes: 0,
            resumes: false,
            protects_steps: false,
            step_deadline: None,
            metadata: Metadata::new(),
        };
        let mut call_log = CallLog::default();
        call_log.record_delivery(&delivery);
        call_log.record(task, &store::EnqueueOutcome::New(id));
        assert_eq!(
            call_log.0.iter().map(|recorded| recorded.delay).collect::<Vec<_>>(),
            [Delay::After(Duration::from_secs(1))]
        );
    }
}
