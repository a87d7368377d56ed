//! Follows a task live.
//!
//! A watcher reads the task's record after each of its events (`completion.rs`), and its reports for as long as it runs
//! (`report_reader.rs`). It reads only when it is polled, so a slow consumer needs no buffer.

use std::collections::{HashSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::sorted_distinct;
use dtq_core::store::{FailureStage, HistoryCursor, HistoryEntry, ReportQuery, Reported, StepEnd, Store, StoreError};
use dtq_core::types::{LogLine, Progress, Record, Status, StepRef, TaskId};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use tokio::time::Instant;

use super::completion::{MAX_CHECK_INTERVAL, PAUSE, Waiter};
use super::report_reader::Backlog;
use super::{Client, ResultError};

/// How often to look for the queued steps of a running workflow. While inline steps run, no event reveals them.
const STEP_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// News about a task, from [`Handle::watch`](crate::Handle::watch). `T` is the task's result type.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Update<T> {
    /// The task is unfinished, and has a new status or attempt. A status that lasts only a moment may be left out.
    #[non_exhaustive]
    Status {
        /// The status.
        status: Status,
        /// The number of the attempt, from 1.
        attempt: u32,
    },
    /// The latest progress.
    Progress(Progress),
    /// The next line of the log. That of a workflow includes the lines of its inline steps.
    Log(LogLine),
    /// The workflow has enqueued a step, which has a log of its own to watch. Each stream announces all steps of the
    /// current round whose records are kept, even if it continues after a position.
    Step(StepRef),
    /// Lines may be missing at this point, because the log has outgrown its size limit or the task's retention has
    /// ended. One of them may have been a first line. If you need all of a large output, store it elsewhere.
    Skipped,
    /// The task's result, or why it has none. This is always the last update.
    Finished(Result<T, ResultError>),
}

/// A stream of a task's updates, from [`Handle::watch`](crate::Handle::watch). Dropping it has no effect on the task.
#[must_use = "a stream does nothing unless it is polled"]
pub struct Watch<T>(BoxStream<'static, Update<T>>);

impl<T> Watch<T> {
    /// Waits for the next update. Returns `None` after [`Update::Finished`].
    ///
    /// # Panics
    /// Panics if it is polled outside a Tokio runtime with timers enabled.
    ///
    /// # Cancel safety
    /// This method is cancel safe: no update is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Update<T>> {
        self.0.next().await
    }
}

impl<T> Stream for Watch<T> {
    type Item = Update<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Update<T>>> {
        self.0.poll_next_unpin(cx)
    }
}

dtq_core::impl_debug!(Watch<T> { .. });

impl Watch<Arc<Record>> {
    /// Replaces the final record with a result.
    pub(super) fn finish_with<T: 'static>(
        self,
        result_of: impl Fn(Arc<Record>) -> Result<T, ResultError> + Send + 'static,
    ) -> Watch<T> {
        let convert = move |update: Update<Arc<Record>>| match update {
            Update::Status { status, attempt } => Update::Status { status, attempt },
            Update::Progress(progress) => Update::Progress(progress),
            Update::Log(line) => Update::Log(line),
            Update::Step(step) => Update::Step(step),
            Update::Skipped => Update::Skipped,
            Update::Finished(outcome) => Update::Finished(outcome.and_then(&result_of)),
        };
        Watch(self.0.map(convert).boxed())
    }
}

impl Client {
    /// Follows a task from a position in its log. The outcome is the record of the finished task, whatever its status.
    #[doc(hidden)]
    pub fn watch_record(&self, id: TaskId, after: u64) -> Watch<Arc<Record>> {
        let client = self.clone();
        // Subscribing needs a runtime, so it waits for the first poll.
        let updates = async move { stream::unfold(Watcher::new(client, id, after), Watcher::next) };
        Watch(stream::once(updates).flatten().fuse().boxed())
    }
}

struct Watcher {
    client: Client,
    id: TaskId,
    waiter: Waiter,
    /// The position after the last line in `updates`.
    position: u64,
    progress: Option<Progress>,
    /// The record that was read last.
    record: Option<Arc<Record>>,
    /// When to read the record even without an event, which may have been lost. `None` if it must be read now.
    check_at: Option<Instant>,
    /// The updates that the consumer has not taken yet.
    updates: VecDeque<Update<Arc<Record>>>,
    has_ended: bool,
    steps: Steps,
}

/// How far the queued steps of a workflow are announced.
#[derive(Default)]
struct Steps {
    /// The steps that have ended before this position are announced.
    ended: HistoryCursor,
    unfinished: HashSet<(u32, TaskId)>,
}

impl Steps {
    /// Returns the steps that are new since the previous call.
    async fn read(&mut self, store: &dyn Store, workflow: &TaskId) -> Result<Vec<StepRef>, StoreError> {
        // A step that ends between these two reads is in both replies.
        let unfinished = HashSet::from_iter(store.unfinished_steps(workflow).await?);
        let mut all = unfinished.clone();
        let (mut ended, mut has_more) = (self.ended.clone(), true);
        while has_more {
            let page;
            (page, has_more) = store.history_page(workflow, &ended).await?;
            ended = page.end;
            for (_, entry) in page.entries {
                // A step that was refused names the task that owns its key.
                if let HistoryEntry::Step(StepEnd { number, task: Some(id), shared, stage, .. }) = entry
                    && !(shared && stage == Some(FailureStage::NeverStarted))
                {
                    all.insert((number, id));
                }
            }
        }

        let mut steps = Vec::new();
        // All tasks of a step have the same name.
        let mut named: Option<(u32, String)> = None;
        for (number, id) in sorted_distinct(all.difference(&self.unfinished)) {
            if named.as_ref().is_none_or(|(step, _)| step != number) {
                named = store.get(id).await?.map(|record| (*number, record.task));
            }
            steps.extend(named.clone().map(|(_, task)| build!(StepRef { id: id.clone(), task })));
        }
        *self = Self { ended, unfinished };
        Ok(steps)
    }
}

