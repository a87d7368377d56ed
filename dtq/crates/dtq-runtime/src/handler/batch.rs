//! Runs the function of a task with `batch` for many tasks at once.

use bytes::Bytes;
use dtq_core::types::{ErrorKind, Failure};

use super::{ExecutionCall, HandlerFuture};
use crate::task::definition::Task;
use crate::task::implementation::Implementation;
use crate::task::outcome::AttemptOutcome;

/// Runs an attempt of each task in the call.
pub(crate) fn run<T: Implementation>(call: ExecutionCall) -> HandlerFuture {
    let ExecutionCall { ctx, payload, others, thread, .. } = call;
    let handler = Box::pin(async move {
        // The arguments are moved into the function before the first await.
        let (undecodable, running) = {
            let (undecodable, calls) = decode::<T::Task>(payload, others);
            (undecodable, T::batch(ctx, calls))
        };
        assign(undecodable, running.await)
    });
    if T::DEFINITION.blocking { thread.run(handler) } else { handler }
}

/// Decodes the arguments of each task. The first list has an entry for each task: its outcome if its arguments could
/// not be decoded, or else `None`. The second list has the decoded arguments, one for each `None`.
fn decode<T: Task>(payload: Bytes, others: Vec<Bytes>) -> (Vec<Option<AttemptOutcome>>, Vec<T>) {
    let mut outcomes = Vec::with_capacity(others.len() + 1);
    let mut calls = Vec::with_capacity(others.len() + 1);
    for payload in std::iter::once(payload).chain(others) {
        outcomes.push(match super::decode(&payload) {
            Ok(call) => {
                calls.push(call);
                None
            }
            Err(outcome) => Some(outcome),
        });
    }
    (outcomes, calls)
}

/// Fills each `None` in `outcomes` from what the function `returned`, which is one outcome for all of these tasks or
/// one for each.
fn assign(outcomes: Vec<Option<AttemptOutcome>>, returned: AttemptOutcome) -> AttemptOutcome {
    let called = outcomes.iter().filter(|outcome| outcome.is_none()).count();
    let mut returned = match returned {
        AttemptOutcome::Batch(each) if each.len() != called => {
            let error = format!(
                "the function must return one result per task, but returned {} for a batch of {called}",
                each.len()
            );
            vec![AttemptOutcome::Failed(Failure::new(ErrorKind::Error, error)); called]
        }
        AttemptOutcome::Batch(each) => each,
        one => vec![one; called],
    }
    .into_iter();
    AttemptOutcome::Batch(outcomes.into_iter().filter_map(|outcome| outcome.or_else(|| returned.next())).collect())
}

/// Converts what the function returned for each task.
pub fn each<R>(returned: Vec<R>, outcome: impl Fn(R) -> AttemptOutcome) -> AttemptOutcome {
    AttemptOutcome::Batch(returned.into_iter().map(outcome).collect())
}

/// Returns how the only task of a batch ended.
pub fn only(ended: AttemptOutcome) -> AttemptOutcome {
    match ended {
        AttemptOutcome::Batch(each) => each.into_iter().next().unwrap_or_else(|| {
            AttemptOutcome::Failed(Failure::new(ErrorKind::Error, "the function returned no result for its task"))
        }),
        one => one,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(message: &str) -> AttemptOutcome {
        AttemptOutcome::Failed(Failure::new(ErrorKind::Error, message))
    }

    #[test]
    fn each_task_gets_its_own_end() {
        let outcomes = || vec![None, Some(failed("no such argument")), None];
        let done = || AttemptOutcome::Succeeded(None);
        assert_eq!(assign(outcomes(), done()), AttemptOutcome::Batch(vec![done(), failed("no such argument"), done()]));
        let each = AttemptOutcome::Batch(vec![done(), failed("late")]);
        assert_eq!(
            assign(outcomes(), each),
            AttemptOutcome::Batch(vec![done(), failed("no such argument"), failed("late")])
        );
        let AttemptOutcome::Batch(all) = assign(outcomes(), AttemptOutcome::Batch(vec![done()])) else {
            panic!("one end")
        };
        assert_eq!(all[0], failed("the function must return one result per task, but returned 1 for a batch of 2"));
        assert_eq!(all.len(), 3);
    }
}
