//! Reads the tasks that inspect.sql returns.

use async_trait::async_trait;
use bytes::Bytes;
use dtq_core::build;
use dtq_core::store::{
    BATCH, ListOrder, ListedTasks, LogChunk, Result, SearchRange, SearchStore, StoreError, StoredProgress, TaskQuery,
    TaskSearch,
};
use dtq_core::types::{
    Attempt, ErrorKind, Failure, FailureHandler, Metadata, Policy, Priority, QueueName, Record, RequeueInfo, Status,
    StepDeadline, StepKind, TaskId, TaskSummary, Timestamp, WorkerId,
};
use serde::Deserialize;
use serde_json::Value;

use crate::PostgresStore;
use crate::call::{Attachments, Call};
use crate::json::{Time, bigint, merge, object};

/// The result of `task_json`.
#[derive(Deserialize)]
struct Task {
    id: TaskId,
    name: String,
    status: Status,
    attempt: u32,
    crashes: u32,
    priority: Priority,
    #[serde(flatten)]
    policy: Policy,
    group: Option<String>,
    idempotency_key: Option<String>,
    unique_key: Option<String>,
    ordering: Option<String>,
    order: Option<String>,
    submitter: Option<String>,
    metadata: Option<Metadata>,
    on_failure: Option<FailureHandler>,
    worker: Option<String>,
    waiting_since: Time,
    timer_at: Option<Time>,
    started_at: Option<Time>,
    finished_at: Option<Time>,
    discarded_at: Option<Time>,
    requeued_at: Option<Time>,
    requeues: u32,
    earlier_attempts: Option<u32>,
    cancel_requested: bool,
    is_step: bool,
    is_shared: bool,
    workflow_started: bool,
    waits_for: Option<String>,
    failures: Vec<FailedAttempt>,
}

#[derive(Deserialize)]
struct FailedAttempt {
    number: u32,
    kind: String,
    message: String,
    started_at: Time,
    ended_at: Time,
    worker: Option<String>,
    superseded_by: Option<String>,
}

#[derive(Deserialize)]
struct TaskWithReports {
    task: Task,
    progress: Option<StoredProgress>,
    log: Vec<LogChunk>,
    parent: Option<Parent>,
    deadline: Option<Time>,
    first_claimed_at: Option<Time>,
    blocked_by: Option<TaskId>,
}

#[derive(Deserialize)]
struct Parent {
    workflow: String,
    kind: StepKind,
    is_only_for_steps: bool,
}

#[derive(Deserialize)]
struct Page {
    now: Time,
    tasks: Vec<ListedTask>,
}

#[derive(Deserialize)]
struct ListedTask {
    task: Task,
    position: String,
}

pub(super) fn enqueued_at(id: &TaskId) -> Timestamp {
    Timestamp::from_millis(bigint(id.time()))
}

impl PostgresStore {
    pub(super) async fn read_record(&self, id: &TaskId) -> Result<Option<Record>> {
        Ok(read_records(self.call("get", id.to_string()).in_queue(id.queue())).await?.pop())
    }
}

#[async_trait]
impl SearchStore for PostgresStore {
    async fn queues(&self) -> Result<Vec<QueueName>> {
        let names: Vec<String> = self.call("queues", ()).send().await?;
        names.iter().map(|name| QueueName::new(name).map_err(|error| self.corrupt("queues", error))).collect()
    }

    async fn list(&self, query: TaskQuery) -> Result<ListedTasks> {
        let mut tasks = Vec::new();
        let mut examined = 0;
        let mut after = query.after.clone();
        // One more task shows whether there is a next page.
        let mut size = query.limit.min(query.max_scan).min(BATCH) + 1;
        loop {
            let request = object! {
                "status": query.status,
                "newest_first": query.order == ListOrder::NewestFirst,
                "group": query.group,
                "name": query.name,
                "only_unfinished_sagas": query.only_unfinished_sagas,
                "after": after,
                "limit": size,
                "is_exhaustive": query.is_exhaustive,
                "preview": TaskSummary::PAYLOAD_PREVIEW,
            };
            let (page, mut previews) =
                self.call("list", request).in_queue(&query.queue).send_for_attachments::<Option<Page>>().await?;
            let page = page.ok_or_else(|| StoreError::InvalidCursor(after.clone().unwrap_or_default()))?;
            let now = Timestamp::from(page.now);
            let is_last = page.tasks.len() < size;
            for ListedTask { task, position } in page.tasks {
                if examined >= query.max_scan || tasks.len() >= query.limit {
                    return Ok(ListedTasks { tasks, next: after, now });
                }
                let summary = task.into_summary(&previews.take().unwrap_or_default());
                if (query.predicate)(&summary, now) {
                    tasks.push(summary);
                }
                examined += 1;
                after = Some(position);
            }
            if is_last {
                return Ok(ListedTasks { tasks, next: None, now });
            }
            size = BATCH;
        }
    }

    async fn search(&self, queue: &QueueName, search: &TaskSearch, range: SearchRange) -> Result<Vec<Record>> {
        let range = object! {
            "newest_first": range.order == ListOrder::NewestFirst, "after": range.after, "limit": bigint(range.limit),
        };
        read_records(self.call("search", merge(search_json(search), range)).in_queue(queue)).await
    }

