//! Renews leases.

use dtq_core::store::{RenewOutcome, Renewal, Result};

use super::calls::{self, Call, Item};
use crate::lease_token::Token;
use crate::library::LIBRARY;
use crate::{RedisStore, lease_token, reply};

const OPERATION: &str = "renew";

pub(super) async fn renew(store: &RedisStore, renewal: &Renewal) -> Result<Vec<RenewOutcome>> {
    let consumer = lease_token::consumer(&renewal.worker, renewal.lease);
    let mut answers = vec![RenewOutcome::Lost; renewal.leases.len()];
    let items = renewal.leases.iter().enumerate().filter_map(|(index, lease)| {
        Token::of(lease).filter(|token| token.worker == renewal.worker.as_str())?;
        Some(Item { index, queue: lease.task_id.queue(), once: None, bytes: 0 })
    });
    for Call { queue, items, .. } in calls::split(items) {
        let mut call = LIBRARY.renew.call(&store.keys.root(queue));
        call.arg(&consumer);
        for token in items.iter().filter_map(|&index| Token::of(&renewal.leases[index])) {
            call.arg(token.entry).arg(token.task).arg(token.started.as_millis());
        }
        let answer = store.router.call(OPERATION, &LIBRARY.renew, &call).await?;
        // The reason of a cancellation comes from a stored record.
        let renewed = reply::list(answer).and_then(|answers| answers.into_iter().map(reply::lossy_text).collect());
        let renewed = renewed.filter(|answers: &Vec<_>| answers.len() == items.len());
        let renewed = renewed.ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply"))?;
        for (index, answer) in items.into_iter().zip(renewed) {
            answers[index] = match answer.strip_prefix("cancel ") {
                Some(reason) => RenewOutcome::CancelRequested(reason.to_owned()),
                None if answer == "held" => RenewOutcome::Renewed,
                None => RenewOutcome::Lost,
            };
        }
    }
    Ok(answers)
}
