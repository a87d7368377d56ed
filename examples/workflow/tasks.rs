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
    let receipt = flow.run(charge::enqueue(order, cents)).await?;
    let deliver_or_refund = async {
        let parcel = deliver(flow, order, cents, &receipt).await;
        if parcel.is_err() {
            flow.run(refund::enqueue(receipt.clone())).await?;
        }
        parcel
    };
    // A cancellation stops every open step, even the refund above, so the `select!` covers everything after the payment.
    dtq::select! {
        parcel = deliver_or_refund => parcel,
        () = flow.cancelled() => {
            flow.run(refund::enqueue(receipt.clone())).await?;
            Err(TaskError::permanent("the order was cancelled"))
        }
    }
}

/// Ships a paid order. A workflow may call plain `async` functions like this one, if they are deterministic too.
async fn deliver(flow: &Flow, order: u64, cents: u64, receipt: &str) -> Result<String, TaskError> {
    if cents > LARGE {
        dtq::select! {
            approval = flow.signal(APPROVED) => flow.log(format!("approved by {}", approval.by)),
            () = flow.sleep(3 * DAY) => return Err(TaskError::permanent("no approval within three days")),
        }
    }
    // Both steps start together.
    let label = flow.run(print_label::enqueue(order));
    let invoice = flow.run(write_invoice::enqueue(order, receipt.to_owned()));
    Ok(flow.run(ship::enqueue(order, label.await?, invoice.await?)).await?)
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
