//! Checks whether tasks that waited after their claim may still start.

use dtq_core::store::Result;
use dtq_core::types::Delivery;

use super::calls::{self, Call, Item};
use crate::lease_token::Token;
use crate::library::LIBRARY;
use crate::{RedisStore, reply};

const OPERATION: &str = "may_start";

pub(super) async fn may_start(store: &RedisStore, deliveries: &[Delivery]) -> Result<Vec<bool>> {
    let mut answers = vec![false; deliveries.len()];
    let items = deliveries.iter().enumerate().filter_map(|(index, delivery)| {
        Token::of(&delivery.lease)?;
        // The server reads each entry with its payload.
        Some(Item { index, queue: delivery.lease.task_id.queue(), once: None, bytes: delivery.payload.len() })
    });
    for Call { queue, items, .. } in calls::split(items) {
        let mut call = LIBRARY.may_start.call(&store.keys.root(queue));
        for token in items.iter().filter_map(|&index| Token::of(&deliveries[index].lease)) {
            call.arg(token.entry).arg(token.task).arg(token.worker);
        }
        let answer = store.router.call(OPERATION, &LIBRARY.may_start, &call).await?;
        let checked = reply::texts(answer).filter(|checked| checked.len() == items.len());
        let checked = checked.ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply"))?;
        for (index, answer) in items.into_iter().zip(checked) {
            answers[index] = answer == "yes";
        }
    }
    Ok(answers)
}
