//! Runs the writer without a thread, on simulated time, behind the network of the calling process.

use std::sync::Mutex;
use std::time::Duration;

use super::writer::{Job, Writer};
use crate::internal::lock;
use crate::internal::simulation::{Fate, Process, in_process};
use crate::store::StoreError;
use crate::store::sqlite::errors::JobError;

/// Applies a job at once if it reaches the store, and replies later.
pub(crate) fn send(writer: &Mutex<Writer>, mut job: Box<dyn Job>) {
    let operation = job.operation();
    let fate = Process::current().map_or(Fate::Reply(Duration::ZERO), |process| process.fate(operation));

    let mut failure = None;
    if matches!(fate, Fate::Reply(_) | Fate::ReplyLost(_)) {
        (job, failure) = lock(writer).run_alone(job);
    }

    let store = || ":memory:".to_owned();
    let (delay, failure) = match fate {
        Fate::Reply(delay) => (delay, failure),
        Fate::Refused(delay) => {
            let detail = "connection refused".to_owned();
            let error = StoreError::Unreachable { operation, store: store(), detail, sent: false };
            (delay, Some(JobError::Simulated(error)))
        }
        Fate::RequestLost(after) | Fate::ReplyLost(after) => {
            (after, Some(JobError::Simulated(StoreError::Timeout { operation, store: store(), after })))
        }
    };
    tokio::spawn(in_process(async move {
        tokio::time::sleep(delay).await;
        job.answer(failure.as_ref());
    }));
}