impl Watcher {
    fn new(client: Client, id: TaskId, position: u64) -> Self {
        let waiter = client.inner.watch.subscribe_to_all(&id);
        let updates = VecDeque::new();
        Self {
            client,
            id,
            waiter,
            position,
            progress: None,
            record: None,
            check_at: None,
            updates,
            has_ended: false,
            steps: Steps::default(),
        }
    }

    async fn next(mut self) -> Option<(Update<Arc<Record>>, Self)> {
        while self.updates.is_empty() && !self.has_ended {
            match self.advance().await {
                Ok(()) => {}
                Err(error) if error.is_transient() => tokio::time::sleep(PAUSE).await,
                Err(error) => self.finish(Err(error.into())),
            }
        }
        Some((self.updates.pop_front()?, self))
    }

    async fn advance(&mut self) -> Result<(), StoreError> {
        let Some(check_at) = self.check_at else { return self.read_record().await };
        let is_running = self.record.as_ref().is_some_and(|record| record.status == Status::Running);
        let reports = self.read_reports(Backlog::Small);
        tokio::select! {
            biased;
            () = self.waiter.record_may_have_changed(check_at) => self.check_at = None,
            reported = reports, if is_running => {
                let Reported { progress, log } = reported?;
                self.add(&log, progress.as_ref());
            }
        }
        Ok(())
    }

    fn read_reports(&self, backlog: Backlog) -> impl Future<Output = Result<Reported, StoreError>> + use<> {
        self.waiter.read_reports(ReportQuery { id: self.id.clone(), after: self.position }, backlog)
    }

    async fn read_record(&mut self) -> Result<(), StoreError> {
        let Some(record) = self.waiter.record().await? else {
            self.finish_without_record().await;
            return Ok(());
        };
        if record.id != self.id {
            // The call was merged into another task, whose id the events will have.
            *self = Self::new(self.client.clone(), record.id.clone(), self.position);
            return Ok(());
        }
        // A record has only the end of the log.
        let lacks_lines = record.log.first().is_some_and(|first| start_of(first) > self.position);
        // A task that completes in a transaction succeeds before its worker has sent the last lines.
        let may_get_lines = record.status == Status::Succeeded && self.client.store().transactions().is_some();
        if lacks_lines || may_get_lines {
            let Reported { progress, log } = self.read_reports(Backlog::Large).await?;
            self.add(&log, progress.as_ref().or(record.progress.as_ref()));
            self.add(&record.log, None);
        } else {
            self.add(&record.log, record.progress.as_ref());
        }

        let Record { status, attempt, .. } = *record;
        if record.policy.workflow {
            let steps = self.steps.read(&**self.client.store(), &self.id).await?;
            self.updates.extend(steps.into_iter().map(Update::Step));
        }
        if status.is_terminal() {
            self.finish(Ok(record.clone()));
        } else if self.record.as_ref().is_none_or(|before| (before.status, before.attempt) != (status, attempt)) {
            self.updates.push_back(Update::Status { status, attempt });
        }
        let may_enqueue_steps = record.policy.workflow && status == Status::Running;
        self.record = Some(record);
        self.check_at = Some(Instant::now() + if may_enqueue_steps { STEP_CHECK_INTERVAL } else { MAX_CHECK_INTERVAL });
        Ok(())
    }

    /// Ends the stream of a task that does not exist, or was deleted as it ended. Its last event has the status.
    async fn finish_without_record(&mut self) {
        if self.record.is_some() && self.waiter.status().is_none() {
            self.waiter.changed_soon(None).await;
        }
        let Some((before, status)) = self.record.take().zip(self.waiter.status()) else {
            return self.finish(Err(ResultError::NotFound { id: self.id.clone() }));
        };
        self.updates.push_back(Update::Skipped);
        self.finish(Ok(Arc::new(build!(Record { status, due_at: None, waits_for: None, ..(*before).clone() }))));
    }

    fn add(&mut self, lines: &[LogLine], progress: Option<&Progress>) {
        for line in lines {
            if line.position <= self.position {
                continue;
            }
            if start_of(line) > self.position {
                self.updates.push_back(Update::Skipped);
            }
            self.position = line.position;
            self.updates.push_back(Update::Log(line.clone()));
        }
        if let Some(progress) = progress.filter(|progress| self.progress.as_ref() != Some(progress)) {
            self.progress = Some(progress.clone());
            self.updates.push_back(Update::Progress(progress.clone()));
        }
    }

    fn finish(&mut self, outcome: Result<Arc<Record>, ResultError>) {
        self.updates.push_back(Update::Finished(outcome));
        self.has_ended = true;
    }
}

/// Returns the position before a line.
fn start_of(line: &LogLine) -> u64 {
    line.position.saturating_sub(LogLine::size_of(&line.text))
}
