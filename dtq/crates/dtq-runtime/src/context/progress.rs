//! Reports of an attempt: progress, log lines and checkpoints. A report is first written to memory. The
//! worker's reporter sends the reports of all attempts together, at most four times a second.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use dtq_core::internal::{codec, lock};
use dtq_core::store::{LineAuthor, NewLine, Report};
use dtq_core::types::task_error::{ClassifiedError, TaskError};
use dtq_core::types::{Fraction, Lease, LogLine, Metadata, Progress, QueueName, cut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::secret::decoding::decode_in_handler;

/// The largest encoded checkpoint in bytes.
const MAX_CHECKPOINT_SIZE: usize = 64 * 1024;

/// The attempts of one worker that have reports to send.
#[derive(Debug, Default)]
pub(crate) struct PendingReports {
    attempts: Mutex<Vec<Arc<ReportBuffer>>>,
    added: Notify,
    /// Notified when an attempt waits for its report.
    urgent: Notify,
    /// Fires when the reporter has stopped.
    closed: CancellationToken,
}

impl PendingReports {
    /// Waits for attempts with reports to send, and returns them.
    pub(crate) async fn take_all(&self) -> Vec<Arc<ReportBuffer>> {
        loop {
            let attempts = std::mem::take(&mut *lock(&self.attempts));
            if !attempts.is_empty() {
                return attempts;
            }
            self.added.notified().await;
        }
    }

    /// Waits until an attempt needs its report to be sent at once.
    pub(crate) async fn wait_until_urgent(&self) {
        self.urgent.notified().await;
    }

    /// Ends all waits for reports, because no more are sent.
    pub(crate) fn close(&self) {
        self.closed.cancel();
    }
}

/// The result of sending a report.
#[derive(Debug, Clone, Default)]
pub(crate) enum SendResult {
    /// The store has saved it.
    #[default]
    Stored,
    /// The lease is lost. The store rejects all further reports of this attempt.
    Lost,
    /// The store rejected it, for this reason.
    Refused(String),
}

/// The unsent reports of one attempt.
#[derive(Debug)]
pub(crate) struct ReportBuffer {
    lease: Lease,
    /// For log lines.
    pub(crate) metadata: Metadata,
    is_workflow: bool,
    state: Mutex<State>,
    sent: watch::Sender<Sent>,
}

/// The latest reports that were sent or rejected.
#[derive(Debug, Default)]
struct Sent {
    /// The [`State::revision`] that they include.
    revision: u64,
    result: SendResult,
}

#[derive(Debug, Default)]
struct State {
    progress: Option<(Fraction, String)>,
    lines: VecDeque<NewLine>,
    /// The size of all lines before `lines`.
    offset: u64,
    /// The size of all lines.
    written: u64,
    /// The checkpoint that is not sent yet.
    checkpoint: Option<Bytes>,
    /// The latest checkpoint at the last call of [`Reporting::written`].
    #[cfg(feature = "test-util")]
    flushed: Option<Bytes>,
    /// The last checkpoint, sent or not.
    latest: Option<Bytes>,
    /// True while the attempt is in [`PendingReports`].
    pending: bool,
    /// The number of reports so far.
    revision: u64,
}

#[cfg(feature = "test-util")]
impl State {
    fn note_flush(&mut self) {
        self.flushed = self.latest.clone();
    }
}

impl ReportBuffer {
    pub(crate) fn queue(&self) -> &QueueName {
        self.lease.task_id.queue()
    }

    /// Takes the unsent reports, and the revision to pass to [`ReportBuffer::done`].
    pub(crate) fn take(&self) -> (Report, u64) {
        let mut state = lock(&self.state);
        state.pending = false;
        let lines: Vec<_> = state.lines.drain(..).collect();
        let offset = state.offset;
        state.offset = state.written;
        let progress = state.progress.take();
        let checkpoint = state.checkpoint.take();
        (
            Report { lease: self.lease.clone(), progress, lines, offset, continues_log: self.is_workflow, checkpoint },
            state.revision,
        )
    }

    /// Records the result of sending all reports up to `revision`. Ignores a second result.
    pub(crate) fn done(&self, revision: u64, written: SendResult) {
        self.sent.send_if_modified(|sent| {
            let is_new = sent.revision < revision;
            if is_new {
                *sent = Sent { revision, result: written };
            }
            is_new
        });
    }
}

/// Creates the reports of an attempt when the first one is written. The lease is in the attempt's context.
#[derive(Debug)]
pub(crate) struct Reporting {
    /// `None` without a worker. The reports then stay in memory.
    pending_reports: Option<Arc<PendingReports>>,
    reports: OnceLock<Arc<ReportBuffer>>,
    metadata: Metadata,
    is_workflow: bool,
    /// The checkpoint of an earlier attempt.
    resumed: Option<Bytes>,
}

impl Reporting {
    pub(crate) fn new(
        pending_reports: Option<Arc<PendingReports>>,
        resumed: Option<Bytes>,
        metadata: Metadata,
    ) -> Self {
        Self { pending_reports, reports: OnceLock::new(), metadata, is_workflow: false, resumed }
    }

    pub(crate) fn for_workflow(self, is_workflow: bool) -> Self {
        Self { is_workflow, ..self }
    }

    pub(crate) fn progress(&self, lease: &Lease, fraction: f64, message: String) {
        let progress = (Fraction::new(fraction), cut(message, Progress::MAX_MESSAGE));
        self.update(lease, |state| state.progress = Some(progress));
    }

    pub(crate) fn log(&self, lease: &Lease, text: String, author: Option<LineAuthor>) {
        let text = cut(text, LogLine::MAX_TEXT);
        self.update(lease, |state| {
            state.written += LogLine::size_of(&text);
            state.lines.push_back(NewLine { text, author });
            // The store need not keep more than this.
            while state.written - state.offset > LogLine::KEPT_BYTES
                && let Some(oldest) = state.lines.pop_front()
            {
                state.offset += LogLine::size_of(&oldest.text);
            }
        });
    }

    pub(crate) fn checkpoint<T: Serialize + ?Sized>(&self, lease: &Lease, value: &T) -> Result<(), ClassifiedError> {
        let encoded =
            codec::encode(value).map_err(|error| permanent(format!("the checkpoint cannot be encoded: {error}")))?;
        let size = encoded.len();
        let limit = MAX_CHECKPOINT_SIZE;
        if size > limit {
            return Err(permanent(format!(
                "the checkpoint is {size} bytes, but the limit is {limit}; store large data elsewhere and keep a \
                 reference"
            )));
        }
        self.update(lease, |state| {
            state.latest = Some(encoded.clone());
            state.checkpoint = Some(encoded);
        });
        Ok(())
    }

    pub(crate) fn last_checkpoint<T: DeserializeOwned>(&self) -> Result<Option<T>, ClassifiedError> {
        let own = self.reports.get().and_then(|reports| lock(&reports.state).latest.clone());
        let Some(encoded) = own.as_ref().or(self.resumed.as_ref()) else { return Ok(None) };
        let describe = |error| format!("the last checkpoint is not of the requested type: {error}");
        decode_in_handler(|| codec::decode(encoded), describe).map(Some)
    }

    #[cfg(feature = "test-util")]
    pub(crate) fn has_unflushed_checkpoint(&self) -> bool {
        let state = self.reports.get().map(|reports| lock(&reports.state));
        state.is_some_and(|state| state.latest != state.flushed)
    }

    /// Forgets the checkpoints since the last flush, as a crash can.
    #[cfg(feature = "test-util")]
    pub(crate) fn lose_unflushed_checkpoints(&self) {
        if let Some(mut state) = self.reports.get().map(|reports| lock(&reports.state)) {
            state.latest = state.flushed.clone();
        }
    }

    fn update(&self, lease: &Lease, change: impl FnOnce(&mut State)) {
        let reports = self.reports.get_or_init(|| {
            Arc::new(ReportBuffer {
                lease: lease.clone(),
                metadata: self.metadata.clone(),
                is_workflow: self.is_workflow,
                state: Mutex::default(),
                sent: watch::Sender::default(),
            })
        });
        if matches!(reports.sent.borrow().result, SendResult::Lost) {
            return;
        }
        let mut state = lock(&reports.state);
        change(&mut state);
        state.revision += 1;
        let was_pending = std::mem::replace(&mut state.pending, true);
        drop(state);
        if !was_pending && let Some(pending_reports) = &self.pending_reports {
            lock(&pending_reports.attempts).push(reports.clone());
            pending_reports.added.notify_one();
        }
    }

    /// Waits until all reports so far are sent or rejected.
    pub(crate) async fn written(&self) -> SendResult {
        let (Some(reports), Some(pending_reports)) = (self.reports.get(), &self.pending_reports) else {
            return SendResult::Stored;
        };
        #[cfg(feature = "test-util")]
        lock(&reports.state).note_flush();
        let revision = lock(&reports.state).revision;
        let mut sent = reports.sent.subscribe();
        if sent.borrow().revision < revision {
            pending_reports.urgent.notify_one();
        }
        tokio::select! {
            biased;
            Ok(sent) = sent.wait_for(|sent| sent.revision >= revision) => sent.result.clone(),
            () = pending_reports.closed.cancelled() => SendResult::Refused("the worker has stopped".into()),
        }
    }
}

fn permanent(message: String) -> ClassifiedError {
    TaskError::permanent(message).into()
}

#[cfg(test)]
mod tests {
    use dtq_core::types::{Priority, QueueName, TaskId};

    use super::*;

    fn lease() -> Lease {
        let task = TaskId::new(QueueName::default(), Priority::default(), 0, 1);
        Lease { task_id: task, attempt: 1, token: "t".into(), grant: 0 }
    }

    #[tokio::test]
    async fn frequent_calls_become_one_report_with_the_last_value() {
        let pending_reports = Arc::new(PendingReports::default());
        let reporting = Reporting::new(Some(pending_reports.clone()), None, Metadata::new());
        let lease = lease();
        for n in 0..1000 {
            reporting.progress(&lease, f64::from(n) / 1000.0, format!("step {n}"));
            reporting.log(&lease, format!("{n:992}"), None);
        }
        let attempts = pending_reports.take_all().await;
        assert_eq!(attempts.len(), 1);
        let (report, revision) = attempts[0].take();
        assert_eq!(report.progress.unwrap(), (Fraction::new(0.999), "step 999".into()));
        assert_eq!((report.offset, report.lines.len(), revision), (744 << 10, 256, 2000));
        assert_eq!(report.lines[0].text.trim(), "744");
        reporting.log(&lease, "one more".into(), None);
        let (report, _) = pending_reports.take_all().await[0].take();
        assert_eq!((report.offset, report.lines), (1000 << 10, vec!["one more".into()]));
    }

    #[tokio::test]
    async fn a_wait_ends_when_the_report_is_saved_or_the_lease_is_lost() {
        let pending_reports = Arc::new(PendingReports::default());
        let reporting = Reporting::new(Some(pending_reports.clone()), None, Metadata::new());
        let lease = lease();
        assert!(matches!(reporting.written().await, SendResult::Stored), "there is no report");
        reporting.checkpoint(&lease, &1).unwrap();
        let reports = pending_reports.take_all().await.remove(0);
        let revision = reports.take().1;
        let (written, ()) = tokio::join!(reporting.written(), async { reports.done(revision, SendResult::Stored) });
        assert!(matches!(written, SendResult::Stored));
        reporting.checkpoint(&lease, &2).unwrap();
        let revision = pending_reports.take_all().await[0].take().1;
        reports.done(revision, SendResult::Lost);
        reporting.checkpoint(&lease, &3).unwrap();
        assert!(matches!(reporting.written().await, SendResult::Lost));
        assert!(lock(&pending_reports.attempts).is_empty(), "no more reports are sent");
    }

    #[test]
    fn checkpoints_have_a_limit_and_are_returned() {
        let reporting = Reporting::new(None, None, Metadata::new());
        assert_eq!(reporting.last_checkpoint::<u32>().unwrap(), None);
        reporting.checkpoint(&lease(), &7_u32).unwrap();
        assert_eq!(reporting.last_checkpoint::<u32>().unwrap(), Some(7));
        assert!(reporting.last_checkpoint::<String>().unwrap_err().to_string().contains("not of the requested type"));
        let large = "x".repeat(MAX_CHECKPOINT_SIZE);
        assert!(reporting.checkpoint(&lease(), &large).unwrap_err().to_string().contains("the limit is 65536"));
    }
}
