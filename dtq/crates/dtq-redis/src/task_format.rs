//! The stored format of tasks, described in `lua/tasks.lua`. Only this file parses records and ids.
//!
//! - [`Options`] are stored with a task.
//! - [`EnqueueOptions`] only tell the server how to enqueue it. Requests call them `how`.
//! - [`SuccessOptions`] serve the *fast path*, on which the worker encodes the record of a success itself. On the
//!   *general path*, the server does.
//! - A [`Description`] is the server's reply when a task is read.

use std::borrow::Cow;
use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use dtq_core::build;
pub(crate) use dtq_core::internal::codec::json;
pub(crate) use dtq_core::store::remote::{instant, millis};
use dtq_core::types::{
    Attempt, Buildable, Delivery, ErrorKind, Failure, FailureHandler, Fields, Idempotency, Metadata, NewTask,
    OnDeadLetter, Policy, Priority, QueueName, Record, RequeueInfo, Status, StepDeadline, StepKind, TaskId,
    TaskSummary, Timestamp, Unique, UniqueMode, WorkerId, WorkflowStep,
};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::lease_token::Token;

/// The stored number of attempts if there is no limit.
const UNLIMITED: u32 = 0;

// The values of options that are not stored. They are part of the format: they must match `lua/tasks.lua`, and must not
// follow the default policy.
const DEFAULT_MAX_ATTEMPTS: u32 = 30;
const DEFAULT_MAX_CRASHES: u32 = 5;
const DEFAULT_RETENTION: u64 = 3_600_000;

/// Returns `None` for the default value, which is not stored.
fn unless_default<T: PartialEq>(value: T, default: T) -> Option<T> {
    if value == default { None } else { Some(value) }
}

/// Returns the part of an id that identifies the task within its queue, such as `5-1796025140123-7`.
pub(crate) fn local_id(id: &TaskId) -> String {
    format!("{}-{}-{}", id.priority().level(), id.time(), id.number())
}

