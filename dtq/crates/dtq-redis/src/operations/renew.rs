//! Renews leases.

use std::iter::zip;

use dtq_core::store::remote::Request;
use dtq_core::store::remote::batches::{self, Item};
use dtq_core::store::{RenewOutcome, Renewal, Result};
use serde_json::{Value, json};

use crate::RedisStore;
use crate::lease_token::{self, Token};

pub(super) async fn renew(store: &RedisStore, renewal: &Renewal) -> Result<Vec<RenewOutcome>> {
    let consumer = lease_token::consumer(&renewal.worker, renewal.lease);
    let own = renewal.leases.iter().enumerate().filter(|(_, lease)| Token::of(lease).is_some());
    let items = own.map(|(index, lease)| Item { index, queue: lease.task_id.queue(), once: None, bytes: 0 });

    let mut answers = vec![RenewOutcome::Lost; renewal.leases.len()];
    for batch in batches::split(items) {
        let tokens = batch.items.iter().filter_map(|&index| Token::of(&renewal.leases[index]));
        let attempts = Value::from_iter(tokens.map(|token| json!({ "lease": token.to_json() })));
        let fields = json!({ "consumer": consumer, "attempts": attempts });
        let reply = store.call(&Request::in_queue("renew", batch.queue).with(fields)).await?;
        for (index, attempt) in zip(batch.items, reply.fields().list("attempts")) {
            if attempt.flag("is_owned") {
                answers[index] = attempt.get("cancel").map_or(RenewOutcome::Renewed, RenewOutcome::CancelRequested);
            }
        }
    }
    Ok(answers)
}
