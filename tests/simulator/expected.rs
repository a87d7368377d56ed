//! The promises that dtq is known to break.

use crate::promises::Promise;

pub(crate) fn is_expected(promise: Promise) -> bool {
    use Promise::*;
    std::env::var("IGN").is_ok_and(|all| all.contains(&format!("{promise:?}")) || all == "all")
        || matches!(
            promise,
            DetachedMergesHaveAFate
                | WorkflowCallsRunInOrder
                | SharedTasksOutliveOneCaller
                | RefusedRequeueOfWorkflowChangesNothing
                | CheckCoversFutureTasks
                | OutboxBecomesEmpty
        )
}