/// Returns the full id for a [`local_id`] in this queue.
pub(crate) fn task_id(queue: &QueueName, local_id: &str) -> Option<TaskId> {
    let mut parts = local_id.splitn(3, '-');
    let priority = Priority::new(parts.next()?.parse().ok()?).ok()?;
    Some(TaskId::new(queue.clone(), priority, parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// Formats a hash by which the server compares calls with the same key, so that it need not parse their arguments.
pub(crate) fn hash_text(hash: u64) -> String {
    format!("{hash:016x}")
}

/// Splits the head of a task into its name and its options, which may be empty. See `lua/ready.lua`.
pub(crate) fn split_head(head: &str) -> (&str, &str) {
    let Some(brace) = head.find('{') else { return (head, "") };
    let (name, options) = head.split_at(brace);
    (name.strip_suffix(' ').unwrap_or(name), options)
}

/// Returns the time in the id of a stream entry.
pub(crate) fn entry_time(id: &str) -> Option<Timestamp> {
    id.split('-').next()?.parse().ok().map(Timestamp::from_millis)
}

/// The options of a task. Fields with default values are left out. Times are in milliseconds. `lua/tasks.lua` describes
/// the fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Options {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<u32>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) reclaimed: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) suspect: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) checkpoint: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    ready: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    enqueued: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_attempts: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_crashes: Option<u32>,
    /// Only Lua writes it.
    #[serde(skip_serializing)]
    pub(crate) crashes: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<Priority>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retention: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letter: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    workflow: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_from: Option<i64>,
    /// The number of requeues, the earlier attempts, and the time of the latest requeue.
    #[serde(skip_serializing_if = "Option::is_none")]
    requeued: Option<(u32, u32, i64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    idempotency_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_retention: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unique_key: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    merges: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    unique_period: Option<u64>,
    /// Only for a task with a key.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_hash: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schedule: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<Step>,
    #[serde(skip_serializing_if = "Option::is_none")]
    step_kind: Option<StepKind>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    inherits_protection: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    step_deadline: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_claimed: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    was_step: Option<Step>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ordered: Option<OnDeadLetter>,
    #[serde(skip_serializing_if = "Option::is_none")]
    order: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    submitter: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    keeps_record: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_failure: Option<Box<Handler>>,
    #[serde(skip_serializing_if = "Metadata::is_empty")]
    pub(crate) meta: Metadata,
}

/// The task to enqueue after a permanent failure, see `lua/on_failure.lua`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Handler {
    name: String,
    argument: String,
    priority: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    options: Option<Options>,
}

impl Handler {
    fn of(handler: &FailureHandler) -> Box<Self> {
        Box::new(Self {
            name: handler.task.clone(),
            argument: handler.argument.clone(),
            priority: handler.priority.level(),
            options: unless_default(Options::of_policy(&handler.policy), Options::default()),
        })
    }

    fn read(self) -> FailureHandler {
        let priority = Priority::new(self.priority).unwrap_or_default();
        let policy = self.options.unwrap_or_default().policy();
        build!(FailureHandler { task: self.name, argument: self.argument, priority, policy })
    }
}

/// A workflow's step, stored as the array `[workflow's queue, workflow's id, step number]`. If the step has many tasks,
/// a fourth element is the position of this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
enum Step {
    Of(String, String, u32),
    PartOf(String, String, u32, u32),
}

impl Step {
    fn of(step: &WorkflowStep) -> Self {
        let queue = step.workflow.queue().to_string();
        let id = local_id(&step.workflow);
        match step.part {
            None => Self::Of(queue, id, step.number),
            Some(part) => Self::PartOf(queue, id, step.number, part),
        }
    }

    fn workflow(&self) -> Option<TaskId> {
        let (Self::Of(queue, id, _) | Self::PartOf(queue, id, ..)) = self;
        task_id(&QueueName::new(queue).ok()?, id)
    }
}

impl Options {
    fn of_policy(policy: &Policy) -> Self {
        let Fields::<Policy> {
            max_attempts,
            max_crashes,
            timeout,
            retention,
            keeps_record,
            ttl,
            dead_letter,
            workflow,
        } = policy.into_fields();
        Self {
            max_attempts: unless_default(max_attempts.unwrap_or(UNLIMITED), DEFAULT_MAX_ATTEMPTS),
            max_crashes: unless_default(max_crashes, DEFAULT_MAX_CRASHES),
            timeout: timeout.map(millis),
            retention: unless_default(millis(retention), DEFAULT_RETENTION),
            dead_letter: unless_default(dead_letter, true),
            ttl: ttl.map(millis),
            keeps_record,
            workflow,
            ..Self::default()
        }
    }

    fn with_keys(mut self, idempotency: Option<&Idempotency>, unique: Option<&Unique>) -> Self {
        if let Some(Idempotency { key, keep, .. }) = idempotency {
            self.idempotency_key = Some(key.clone());
            self.key_retention = Some(millis(*keep).max(1));
        }
        if let Some(Unique { key, mode, .. }) = unique {
            self.unique_key = Some(key.clone());
            self.merges = mode.merges_calls();
            if let UniqueMode::Period(period) = mode {
                self.unique_period = Some(millis(*period).max(1));
            }
        }
        self
    }

    /// Returns true if the store must release a key or continue an ordered group when the task finishes.
    fn has_key_or_order(&self) -> bool {
        self.idempotency_key.is_some() || self.unique_key.is_some() || self.ordered.is_some()
    }

    /// Returns true if a success with these options can take the fast path, see `lua/successes.lua`.
    fn has_plain_success(&self) -> bool {
        // The fast path takes a record with the default retention for a prunable one.
        let may_be_pruned_wrongly = self.keeps_record && self.retention.is_none();
        // Names every field, so that a new option needs a decision.
        !may_be_pruned_wrongly
            && matches!(
                self,
                Self {
                    max_attempts: _,
                    max_crashes: _,
                    crashes: _,
                    timeout: _,
                    retention: _,
                    dead_letter: _,
                    workflow: _,
                    idempotency_key: _,
                    key_retention: _,
                    unique_key: _,
                    unique_period: _,
                    merges: _,
                    priority: _,
                    payload_hash: _,
                    group: _,
                    ordered: _,
                    order: _,
                    position: _,
                    submitter: _,
                    keeps_record: _,
                    on_failure: _,
                    meta: _,
                    id: _,
                    attempt: _,
                    ready: _,
                    enqueued: _,
                    ttl: _,
                    ttl_from: _,
                    reclaimed: false,
                    suspect: false,
                    checkpoint: false,
                    requeued: None,
                    schedule: None,
                    step: None,
                    step_kind: None,
                    inherits_protection: false,
                    step_deadline: None,
                    first_claimed: _,
                    was_step: None,
                }
            )
    }

    /// See [`Delivery::protects_steps`](dtq_core::types::Delivery::protects_steps).
    pub(crate) fn protects_steps(&self) -> bool {
        self.inherits_protection || matches!(self.step_kind, Some(StepKind::Cleanup | StepKind::Pivot))
    }

    pub(crate) fn step_deadline(&self) -> Option<Timestamp> {
        self.step_deadline.map(Timestamp::from_millis)
    }

    fn of_task(task: &NewTask) -> Self {
        let options = Self::of_policy(&task.policy).with_keys(task.idempotency.as_ref(), task.unique.as_ref());
        Self {
            payload_hash: task.has_keys().then(|| hash_text(task.payload_hashes().own)),
            order: task.order_name().map(str::to_owned),
            submitter: task.submitter.clone(),
            group: task.group.clone(),
            schedule: task.schedule.clone(),
            step: task.awaited_step().map(Step::of),
            step_kind: task.awaited_step().and_then(|step| unless_default(step.kind, StepKind::Run)),
            inherits_protection: task.awaited_step().is_some_and(|step| step.inherits_protection),
            step_deadline: task.awaited_step().and_then(|step| step.deadline).map(instant),
            ordered: task.ordered,
            on_failure: task.on_failure.as_deref().map(Handler::of),
            meta: task.metadata.clone(),
            ..options
        }
    }

    /// Serializes the options. Returns an empty string if all have default values.
    fn write(&self) -> String {
        if *self == Self::default() { String::new() } else { json(self) }
    }

    /// Parses the options. Returns `None` if the text is invalid.
    pub(crate) fn read(text: &[u8]) -> Option<Self> {
        if text.is_empty() { Some(Self::default()) } else { serde_json::from_slice(text).ok() }
    }

    pub(crate) fn attempt(&self) -> u32 {
        self.attempt.unwrap_or(1)
    }

    pub(crate) fn priority(&self, id: &TaskId) -> Priority {
        self.priority.unwrap_or(id.priority())
    }

    /// Returns when the task with this id was enqueued.
    pub(crate) fn enqueued_at(&self, id: &TaskId) -> Timestamp {
        Timestamp::from_millis(self.enqueued.unwrap_or_else(|| i64::try_from(id.time()).unwrap_or(i64::MAX)))
    }

    /// Returns when the task at this stream entry became ready.
    pub(crate) fn ready_at(&self, entry: &str) -> Option<Timestamp> {
        self.ready.or_else(|| entry.split('-').nth(1)?.parse().ok()).map(Timestamp::from_millis)
    }

    pub(crate) fn policy(&self) -> Policy {
        let max_attempts = self.max_attempts.unwrap_or(DEFAULT_MAX_ATTEMPTS);
        build!(Policy {
            max_attempts: if max_attempts == UNLIMITED { None } else { Some(max_attempts) },
            max_crashes: self.max_crashes.unwrap_or(DEFAULT_MAX_CRASHES),
            workflow: self.workflow,
            timeout: self.timeout.map(Duration::from_millis),
            retention: Duration::from_millis(self.retention.unwrap_or(DEFAULT_RETENTION)),
            dead_letter: self.dead_letter.unwrap_or(true),
            keeps_record: self.keeps_record,
            ttl: self.ttl.map(Duration::from_millis),
        })
    }

    /// Returns when the time to live ends. A merged call starts it again, as a requeue did in format 1.
    pub(crate) fn expires_at(&self, enqueued_at: Timestamp) -> Option<Timestamp> {
        let began = self.ttl_from.or(self.requeued.map(|(_, _, at)| at)).map_or(enqueued_at, Timestamp::from_millis);
        self.ttl.map(|ttl| began.plus(Duration::from_millis(ttl)))
    }

    fn requeued(&self) -> Option<RequeueInfo> {
        let (times, attempts, at) = self.requeued?;
        Some(build!(RequeueInfo { times, attempts, at: Timestamp::from_millis(at) }))
    }
}

/// Returns the id of the task whose first entry this is.
///
/// That is the entry's name, unless the task was parked. Parked tasks of priority 5 are in stream 25, so the entry
/// `25-100-0` belongs to the task `5-100-0`. The entry `2-100-0` just has priority 2.
pub(crate) fn first_id(entry: &str) -> &str {
    match entry.strip_prefix('2') {
        Some(id) if !id.starts_with('-') => id,
        _ => entry,
    }
}

/// Returns the options of a new task.
pub(crate) fn options(task: &NewTask) -> String {
    Options::of_task(task).write()
}

/// Returns the options of a new task and how it is enqueued, see `lua/operations/enqueue.lua`.
pub(crate) fn enqueue_arguments(task: &NewTask) -> (String, Cow<'static, str>) {
    let options = Options::of_task(task);
    let how = enqueue_options(task);
    let is_simple = how.is_empty() && !options.has_key_or_order() && options.ttl.is_none();
    if !is_simple {
        return (options.write(), how.into());
    }
    let how = match &task.group {
        Some(group) => format!("simple {group}").into(),
        None => "simple".into(),
    };
    (options.write(), how)
}

/// The options of a task that has succeeded on the fast path.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SuccessOptions<'a> {
    /// The options as JSON, in the form that the record stores.
    text: Cow<'a, str>,
    /// In milliseconds.
    pub(crate) retention: u64,
    pub(crate) has_key_or_order: bool,
}

impl<'a> SuccessOptions<'a> {
    /// Parses the options of a delivery. Returns `None` if they need the general path.
    pub(crate) fn read(text: &'a str) -> Option<Self> {
        let options = Options::read(text.as_bytes())?;
        if !options.has_plain_success() {
            return None;
        }

        // A field that is lost in a round trip, such as one of a newer version, needs the general path. Usually the
        // texts are equal. If Lua has rewritten the options, their order and escapes may differ, so the fields are
        // counted.
        let rewritten = options.write();
        if rewritten != text && count_fields(&rewritten) != count_fields(text) {
            return None;
        }

        let retention = options.retention.unwrap_or(DEFAULT_RETENTION);
        let has_key_or_order = options.has_key_or_order();
        // `id` and `ready` describe the stream entry, so the record leaves them out.
        let text = if options.id.is_none() && options.ready.is_none() {
            Cow::Borrowed(text)
        } else {
            Cow::Owned(Options { id: None, ready: None, ..options }.write())
        };
        Some(Self { text, retention, has_key_or_order })
    }
}

fn count_fields(object: &str) -> Option<usize> {
    let fields: HashMap<&str, IgnoredAny> = serde_json::from_str(object).ok()?;
    Some(fields.len())
}

/// The JSON object in the record of a task that succeeded, without `ended` and `failures`.
#[derive(Serialize)]
struct StoredSuccess<'a> {
    name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    options: Option<&'a RawValue>,
    started: i64,
    worker: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<usize>,
}