    async fn count(&self, queue: &QueueName, search: &TaskSearch) -> Result<u64> {
        self.call("count", search_json(search)).in_queue(queue).send().await
    }
}

fn search_json(TaskSearch { names, group, key, statuses }: &TaskSearch) -> Value {
    object! { "names": names, "group": group, "key": key, "statuses": statuses, "is_exhaustive": true }
}

async fn read_records(call: Call) -> Result<Vec<Record>> {
    let (found, mut attachments) = call.send_for_attachments::<Vec<TaskWithReports>>().await?;
    Ok(found.into_iter().map(|task| task.into_record(&mut attachments)).collect())
}

impl From<FailedAttempt> for Attempt {
    fn from(attempt: FailedAttempt) -> Self {
        build!(Self {
            number: attempt.number,
            started_at: attempt.started_at.into(),
            ended_at: attempt.ended_at.into(),
            worker: attempt.worker.map(WorkerId::named),
            failure: Failure::new(ErrorKind::from_name(&attempt.kind), attempt.message),
            superseded_by: attempt.superseded_by.and_then(|id| id.parse().ok()),
        })
    }
}

impl Task {
    fn due_at(&self) -> Option<Timestamp> {
        if self.status.has_due_time() { self.timer_at.map(Timestamp::from) } else { None }
    }

    fn waits_for(&self) -> Option<String> {
        if self.workflow_started {
            return self.waits_for.clone();
        }
        if self.status != Status::Waiting {
            return None;
        }
        let earlier = if self.ordering.as_ref()? == "merge" { Record::WAITS_FOR_KEY } else { Record::WAITS_FOR_GROUP };
        Some(earlier.to_owned())
    }

    fn requeue_info(&self) -> Option<RequeueInfo> {
        let at = self.requeued_at?;
        let attempts = self.earlier_attempts?;
        Some(build!(RequeueInfo { times: self.requeues, attempts, at: at.into() }))
    }

    fn into_summary(self, preview: &[u8]) -> TaskSummary {
        let since = self.finished_at.unwrap_or(self.waiting_since);
        let status_since = if self.status == Status::Running { None } else { Some(since.into()) };
        let is_step = self.is_step;
        let payload_preview = TaskSummary::start_of(preview);
        build!(TaskSummary { status_since, is_step, payload_preview, ..TaskSummary::from(&self.into_record()) })
    }

    /// Returns the record without the parts that [`TaskWithReports`] adds.
    fn into_record(self) -> Record {
        let has_attempt = matches!(self.status, Status::Running | Status::Succeeded);
        build!(Record {
            enqueued_at: enqueued_at(&self.id),
            due_at: self.due_at(),
            waits_for: self.waits_for(),
            requeued: self.requeue_info(),
            id: self.id,
            task: self.name,
            status: self.status,
            attempt: self.attempt,
            crashes: self.crashes,
            priority: self.priority,
            policy: self.policy,
            metadata: self.metadata.unwrap_or_default(),
            is_ordered: self.ordering.is_some_and(|ordering| ordering != "merge"),
            order: self.order,
            submitter: self.submitter,
            is_shared: self.is_shared,
            on_failure: self.on_failure,
            started_at: if has_attempt { self.started_at.map(Timestamp::from) } else { None },
            worker: if has_attempt { self.worker.map(WorkerId::named) } else { None },
            finished_at: self.finished_at.map(Timestamp::from),
            discarded_at: self.discarded_at.map(Timestamp::from),
            attempts: self.failures.into_iter().map(Attempt::from).collect(),
            cancel_requested: self.cancel_requested,
            idempotency_key: self.idempotency_key,
            unique_key: self.unique_key,
            group: self.group,
            payload: Bytes::new(),
            result: None,
            parent: None,
            blocked_by: None,
            step_kind: None,
            step_deadline: None,
            progress: None,
            log: Vec::new(),
            checkpoint: None,
        })
    }
}

impl TaskWithReports {
    fn into_record(self, attachments: &mut Attachments) -> Record {
        let Self { task, progress, log, parent, deadline, first_claimed_at, blocked_by } = self;
        let first_claimed_at = first_claimed_at.map(Timestamp::from);
        let has_other_callers = task.is_shared || parent.as_ref().is_some_and(|parent| !parent.is_only_for_steps);
        let [payload, result, checkpoint] = std::array::from_fn(|_| attachments.take());
        build!(Record {
            payload: payload.unwrap_or_default(),
            result,
            parent: parent.as_ref().and_then(|parent| parent.workflow.parse().ok()),
            blocked_by,
            step_kind: parent.map(|parent| parent.kind).filter(|kind| *kind != StepKind::Run),
            step_deadline: deadline.map(|at| StepDeadline { at: at.into(), has_other_callers, first_claimed_at }),
            progress: progress.map(StoredProgress::into_progress),
            log: LogChunk::latest_lines(log),
            checkpoint,
            ..task.into_record()
        })
    }
}
