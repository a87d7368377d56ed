//! Administrative actions on many tasks.

use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::de::IgnoredAny;

use crate::admin::key_arguments;
use crate::client::validation::{TOO_DEEP, is_too_deep};
use crate::client::{Client, Queue};
use crate::store::{ActionOutcome, ActionRequest, RequeueFrom, StoreError, Target, TaskAction};
use crate::types::{TaskId, Timestamp};

/// A part of an action on many tasks, such as the part of one HTTP request.
#[derive(Debug, Clone)]
pub(crate) struct BulkPart {
    /// The action affects what its filter matched at this instant of the store's clock. All parts have the same value.
    pub as_of: Timestamp,
    /// The position that the previous part returned.
    pub next: Option<String>,
    /// After this time, the part ends with its current page. It acts on at least one page.
    pub time: Duration,
}

impl BulkPart {
    /// Returns the only part of an action without a time limit.
    pub(super) const fn whole(as_of: Timestamp) -> Self {
        Self { as_of, next: None, time: Duration::MAX }
    }
}

/// The time since a bulk action began. The action leaves out the tasks that matched its filter only then.
#[derive(Debug, Clone, Copy)]
pub(super) struct Since {
    as_of: Timestamp,
    end: Timestamp,
}

impl Since {
    /// How much later than its `now` the times in a page can be. A page may take several reads.
    const MARGIN: Duration = Duration::from_secs(10);

    /// Returns the time from `as_of` to a page that was read at `now`.
    pub(super) fn new(as_of: Timestamp, now: Timestamp) -> Self {
        Self { as_of, end: now.plus(Self::MARGIN) }
    }

    /// Returns true if something happened after the action began. A time in the future was recorded earlier, before the
    /// store's clock was set back.
    pub(super) fn contains(self, time: Timestamp) -> bool {
        self.as_of < time && time <= self.end
    }
}

/// The result of an administrative action on many tasks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BulkReport {
    /// Tasks that were cancelled, requeued, discarded or purged.
    pub done: u64,
    /// Running tasks whose cancellation was requested.
    pub requested: u64,
    /// Tasks that were skipped, because their status changed before the action reached them.
    pub left_alone: u64,
    /// Dead letters that were not requeued, each with the task that holds its unique key.
    pub refused: Vec<(TaskId, TaskId)>,
}

impl BulkReport {
    fn count(&mut self, ids: Vec<TaskId>, outcomes: Vec<ActionOutcome>) {
        for (id, one) in ids.into_iter().zip(outcomes) {
            match one {
                ActionOutcome::Done => self.done += 1,
                ActionOutcome::Requested => self.requested += 1,
                ActionOutcome::KeyHeld(holder) => self.refused.push((id, holder)),
                _ => self.left_alone += 1,
            }
        }
    }
}

