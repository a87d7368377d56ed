//! The tasks that run in the process of the tests.

use dtq::prelude::*;
use dtq_tests::Probe;

pub(crate) const APPROVED: Signal<String> = Signal::new("approved");

#[dtq::task]
pub(crate) async fn echo(text: String, number: u64) -> (String, u64) {
    (text, number)
}

#[dtq::task(queue = "high", priority = 8, max_attempts = 9, timeout = "7s", idempotency_key = "order-{order}")]
pub(crate) async fn charge(order: u64) {
    let _ = order;
}

#[dtq::task(idempotency_key = "{id}")]
pub(crate) async fn order(flow: &Flow, id: u64) -> String {
    let first = flow.signal(APPROVED).await;
    format!("{id}: {first}, {}", flow.signal(APPROVED).await)
}

#[dtq::task(group = "{customer}", on_failure = hook_failed)]
pub(crate) async fn hook(
    ctx: &Context,
    #[state] probe: &Probe,
    customer: u32,
    token: Secret<String>,
) -> Result<(), TaskError> {
    probe.note(format!("{customer} {} {}", token.expose(), ctx.meta("request").unwrap_or_default()));
    if token.expose() == "gone" { Err(TaskError::permanent("gone")) } else { Ok(()) }
}

#[dtq::task]
pub(crate) async fn hook_failed(#[state] probe: &Probe, failed: FailedTask<hook>) {
    probe.note(format!("failed {}", failed.args.customer));
}

#[dtq::task(batch(size = 3, wait = "1h"))]
pub(crate) async fn index(#[state] probe: &Probe, #[each] pages: Vec<u32>) {
    probe.note(format!("{pages:?}"));
}

#[dtq::task(unique = "{page}")]
pub(crate) async fn refresh(#[state] probe: &Probe, page: u32) {
    probe.note(format!("page {page}"));
    probe.gate().await;
}

/// An argument whose decoder panics.
#[derive(serde::Serialize)]
pub(crate) struct Explosive;

impl<'de> serde::Deserialize<'de> for Explosive {
    fn deserialize<D: serde::Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        panic!("on purpose")
    }
}

#[dtq::task]
pub(crate) async fn explode(_charge: Explosive) {}
