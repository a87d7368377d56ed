//! The work that callers send to the threads. Its output has no static type on the way, so that the code which carries
//! it is compiled once, and not for each operation.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use dtq_core::internal::failpoint;
use dtq_core::store::Result;
use dtq_core::store::call_counts::counted;
use futures_util::FutureExt;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::errors::{JobError, JobResult, unusable};
use crate::transaction::{Txn, View};

/// The size of the payloads and results at which a batch is full, so that no job holds the write lock for long.
pub(crate) const MAX_BYTES: usize = 4 << 20;

/// Takes items until their sizes add up to [`MAX_BYTES`]. It always takes the first, however large that is.
pub(crate) fn within_budget<T>(items: impl IntoIterator<Item = T>, size: impl Fn(&T) -> usize) -> Vec<T> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    for item in items {
        bytes += size(&item);
        batch.push(item);
        if bytes >= MAX_BYTES {
            break;
        }
    }
    batch
}

pub(crate) type Output = Box<dyn Any + Send>;
pub(crate) type Write = Box<dyn Fn(&mut Txn<'_>) -> JobResult<Output> + Send>;
pub(crate) type Read = Box<dyn Fn(&View<'_>) -> JobResult<Output> + Send>;
pub(crate) type Answer = oneshot::Receiver<Result<Output>>;

/// What a job does.
pub(crate) enum Work {
    Read(Read),
    Write(Write),
}

/// A call to the store. It may run several times, but at most one of its transactions is committed.
pub(crate) struct Job {
    pub(crate) operation: &'static str,
    store: Arc<str>,
    work: Work,
    pub(super) output: Option<Output>,
    reply: oneshot::Sender<Result<Output>>,
}

impl Job {
    pub(crate) fn new(operation: &'static str, store: Arc<str>, work: Work) -> (Self, Answer) {
        let (reply, answer) = oneshot::channel();
        (Self { operation, store, work, output: None, reply }, answer)
    }

    pub(crate) fn is_read(&self) -> bool {
        matches!(self.work, Work::Read(_))
    }

    /// Runs the job and keeps its output.
    pub(crate) fn run(&mut self, txn: &mut Txn<'_>) -> JobResult<()> {
        self.output = Some(match &self.work {
            Work::Read(read) => read(&txn.view()?)?,
            Work::Write(write) => write(txn)?,
        });
        Ok(())
    }

    /// Replies to the caller. `failure` is set if the job was not committed.
    pub(crate) fn answer(self, failure: Option<&JobError>) {
        if failure.is_none() && !self.is_read() {
            failpoint::reach(self.operation, "applied");
        }
        let answer = match (failure, self.output) {
            (Some(fault), _) => Err(fault.to_error(self.operation, &self.store)),
            (None, Some(output)) => Ok(output),
            // Dropping the sender tells the caller that the job did not run.
            (None, None) => return,
        };
        // The caller may have dropped the receiver. The job is committed anyway.
        let _ = self.reply.send(answer);
    }
}

/// The caller's side of a job.
pub(crate) struct Call<'a> {
    store: &'a str,
    operation: &'static str,
    began: Instant,
    answer: Answer,
}

impl<'a> Call<'a> {
    pub(crate) fn new(store: &'a str, operation: &'static str, answer: Answer) -> Self {
        Self { store, operation, began: Instant::now(), answer }
    }

    /// Returns the future of the output, where `T` must be the type that the job's work returns.
    pub(crate) fn reply<T>(self) -> Reply<'a, T> {
        Reply(self, PhantomData)
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Output>> {
        // Only a panic ends a thread before the last handle of its store is dropped.
        let ended =
            || unusable(self.store, format!("{}: the store's thread has ended; open the store again", self.operation));
        let answer = ready!(self.answer.poll_unpin(cx)).unwrap_or_else(|_| Err(ended()));
        Poll::Ready(counted(self.operation, self.began, answer))
    }
}

/// The output of a job, with its type.
#[must_use]
pub(crate) struct Reply<'a, T>(Call<'a>, PhantomData<fn() -> T>);

impl<T: 'static> Future for Reply<'_, T> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T>> {
        self.0.poll(cx).map_ok(|output| *output.downcast().unwrap_or_else(|_| unreachable!("the output of other work")))
    }
}
