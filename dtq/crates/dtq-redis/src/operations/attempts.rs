//! Operations on several running attempts: `may_start`, `renew` and `report`.

use std::iter::zip;

use dtq_core::store::{RenewOutcome, Renewal, Report, Result};
use dtq_core::types::{Delivery, Lease};
use serde_json::{Value, json};

use super::calls::{self, Call, Item};
use crate::lease_token::Token;
use crate::library::LIBRARY;
use crate::protocol::Request;
use crate::{RedisStore, lease_token};

pub(super) async fn may_start(store: &RedisStore, deliveries: &[Delivery]) -> Result<Vec<bool>> {
    let mut answers = vec![false; deliveries.len()];
    // The server reads each entry with its payload.
    for call in split(deliveries.iter().map(|delivery| (&delivery.lease, delivery.payload.len()))) {
        let attempts =
            Value::from_iter(call.items.iter().map(|&index| json!({ "lease": lease(&deliveries[index].lease) })));
        let request = store.request(&LIBRARY.may_start, call.queue).with(json!({ "attempts": attempts }));
        let reply = request.send(&store.router).await?;
        for (index, attempt) in zip(call.items, reply.fields().objects("attempts")) {
            answers[index] = attempt.flag("may_start");
        }
    }
    Ok(answers)
}

pub(super) async fn renew(store: &RedisStore, renewal: &Renewal) -> Result<Vec<RenewOutcome>> {
    let consumer = lease_token::consumer(&renewal.worker, renewal.lease);
    let mut answers = vec![RenewOutcome::Lost; renewal.leases.len()];
    for call in split(renewal.leases.iter().map(|lease| (lease, 0))) {
        let attempts =
            Value::from_iter(call.items.iter().map(|&index| json!({ "lease": lease(&renewal.leases[index]) })));
        let request =
            store.request(&LIBRARY.renew, call.queue).with(json!({ "consumer": consumer, "attempts": attempts }));
        let reply = request.send(&store.router).await?;
        for (index, attempt) in zip(call.items, reply.fields().objects("attempts")) {
            if attempt.flag("is_owned") {
                answers[index] = attempt.get("cancel").map_or(RenewOutcome::Renewed, RenewOutcome::CancelRequested);
            }
        }
    }
    Ok(answers)
}

pub(super) async fn report(store: &RedisStore, reports: &[Report]) -> Result<Vec<bool>> {
    let mut answers = vec![false; reports.len()];
    for call in split(reports.iter().map(|report| (&report.lease, 0))) {
        let mut request = store.request(&LIBRARY.report, call.queue);
        let attempts = Value::from_iter(call.items.iter().map(|&index| attach_report(&mut request, &reports[index])));
        let reply = request.with(json!({ "attempts": attempts })).send(&store.router).await?;
        for (index, attempt) in zip(call.items, reply.fields().objects("attempts")) {
            answers[index] = attempt.flag("is_owned");
        }
    }
    Ok(answers)
}

fn attach_report(request: &mut Request, report: &Report) -> Value {
    let progress = report.progress.as_ref();
    json!({
        "lease": lease(&report.lease),
        "progress": progress.map(|(done, message)| json!({ "millionths": done.millionths(), "message": message })),
        "checkpoint": report.checkpoint.clone().map(|checkpoint| request.attach(checkpoint)),
        "lines": report.lines,
        "first_line": report.first_line,
    })
}

/// Splits leases, each with a size in bytes, into calls. Leaves out the leases of other stores.
fn split<'a>(leases: impl Iterator<Item = (&'a Lease, usize)>) -> Vec<Call<'a>> {
    let own = leases.enumerate().filter(|(_, (lease, _))| Token::of(lease).is_some());
    calls::split(own.map(|(index, (lease, bytes))| Item { index, queue: lease.task_id.queue(), once: None, bytes }))
}

fn lease(lease: &Lease) -> Option<Value> {
    Some(Token::of(lease)?.to_json())
}
