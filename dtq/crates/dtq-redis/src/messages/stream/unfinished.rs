//! Finds the suspects of a claiming subscription. The server counts a delivery after a crash like an ordinary retry. So
//! from its second delivery on, an entry is in a set until the attempt ends. If it is still there at its next delivery,
//! that attempt was lost.

use std::time::Duration;

use bytes::Bytes;
use dtq_core::store::messages::Disposition;
use dtq_core::types::{Incoming, SubscriptionForm};
use redis::Value;

use super::{StreamConsumer, StreamState, millis};
use crate::messages::commands::Command;
use crate::messages::message_format::is_suspect_after_loss;
use crate::messages::message_keys;

/// How much longer than `min_idle` the set is kept. It may contain entries that another program has acknowledged.
const RETENTION: Duration = Duration::from_secs(24 * 3600);

impl StreamConsumer {
    /// Adds repeated deliveries to the set, and marks those as suspects that were in it.
    pub(super) async fn find_suspects(&self, mut messages: Vec<Incoming>) -> Vec<Incoming> {
        let StreamState { def, .. } = &*self.shared;
        let repeated: Vec<_> = messages.iter_mut().filter(|message| message.deliveries > 1).collect();
        if repeated.is_empty() {
            return messages;
        }

        let key = message_keys::unfinished(def.source, def.group);
        let mut commands = redis::pipe();
        for message in &repeated {
            commands.cmd("SADD").arg(&key).arg(&message.id);
        }
        commands.cmd("PEXPIRE").arg(&key).arg(millis(def.min_idle.unwrap_or_default() + RETENTION));
        match self.connections.run_all("read messages", &commands).await {
            Ok(added) => {
                for (message, added) in repeated.into_iter().zip(added) {
                    message.suspect = added == Value::Int(0) && is_suspect_after_loss(def, message.attempt());
                }
            }
            // The messages are delivered already, and a server without free memory must be drained.
            Err(error) => tracing::debug!(%error, "redelivered messages could not be checked for suspects"),
        }
        messages
    }

    /// Returns the command that removes a settled entry from the set. A released suspect stays one.
    pub(super) fn unmark(&self, message: &Incoming, id: &str, disposition: &Disposition) -> Option<Command> {
        let StreamState { def, .. } = &*self.shared;
        let is_marked = def.form == SubscriptionForm::Claiming && message.deliveries > 1;
        let stays = message.suspect && *disposition == Disposition::Release;
        if !is_marked || stays {
            return None;
        }
        let key = message_keys::unfinished(def.source, def.group);
        Some(Command::new("SREM", &key, [Bytes::from(id.to_owned())]))
    }
}
