//! The subscription workflow and its steps.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Timestamp;
use serde::{Deserialize, Serialize};

/// A twelfth of a year. A real program would compute calendar dates from `flow.now()`.
pub(crate) const MONTH: Duration = Duration::from_secs(730 * 3600);

/// Selects the plan for the following months.
pub(crate) const CHANGE_PLAN: Signal<Plan> = Signal::new("change-plan");

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Plan {
    Basic,
    Team,
}

impl Plan {
    pub(crate) fn cents(self) -> u64 {
        match self {
            Self::Basic => 900,
            Self::Team => 2900,
        }
    }
}

/// Bills one month, and then continues as new for the next one, so that its history stays short.
///
/// If a payment fails permanently, the subscription becomes a dead letter. A requeue repeats the payment and continues
/// from there.
#[dtq::task(idempotency_key = "{user}", retention = "30d")]
pub(crate) async fn subscription(flow: &Flow, user: u64, month: u32, plan: Plan) -> Result<(), TaskError> {
    let receipt = flow.run(charge::enqueue(user, month, plan.cents())).await?;
    let paid_until = flow.now().plus(MONTH);
    flow.compensate(refund::enqueue(receipt.clone(), plan, paid_until));
    // The first version sent no invoices. Without the patch, workflows that it started would be blocked on replay.
    if flow.patched("invoice") {
        flow.enqueue(send_invoice::enqueue(user, receipt));
    }
    let plan = next_plan(flow, plan, paid_until).await;
    flow.continue_as_new(subscription::enqueue(user, month + 1, plan)).await
}

/// Waits for the end of the month, and returns the plan that the user chose most recently.
pub(crate) async fn next_plan(flow: &Flow, mut plan: Plan, paid_until: Timestamp) -> Plan {
    loop {
        dtq::select! {
            chosen = flow.signal(CHANGE_PLAN) => plan = chosen,
            () = flow.sleep_until(paid_until) => return plan,
        }
    }
}

/// Charges one month and returns the receipt. A real task would send the user and month as an idempotency key.
#[dtq::task(max_attempts = 10)]
pub(crate) async fn charge(user: u64, month: u32, cents: u64) -> Result<String, TaskError> {
    println!("user {user}: charging {cents} cents for month {month}");
    Ok(format!("receipt-{user}-{month}"))
}

#[dtq::task]
pub(crate) async fn send_invoice(user: u64, receipt: String) {
    println!("user {user}: sending the invoice for {receipt}");
}

/// Refunds the rest of the month, and returns that amount in cents.
#[dtq::task(max_attempts = 10)]
pub(crate) async fn refund(
    ctx: &Context,
    receipt: String,
    plan: Plan,
    paid_until: Timestamp,
) -> Result<u64, TaskError> {
    // A refund that is requeued days later pays the same amount.
    let unused = || async { Ok::<_, TaskError>(paid_until.since(ctx.enqueued_at()).as_secs()) };
    let cents = plan.cents() * ctx.once(&receipt, MONTH, unused).await? / MONTH.as_secs();
    println!("{receipt}: refunding {cents} cents");
    Ok(cents)
}
