//! The signals that a workflow has accepted and never read. `keep_signal` in `dtq-postgres` keeps those that a
//! transaction commits too late.

use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::{codec, sorted_distinct};
use dtq_core::store::{BATCH, BATCH_BYTES, UNREAD_SIGNAL};
use dtq_core::types::{NewTask, Policy, StepKind, TaskId, WorkflowStep};
use serde::Serialize;
use serde_json::value::RawValue;

use super::{Abort, Attempt};
use crate::workflow::entries::Progress;
use crate::workflow::execution::Execution;
use crate::workflow::journal::{Journal, ReceivedSignal};

const REASON: &str =
    "its workflow has ended without reading this signal; act on it if it still matters, then discard it";

/// The arguments of the dead letter.
#[derive(Serialize)]
struct UnreadSignal<'a> {
    workflow: &'a TaskId,
    name: &'a str,
    value: &'a RawValue,
}

impl Attempt<'_> {
    /// Turns each unread signal of a workflow that accepts no more into a dead letter. The same write notes that, so
    /// neither a crash nor a requeue repeats it.
    pub(super) async fn keep_unread_signals(&self, execution: &mut Execution) -> Result<(), Abort> {
        self.report_unread_signals(&execution.journal);
        loop {
            let journal = &mut execution.journal;
            let (mut tasks, mut bytes, mut kept) = (Vec::new(), 0, Vec::new());
            for (position, signal) in journal.unread_signals().take(BATCH) {
                tasks.push(self.dead_letter(signal, journal));
                kept.push(position);
                bytes += signal.value.get().len();
                if bytes >= BATCH_BYTES {
                    break;
                }
            }
            if kept.is_empty() {
                return Ok(());
            }
            journal.keep_signals(&kept);
            let progress = Progress { kept_signals: kept, ..Progress::default() };
            self.advance(self.progress_request(execution, progress, tasks)?).await?;
        }
    }

    fn dead_letter(&self, signal: &ReceivedSignal, journal: &Journal) -> NewTask {
        let workflow = &self.program.id;
        let payload = codec::json(&UnreadSignal { workflow, name: &signal.name, value: &signal.value });
        build!(NewTask {
            policy: build!(Policy {
                max_attempts: Some(1),
                max_crashes: 1,
                retention: Duration::ZERO,
                ..Policy::DEFAULT
            }),
            step: Some(WorkflowStep {
                kind: StepKind::Detached,
                ..WorkflowStep::new(workflow.clone(), journal.next_number)
            }),
            refusal: Some(REASON.to_owned()),
            metadata: self.program.metadata.clone(),
            ..NewTask::new(workflow.queue().clone(), UNREAD_SIGNAL, payload)
        })
    }

    fn report_unread_signals(&self, journal: &Journal) {
        let names = sorted_distinct(journal.unread_signals().map(|(_, signal)| signal.name.as_str()));
        if !names.is_empty() {
            let names = names.join(", ");
            let count = journal.unread_signals().count();
            tracing::warn!(signals = names, count, "workflow ended with unread signals");
            self.ctx.log(format!("ended with unread signals: {names}"));
        }
    }
}