/// An error of an administrative action. What was done before the error stays done and is in the audit log.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum RequeueError {
    /// The new arguments are not JSON.
    #[error("the new arguments are not JSON: {0}")]
    NotJson(String),
    /// The new arguments are too large.
    #[error("the new arguments take {size} bytes, the limit is {limit} (ClientLimits::max_payload)")]
    TooLarge {
        /// Bytes.
        size: usize,
        /// Bytes.
        limit: usize,
    },
    /// The new arguments cannot be decoded.
    #[error("the new arguments cannot be used: {TOO_DEEP}")]
    TooDeep,
    /// The new arguments would give the task another idempotency key, unique key or group.
    #[error(
        "task {id} was not requeued: its {part} is built from the argument `{argument}`, so that argument cannot change; \
         enqueue a new task with these arguments instead"
    )]
    ChangesKey {
        /// The task.
        id: TaskId,
        /// What would change: `idempotency key`, `unique key` or `group`.
        part: &'static str,
        /// The name of the argument that differs.
        argument: String,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A request to requeue finished tasks: see [`Client::requeue`].
#[derive(Debug, Clone)]
#[must_use = "nothing is requeued before `send`"]
pub struct Requeue {
    client: Client,
    ids: Vec<TaskId>,
    from: RequeueFrom,
    payload: Option<Bytes>,
}

impl Requeue {
    /// Replaces the arguments with a JSON object by argument name, which is stored byte for byte. Only the worker
    /// checks whether the arguments fit the task function. The command `retry ID --arguments` of a program
    /// that has the task function checks them first.
    ///
    /// The task keeps its keys and its group, so the arguments in their templates must stay the same:
    /// [`RequeueError::ChangesKey`].
    pub fn arguments(mut self, json: impl Into<Bytes>) -> Self {
        self.payload = Some(json.into());
        self
    }

    /// Also requeues tasks that succeeded. They run again, and their result is deleted.
    pub fn even_succeeded(mut self) -> Self {
        self.from = RequeueFrom::Finished;
        self
    }

    /// Requeues the tasks, and returns the outcome of each in the order of the ids.
    ///
    /// # Errors
    /// Returns an error when the new arguments are invalid (then nothing is requeued), or when the store fails.
    pub async fn send(self, reason: impl Into<String>) -> Result<Vec<ActionOutcome>, RequeueError> {
        if let Some(payload) = &self.payload {
            self.client.check_arguments(payload)?;
            for id in &self.ids {
                if let Some(task) = self.client.get(id).await? {
                    key_arguments::check_unchanged(&self.client, &task, payload).await?;
                }
            }
        }
        let action = TaskAction::Requeue { from: self.from, payload: self.payload };
        Ok(self.client.act_on_ids(&self.ids, &action, &reason.into()).await?)
    }
}

impl Client {
    /// Requeues finished tasks that did not succeed: dead letters, discarded ones included, and failed, cancelled and
    /// expired tasks whose record is still kept.
    ///
    /// Each task goes to the end of its priority and starts again with attempt 1, all its attempts and its full time to
    /// live. It keeps its id, its priority and its history. The depth limit of the queue does not apply. A task whose
    /// unique key another task holds is not requeued: [`ActionOutcome::KeyHeld`] names the other task.
    ///
    /// ```
    /// # async fn example(client: &dtq::Client, id: dtq::types::TaskId) -> Result<(), Box<dyn std::error::Error>> {
    /// let outcomes = client.requeue([id]).arguments(r#"{"order": 17, "cents": 500}"#).send("amount corrected").await?;
    /// println!("{}", outcomes[0]);
    /// # Ok(()) }
    /// ```
    pub fn requeue(&self, ids: impl IntoIterator<Item = TaskId>) -> Requeue {
        let ids = ids.into_iter().collect();
        Requeue { client: self.clone(), ids, from: RequeueFrom::Unsuccessful, payload: None }
    }

    /// Removes a dead letter from the list of dead letters. The record is kept until the retention of the dead letter
    /// ends, with [`discarded_at`](crate::types::Record::discarded_at). [`Client::requeue`] still works.
    pub async fn discard(&self, id: &TaskId, reason: impl Into<String>) -> Result<ActionOutcome, StoreError> {
        self.act_on(id, TaskAction::Discard, reason).await
    }

    /// Deletes a dead letter and its record.
    pub async fn purge_dead_letter(&self, id: &TaskId, reason: impl Into<String>) -> Result<ActionOutcome, StoreError> {
        self.act_on(id, TaskAction::Purge, reason).await
    }

    async fn act_on(
        &self,
        id: &TaskId,
        action: TaskAction,
        reason: impl Into<String>,
    ) -> Result<ActionOutcome, StoreError> {
        let outcomes = self.act_on_ids(std::slice::from_ref(id), &action, &reason.into()).await?;
        Ok(outcomes.into_iter().next().unwrap_or(ActionOutcome::NotFound))
    }

    /// Applies an action to tasks, queue by queue. Returns the outcomes in the order of the ids.
    pub(crate) async fn act_on_ids(
        &self,
        ids: &[TaskId],
        action: &TaskAction,
        reason: &str,
    ) -> Result<Vec<ActionOutcome>, StoreError> {
        let mut outcomes = vec![ActionOutcome::NotFound; ids.len()];
        let mut places: Vec<usize> = (0..ids.len()).collect();
        places.sort_by_key(|&place| ids[place].queue());
        for places in places.chunk_by(|&a, &b| ids[a].queue() == ids[b].queue()) {
            let first = &ids[places[0]];
            let request = ActionRequest {
                queue: first.queue().clone(),
                targets: places.iter().map(|&place| ids[place].clone().into()).collect(),
                action: action.clone(),
                description: if places.len() == 1 {
                    first.to_string()
                } else {
                    format!("{} tasks by id", places.len())
                },
                by: self.by(reason),
            };
            for (&place, outcome) in places.iter().zip(self.store().act(request).await?) {
                outcomes[place] = outcome;
            }
        }
        Ok(outcomes)
    }

    /// Checks arguments that were given as JSON text.
    fn check_arguments(&self, payload: &Bytes) -> Result<(), RequeueError> {
        let limit = self.limits().max_payload;
        if payload.len() > limit {
            return Err(RequeueError::TooLarge { size: payload.len(), limit });
        }
        if is_too_deep(payload) {
            return Err(RequeueError::TooDeep);
        }
        match serde_json::from_slice::<IgnoredAny>(payload) {
            Ok(_) => Ok(()),
            Err(error) => Err(RequeueError::NotJson(error.to_string())),
        }
    }
}

impl Queue {
    /// Applies an action page by page. `page` returns the targets after a position, and the position of the next page.
    /// Returns the position of the next part, or `None` at the end of the list.
    pub(super) async fn act_on_pages<F: Future<Output = Result<(Vec<Target>, Option<String>), StoreError>>>(
        &self,
        action: &TaskAction,
        (description, reason): (&str, &str),
        part: BulkPart,
        page: impl Fn(Option<String>) -> F,
    ) -> Result<(BulkReport, Option<String>), StoreError> {
        let (began, mut report, mut after) = (Instant::now(), BulkReport::default(), part.next);
        loop {
            let (targets, next) = page(after).await?;
            let ids = targets.iter().map(|target| target.id.clone()).collect();
            let (queue, action, by) = (self.name()?.clone(), action.clone(), self.client.by(reason));
            let request = ActionRequest { queue, targets, action, description: description.to_owned(), by };
            report.count(ids, self.client.store().act(request).await?);
            if next.is_none() || began.elapsed() >= part.time {
                return Ok((report, next));
            }
            after = next;
        }
    }
}
