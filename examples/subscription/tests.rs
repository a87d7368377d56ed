//! Tests of the subscription workflow.

use std::sync::{Arc, Mutex};

use dtq::SignalError;
use dtq::prelude::*;
use dtq::types::Status;

use crate::tasks::{CHANGE_PLAN, MONTH, Plan, charge, next_plan, refund, send_invoice, subscription};

/// The workflow before it sent invoices.
#[dtq::task]
async fn first_version(flow: &Flow, user: u64, month: u32, plan: Plan) -> Result<(), TaskError> {
    let receipt = flow.run(charge::enqueue(user, month, plan.cents())).await?;
    let paid_until = flow.now().plus(MONTH);
    flow.compensate(refund::enqueue(receipt, plan, paid_until));
    let plan = next_plan(flow, plan, paid_until).await;
    flow.continue_as_new(subscription::enqueue(user, month + 1, plan)).await
}

/// The successful payments: month and cents.
type Payments = Arc<Mutex<Vec<(u32, u64)>>>;

fn accept_payments(t: &TestApp, payments: &Payments) {
    let payments = payments.clone();
    t.mock::<charge>(move |call| {
        payments.lock().unwrap().push((call.month, call.cents));
        Ok(format!("receipt-{}", call.month))
    });
}

async fn bill_months(t: &TestApp, months: u32) {
    for _ in 0..months {
        t.advance(MONTH).await;
        t.drain().await.assert_ran::<charge>(1);
    }
}

#[dtq::test]
async fn a_customer_is_billed_for_ten_years(t: &TestApp) {
    let payments = Payments::default();
    accept_payments(t, &payments);

    // The first version bills two years.
    t.replace::<subscription, first_version>();
    let handle = subscription::enqueue(17, 1, Plan::Basic).await.unwrap();
    t.drain().await.assert_ran::<charge>(1);
    bill_months(t, 23).await;

    // The current version is deployed in month 24, and the customer upgrades. Invoices begin with month 25.
    t.replace::<subscription, subscription>();
    subscription::by_key("17").signal(CHANGE_PLAN, Plan::Team).await.unwrap();
    t.drain().await.assert_ran::<send_invoice>(0);
    bill_months(t, 36).await;

    // The payment for month 61 fails. The dead letter keeps a signal until it is requeued.
    t.mock::<charge>(|_| Err(TaskError::permanent("the card has expired")));
    bill_months(t, 1).await;
    let record = subscription::by_key("17").record().await.unwrap().unwrap();
    assert_eq!(record.status, Status::DeadLettered);
    assert_eq!(record.last_failure().unwrap().message, "step `charge` failed: the card has expired");
    subscription::by_key("17").signal(CHANGE_PLAN, Plan::Basic).await.unwrap();

    accept_payments(t, &payments);
    t.client().requeue([record.id]).send("the customer has a new card").await.unwrap();
    t.drain().await.assert_ran::<charge>(1);
    bill_months(t, 59).await;

    // The customer cancels in the middle of month 120, and gets half of it back.
    t.advance(MONTH / 2).await;
    subscription::by_key("17").cancel("moved abroad").await.unwrap();
    assert_eq!(t.run_to_end().await.results::<refund>(), [450]);
    t.assert_enqueued::<refund>(|call| call.receipt == "receipt-120");
    assert_eq!(handle.status().await.unwrap(), Some(Status::Cancelled));

    let price = |month| if (25..=61).contains(&month) { 2900 } else { 900 };
    assert_eq!(*payments.lock().unwrap(), Vec::from_iter((1..=120).map(|month| (month, price(month)))));
    let invoices: Vec<_> = t.enqueued::<send_invoice>().iter().map(|call| call.receipt.clone()).collect();
    assert_eq!(invoices, Vec::from_iter((25..=120).map(|month| format!("receipt-{month}"))));

    // The history has only the last month.
    let history = t.client().history(handle.id()).await.unwrap();
    assert_eq!((history.round, history.steps().count()), (119, 1));
}

#[dtq::test]
async fn a_cancelled_subscription_rejects_signals(t: &TestApp) {
    let handle = subscription::enqueue(18, 1, Plan::Basic).await.unwrap();
    t.drain().await.assert_ran::<charge>(1);
    handle.cancel("subscribed by mistake").await.unwrap();
    assert_eq!(t.drain().await.results::<refund>(), [900]);

    let sent = subscription::by_key("18").signal(CHANGE_PLAN, Plan::Team).await;
    assert!(matches!(sent, Err(SignalError::Finished { status: Status::Cancelled, .. })), "{sent:?}");
}

#[dtq::test]
async fn a_forced_cancellation_refunds_nothing(t: &TestApp) {
    let handle = subscription::enqueue(19, 1, Plan::Basic).await.unwrap();
    t.drain().await.assert_ran::<charge>(1);
    handle.force_cancel("fraud").await.unwrap();
    t.run_to_end().await.assert_ran::<refund>(0).assert_ran::<charge>(0);
    assert_eq!(handle.status().await.unwrap(), Some(Status::Cancelled));
}

#[dtq::test]
async fn a_failed_refund_is_repeated_by_a_requeue(t: &TestApp) {
    t.mock::<refund>(|_| Err(TaskError::permanent("the bank is closed")));
    let handle = subscription::enqueue(20, 1, Plan::Basic).await.unwrap();
    t.drain().await.assert_ran::<charge>(1);
    handle.cancel("too expensive").await.unwrap();
    t.drain().await.assert_ran::<refund>(1);
    assert_eq!(handle.status().await.unwrap(), Some(Status::DeadLettered));

    t.mock::<refund>(|_| Ok(900));
    t.client().requeue([handle.id().clone()]).send("the bank is open").await.unwrap();
    t.run_to_end().await.assert_ran::<refund>(1).assert_ran::<charge>(0);
    assert_eq!(handle.status().await.unwrap(), Some(Status::Cancelled));
}