/// Encodes the record of a task that has succeeded, and overwrites `buffer` with it. The returned bytes lack the
/// opening brace, so that the server can put the `ended` field in front.
pub(crate) fn success_record<'a>(
    buffer: &'a mut Vec<u8>,
    delivery: &Delivery,
    token: &Token<'_>,
    options: &SuccessOptions<'_>,
    result: Option<&[u8]>,
) -> &'a [u8] {
    let fields = StoredSuccess {
        name: &delivery.task,
        options: if options.text.is_empty() { None } else { serde_json::from_str(&options.text).ok() },
        started: token.started.as_millis(),
        worker: token.worker,
        from: if token.is_first_entry() { None } else { Some(token.entry) },
        result: result.map(<[u8]>::len),
    };
    buffer.clear();
    // Cannot fail, like `json`.
    let _ = serde_json::to_writer(&mut *buffer, &fields);
    buffer.push(b'\n');
    if options.retention > 0 {
        buffer.extend_from_slice(&delivery.payload);
    }
    buffer.extend_from_slice(result.unwrap_or_default());
    &buffer[1..]
}

/// The delay and the step options of a new task, see `lua/operations/enqueue.lua`.
#[derive(Default, PartialEq, Serialize)]
struct EnqueueOptions {
    #[serde(skip_serializing_if = "Option::is_none")]
    delay: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    age: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_wait: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<(String, String)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_after_requeue: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    declared_at: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    detached: Option<Step>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    transfer: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    other_hashes: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    replaces_failed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<String>,
}

