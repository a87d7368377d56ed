//! The order workflow and its steps.

use std::time::Duration;

use dtq::prelude::*;
use serde::{Deserialize, Serialize};

const DAY: Duration = Duration::from_secs(86_400);

/// Orders above this amount, in cents, need approval.
const LARGE: u64 = 100_000;

#[derive(Serialize, Deserialize)]
pub(crate) struct Approval {
    pub(crate) by: String,
}

pub(crate) const APPROVED: Signal<Approval> = Signal::new("approved");

/// Handles one order, from payment to delivery. It may take days. Returns the parcel number.
#[dtq::task(queue = "orders", idempotency_key = "order-{order}", retention = "30d")]
pub(crate) async fn fulfill(flow: &Flow, order: u64, cents: u64) -> Result<String, TaskError> {
    // Until the parcel is shipped, any failure or cancellation refunds the payment.
    let receipt = flow.run(charge::enqueue(order, cents)).compensate_with(refund::enqueue).await?;
    if cents > LARGE {
        flow.progress(0.3, "waiting for approval");
        dtq::select! {
            approval = flow.signal(APPROVED) => flow.log(format!("approved by {}", approval.by)),
            () = flow.sleep(3 * DAY) => return Err(TaskError::permanent("no approval within three days")),
        }
    }
    flow.progress(0.6, "being shipped");
    // Both steps start together.
    let label = flow.run(print_label::enqueue(order));
    let invoice = flow.run(write_invoice::enqueue(order, receipt));
    Ok(flow.run(ship::enqueue(order, label.await?, invoice.await?)).pivot().await?)
}

/// Charges an order and returns the receipt. A real task would send the order number as an idempotency key.
#[dtq::task(queue = "payments", max_attempts = 10)]
pub(crate) async fn charge(order: u64, cents: u64) -> String {
    println!("order {order}: charging {cents} cents");
    format!("receipt-{order}")
}

#[dtq::task(queue = "payments", max_attempts = 10)]
pub(crate) async fn refund(receipt: String) {
    println!("{receipt}: refunded");
}

#[dtq::task]
pub(crate) async fn print_label(order: u64) -> String {
    format!("label-{order}")
}

#[dtq::task]
pub(crate) async fn write_invoice(order: u64, receipt: String) -> String {
    format!("invoice-{order} for {receipt}")
}

/// Hands the parcel to the carrier and returns its number.
#[dtq::task(timeout = "1m")]
pub(crate) async fn ship(order: u64, label: String, invoice: String) -> Result<String, TaskError> {
    println!("order {order}: shipped with {label} and {invoice}");
    Ok(format!("parcel-{order}"))
}
