//! Creates a consumer group, and creates it again if it was deleted.

use std::sync::atomic::Ordering;

use dtq_core::internal::lock;
use dtq_core::store::{Result, StoreError};
use dtq_core::types::StartPosition;
use redis::Value;

use super::StreamConsumer;
use crate::connection::errors::is_out_of_memory;
use crate::messages::scripts;
use crate::reply;

const OPERATION: &str = "create consumer group";
const BEGINNING: &str = "0";

impl StreamConsumer {
    /// Creates the group, and the stream if it is missing. An existing group is not changed.
    pub(super) async fn make_group(&self) -> Result<()> {
        let def = &self.shared.def;
        let has_existed = self.shared.has_existed.load(Ordering::Acquire);
        let from = self.origin().await?;
        match self.create_group(&from).await {
            Err(StoreError::Rejected { detail, .. }) if detail.contains("BUSYGROUP") => {}
            // A server that rejects writes does so even if the group exists.
            Err(StoreError::Refused { .. }) if self.has_group().await => {}
            Err(error) => return Err(error),
            Ok(_) if has_existed => {
                let stream = def.source;
                let group = def.group;
                tracing::warn!(stream, group, from, "consumer group was missing and has been recreated");
            }
            Ok(_) => {}
        }
        self.shared.has_existed.store(true, Ordering::Release);
        Ok(())
    }

    /// Sends `XGROUP CREATE`, also to a server without free memory, which must still be drained.
    async fn create_group(&self, from: &str) -> Result<Value> {
        let def = &self.shared.def;
        let mut create = redis::cmd("XGROUP");
        create.arg("CREATE").arg(def.source).arg(def.group).arg(from).arg("MKSTREAM");
        match self.connections.run(OPERATION, &create).await {
            Err(error) if is_out_of_memory(&error) => {
                let mut call = scripts::CREATE_GROUP.call_on(&[def.source]);
                call.arg(def.group).arg(from);
                self.connections.eval(OPERATION, &scripts::CREATE_GROUP, &call).await
            }
            reply => reply,
        }
    }

    async fn has_group(&self) -> bool {
        let def = &self.shared.def;
        self.connections.run(OPERATION, redis::cmd("XPENDING").arg(def.source).arg(def.group)).await.is_ok()
    }

    /// Returns where the group starts. A group that is created again starts at its first position, so that it skips no
    /// entries that were added since.
    #[deny(clippy::wildcard_enum_match_arm)]
    async fn origin(&self) -> Result<String> {
        let def = &self.shared.def;
        let known = lock(&self.shared.origin).clone();
        let is_first_call = known.is_none();
        let origin = match def.start {
            StartPosition::Beginning => BEGINNING.to_owned(),
            StartPosition::After(id) => known.unwrap_or_else(|| id.to_owned()),
            StartPosition::New => match known {
                Some(origin) => origin,
                None => self.latest().await?.unwrap_or_else(|| BEGINNING.to_owned()),
            },
            _ => unreachable!("clippy checks that every variant is named"),
        };
        *lock(&self.shared.origin) = Some(origin.clone());
        if is_first_call || origin == BEGINNING {
            return Ok(origin);
        }
        // The ids of a stream that was deleted and created again may start at a lower value.
        let ends_before_origin = self.latest().await?.is_none_or(|latest| id(&latest) < id(&origin));
        Ok(if ends_before_origin { BEGINNING.to_owned() } else { origin })
    }

    /// Returns the last id of the stream, or `None` if the stream does not exist.
    async fn latest(&self) -> Result<Option<String>> {
        let mut query = redis::cmd("XINFO");
        query.arg("STREAM").arg(self.shared.def.source);
        let fields = match self.connections.run(OPERATION, &query).await {
            Err(StoreError::Rejected { detail, .. }) if detail.contains("no such key") => return Ok(None),
            fields => reply::list(fields?).unwrap_or_default(),
        };
        let mut fields = fields.into_iter();
        while let (Some(name), Some(value)) = (fields.next(), fields.next()) {
            if matches!(&name, Value::BulkString(name) if name == b"last-generated-id") {
                return Ok(reply::text(value));
            }
        }
        Ok(None)
    }
}

/// Parses an id, for comparing.
fn id(text: &str) -> (u64, u64) {
    let (time, number) = text.split_once('-').unwrap_or((text, "0"));
    (time.parse().unwrap_or(0), number.parse().unwrap_or(0))
}

/// Returns true if the error means that the stream or the group does not exist.
pub(super) fn is_missing(error: &StoreError) -> bool {
    match error {
        StoreError::Rejected { detail, .. } | StoreError::Refused { detail, .. } => {
            let was_deleted_during_read = detail.starts_with("UNBLOCKED") && detail.contains("no longer exists");
            detail.contains("NOGROUP") || was_deleted_during_read
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn ids_are_ordered_by_number() {
        assert!(super::id("9-1") < super::id("10-0"));
        assert!(super::id("10-9") < super::id("10-10"));
        assert!(super::id("0") < super::id("0-1"));
    }
}