/// Serializes the delay and the step options of a new task. Returns an empty string if there are none.
pub(crate) fn enqueue_options(task: &NewTask) -> String {
    let how = options_of(task);
    if how == EnqueueOptions::default() { String::new() } else { json(&how) }
}

/// Like [`enqueue_options`], for a task that a workflow in the queue `caller` enqueues on a cluster.
pub(crate) fn enqueue_options_on_cluster(task: &NewTask, caller: &QueueName) -> String {
    let how = options_of(task);
    // If a deployment changed the queue of a failed step, one call cannot use both queues. The step is a new task then.
    let previous = how.previous.filter(|(queue, _)| queue == task.queue.as_str());
    json(&EnqueueOptions { previous, transfer: task.queue != *caller, ..how })
}

fn options_of(task: &NewTask) -> EnqueueOptions {
    let delay = task.effective_delay().duration().map(millis);
    let at = task.effective_delay().instant().map(instant);
    let max_wait = task.unique.as_ref().and_then(|unique| match unique.mode {
        UniqueMode::Debounce { max_wait, .. } => Some(millis(max_wait)),
        _ => None,
    });
    let step = task.step.as_ref();
    let previous = step.and_then(|step| step.previous.as_ref()).map(|id| (id.queue().to_string(), local_id(id)));
    let first_after_requeue = step.and_then(|step| unless_default(step.first_after_requeue, 0));
    let detached = step.filter(|step| step.kind == StepKind::Detached && task.idempotency.is_some()).map(Step::of);
    let age = if task.policy.ttl.is_some() && !task.age().is_zero() { Some(millis(task.age())) } else { None };
    EnqueueOptions {
        delay,
        at,
        age,
        max_wait,
        previous,
        first_after_requeue,
        declared_at: step.and_then(|step| step.declared_at).map(Timestamp::as_millis),
        detached,
        transfer: false,
        other_hashes: task.hashes.iter().flat_map(|hashes| &hashes.others).copied().map(hash_text).collect(),
        replaces_failed: task.replaces_failed,
        refusal: task.refusal.clone(),
    }
}

