//! What is measured.

use serde::{Deserialize, Serialize};

/// A row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Figure {
    Cpu,
    EnqueueCpu,
    RunCpu,
    EnqueueRate,
    RunRate,
    EnqueueMedian,
    EnqueueTail,
    StartMedian,
    StartTail,
    EndMedian,
    EndTail,
    Errors,
    Repeats,
    Seconds,
    Calls,
    IdleCalls,
    Connections,
    NetworkBytes,
    Buffers,
    WalBytes,
    QueuedBytes,
    FinishedBytes,
    List,
    Status,
    Doctor,
    FirstStart,
    SmallTenant,
}

impl Figure {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Cpu => "server CPU per task, us",
            Self::EnqueueCpu => "  of that for the enqueue",
            Self::RunCpu => "  of that for the run",
            Self::EnqueueRate => "enqueued per second",
            Self::RunRate => "run per second",
            Self::EnqueueMedian => "enqueue, median, ms",
            Self::StartMedian => "time to the start, median, ms",
            Self::EndMedian => "time to the end, median, ms",
            Self::EnqueueTail | Self::StartTail | Self::EndTail => "  99th percentile",
            Self::Errors => "failed enqueues",
            Self::Repeats => "repeated runs",
            Self::Seconds => "seconds until all have run",
            Self::Calls => "calls per task",
            Self::IdleCalls => "calls per second",
            Self::Connections => "connections",
            Self::NetworkBytes => "network bytes per task",
            Self::Buffers => "buffers per task",
            Self::WalBytes => "WAL bytes per task",
            Self::QueuedBytes => "size per queued task, bytes",
            Self::FinishedBytes => "size per finished task, bytes",
            Self::List => "`list`, ms",
            Self::Status => "`status`, ms",
            Self::Doctor => "`doctor`, ms",
            Self::FirstStart => "first success, ms",
            Self::SmallTenant => "first start of a small tenant, ms",
        }
    }
}

/// Returns the value below which a share of the values lie.
pub(crate) fn percentile(values: &[f64], share: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get((sorted.len() as f64 * share) as usize).copied().unwrap_or(f64::NAN)
}
