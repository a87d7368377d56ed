//! The measured tasks.

use std::sync::Arc;

use dtq::{Context, TaskError};
use tokio_util::sync::CancellationToken;

use crate::ledger::Ledger;

/// Only records its run.
#[dtq::task(queue = "bench", retention = "0s")]
pub(super) async fn noop(#[state] ledger: &Arc<Ledger>, n: usize, padding: String) {
    let _ = padding;
    ledger.mark(n);
}

/// The same, with default options: its record is kept for an hour.
#[dtq::task(queue = "bench")]
pub(super) async fn plain(#[state] ledger: &Arc<Ledger>, n: usize, padding: String) {
    let _ = padding;
    ledger.mark(n);
}

/// The same, with a result.
#[dtq::task(queue = "bench", retention = "1h")]
pub(super) async fn echo(#[state] ledger: &Arc<Ledger>, n: usize, padding: String) -> usize {
    let _ = padding;
    ledger.mark(n);
    n
}

/// The same as `noop`, with a group.
#[dtq::task(queue = "groups", retention = "0s", group = "{group}")]
pub(super) async fn grouped(#[state] ledger: &Arc<Ledger>, n: usize, group: usize, padding: String) {
    let _ = (group, padding);
    ledger.mark(n);
}

/// Fails twice, then does what `noop` does.
#[dtq::task(queue = "bench", retention = "0s", max_attempts = 3, backoff = fixed("1ms"))]
pub(super) async fn stubborn(ctx: &Context, #[state] ledger: &Arc<Ledger>, n: usize) -> Result<(), TaskError> {
    if ctx.attempt() < 3 {
        return Err(TaskError::new("not yet"));
    }
    ledger.mark(n);
    Ok(())
}

/// Opens once, for all waiting tasks.
pub(crate) type Gate = CancellationToken;

/// Runs until the gate opens. Its record is kept.
#[dtq::task(queue = "bench", retention = "1h")]
pub(super) async fn held(#[state] ledger: &Arc<Ledger>, #[state] gate: &Arc<Gate>, n: usize, padding: String) {
    let _ = padding;
    ledger.mark(n);
    gate.cancelled().await;
}

/// Arguments that fill the payload: `{"n":12345,"padding":".."}`.
pub(super) fn padding(payload: usize) -> String {
    "x".repeat(payload.saturating_sub(24))
}