/// Parses a failure, see `tasks.add_failure` in `lua/tasks.lua`. If it is damaged, all of it is the message.
fn failed_attempt(text: &str) -> Attempt {
    parse_failed_attempt(text).unwrap_or_else(|| {
        build!(Attempt {
            number: 0,
            started_at: Timestamp::from_millis(0),
            ended_at: Timestamp::from_millis(0),
            worker: None,
            failure: Failure::new(ErrorKind::Undecodable, text),
            superseded_by: None,
        })
    })
}

/// Parses `<attempt> <started> <ended> <kind>[=<successor>] <length of worker> <worker><message>`.
fn parse_failed_attempt(text: &str) -> Option<Attempt> {
    let mut words = text.splitn(6, ' ');
    let number = words.next()?.parse().ok()?;
    let started_at = Timestamp::from_millis(words.next()?.parse().ok()?);
    let ended_at = Timestamp::from_millis(words.next()?.parse().ok()?);
    let mut kind_and_successor = words.next()?.splitn(2, '=');
    let kind = ErrorKind::from_name(kind_and_successor.next()?);
    let superseded_by = kind_and_successor.next().and_then(|id| id.parse().ok());
    let worker_len = words.next()?.parse().ok()?;
    let (worker, message) = words.next()?.split_at_checked(worker_len)?;
    Some(build!(Attempt {
        number,
        started_at,
        ended_at,
        worker: if worker.is_empty() { None } else { Some(WorkerId::named(worker)) },
        failure: Failure::new(kind, message),
        superseded_by,
    }))
}

