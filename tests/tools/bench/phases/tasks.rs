//! The measured tasks.

use std::sync::Arc;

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