/// A task as `tasks.describe` in `lua/tasks.lua` returns it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Description {
    status: String,
    name: String,
    options: Options,
    /// When the task got its status.
    since: Option<i64>,
    due: Option<i64>,
    started: Option<i64>,
    worker: Option<String>,
    ended: Option<i64>,
    cancel: Option<String>,
    discarded: Option<i64>,
    suspended: Option<String>,
    failures: Vec<String>,
    is_started_workflow: bool,
    wants_dead_letter: bool,
    has_waiters: bool,
    submitter: Option<String>,
    is_joined: bool,
}

impl Description {
    fn read(text: &[u8]) -> Option<Self> {
        serde_json::from_slice(String::from_utf8_lossy(text).as_bytes()).ok()
    }

    fn record(self, id: &TaskId) -> Option<Record> {
        let status = status(&self.status)?;
        let options = self.options;
        let instant = |millis: Option<i64>| millis.map(Timestamp::from_millis);
        let mut policy = options.policy();
        if self.is_started_workflow {
            // The caller of a declared task did not know that it is a workflow.
            policy = policy.for_workflow();
        }
        policy.dead_letter |= self.wants_dead_letter;
        let earlier_tasks = match status {
            Status::Waiting if options.ordered.is_some() => Some(Record::WAITS_FOR_GROUP),
            Status::Waiting if options.merges && !self.is_started_workflow => Some(Record::WAITS_FOR_KEY),
            _ => None,
        };
        let waits_for = self.suspended.or_else(|| earlier_tasks.map(str::to_owned));
        let due = instant(self.due);
        let waits_without_deadline = waits_for.is_some() && due.is_some_and(|due| due >= Timestamp::NEVER);
        Some(build!(Record {
            id: id.clone(),
            task: self.name,
            status,
            attempt: options.attempt(),
            crashes: options.crashes,
            priority: options.priority(id),
            policy,
            payload: Bytes::new(),
            result: None,
            enqueued_at: options.enqueued_at(id),
            due_at: if status.has_due_time() && !waits_without_deadline { due } else { None },
            waits_for,
            parent: options.step.as_ref().or(options.was_step.as_ref()).and_then(Step::workflow),
            is_ordered: options.ordered.is_some(),
            order: options.order.clone(),
            submitter: self.submitter,
            blocked_by: None,
            is_shared: self.has_waiters,
            step_kind: options.step_kind,
            step_deadline: options.step_deadline().map(|at| StepDeadline {
                at,
                has_other_callers: self.has_waiters || self.is_joined || options.step.is_none(),
                first_claimed_at: options.first_claimed.map(Timestamp::from_millis),
            }),
            started_at: if self.worker.is_some() { instant(self.started) } else { None },
            worker: self.worker.map(WorkerId::named),
            finished_at: instant(self.ended),
            attempts: self.failures.iter().map(|text| failed_attempt(text)).collect(),
            cancel_requested: !status.is_terminal() && self.cancel.is_some(),
            requeued: options.requeued(),
            idempotency_key: options.idempotency_key,
            unique_key: options.unique_key,
            group: options.group,
            on_failure: options.on_failure.map(|handler| handler.read()),
            metadata: options.meta,
            progress: None,
            log: Vec::new(),
            checkpoint: None,
            discarded_at: instant(self.discarded),
        }))
    }
}

/// Parses the name of a status.
pub(crate) fn status(name: &str) -> Option<Status> {
    Status::ALL.into_iter().find(|status| status.as_str() == name)
}

/// Parses the description of a task. The record lacks the payload, the result and the reported data.
pub(crate) fn record(id: &TaskId, description: &[u8]) -> Option<Record> {
    Description::read(description)?.record(id)
}

/// Parses a summary, see `tasks.summary` in `lua/tasks.lua`.
pub(crate) fn summary(id: &TaskId, text: &[u8]) -> Option<TaskSummary> {
    let mut lines = text.splitn(2, |byte| *byte == b'\n');
    let description = Description::read(lines.next()?)?;
    let status_since = description.since.map(Timestamp::from_millis);
    let payload_preview = TaskSummary::start_of(lines.next()?);
    let record = description.record(id)?;
    Some(build!(TaskSummary {
        status_since,
        is_step: record.parent.is_some(),
        payload_preview,
        ..TaskSummary::from(&record)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_survive_and_usual_ones_take_no_space() {
        let policy = build!(Policy {
            max_attempts: Some(7),
            timeout: Some(Duration::from_millis(1500)),
            retention: Duration::ZERO,
            dead_letter: false,
            ttl: Some(Duration::from_secs(9)),
            ..Policy::DEFAULT
        });
        let text = Options::of_policy(&policy).write();
        assert_eq!(text, r#"{"max_attempts":7,"timeout":1500,"retention":0,"dead_letter":false,"ttl":9000}"#);
        assert_eq!(Options::read(text.as_bytes()).unwrap().policy(), policy);
        assert_eq!(Options::of_policy(&Policy::DEFAULT).write(), "");
        assert_eq!(Options::read(b"").unwrap().policy(), Policy::DEFAULT);
        assert!(Options::read(br#"{"of_a_newer_version":1}"#).is_some());
        assert!(Options::read(b"{").is_none());
    }

    #[test]
    fn a_success_takes_the_fast_path_only_if_no_option_is_lost() {
        let fast = |text: &'static str, retention, has_key_or_order| {
            Some(SuccessOptions { text: text.into(), retention, has_key_or_order })
        };
        assert_eq!(SuccessOptions::read(""), fast("", DEFAULT_RETENTION, false));
        assert_eq!(SuccessOptions::read(r#"{"retention":0,"id":"5-100-0"}"#), fast(r#"{"retention":0}"#, 0, false));
        let keyed = r#"{"merges":true,"unique_key":"a\/b"}"#;
        assert_eq!(SuccessOptions::read(keyed), fast(keyed, DEFAULT_RETENTION, true));
        for text in [r#"{"newer":1}"#, r#"{"requeued":[1,1,1]}"#, "?"] {
            assert_eq!(SuccessOptions::read(text), None, "{text}");
        }
    }

    #[test]
    fn an_id_survives() {
        let id: TaskId = "high:5-1796025140123-7".parse().unwrap();
        assert_eq!(local_id(&id), "5-1796025140123-7");
        assert_eq!(task_id(id.queue(), &local_id(&id)), Some(id));
        assert_eq!(task_id(&QueueName::default(), "5-7"), None);
    }
}
