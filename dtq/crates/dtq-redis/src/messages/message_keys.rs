//! Names of the keys that dtq adds to a user's stream or list. The user's key is the hash tag, so that all of them are
//! in one slot. The table uses the name `orders`. If a name already contains a hash tag, that tag is kept.
//!
//! | key | type | contains | bound | written by | drained by |
//! |---|---|---|---|---|---|
//! | `{orders}:delayed:<group>` (stream), `{orders}:delayed` (list) | zset | delayed copies, as netstrings: a random id, then the entry's names and values, or the value; by due time (ms) | delayed copies | settling | reading |
//! | `{orders}:unfinished:<group>` | set | ids of repeated deliveries whose attempt has not ended (claiming), see `stream/unfinished.rs` | pending entries | reading | settling, expiry |
//! | `{orders}:processing:<consumer>` | list | unsettled values of that consumer (reliable list) | its concurrency | reading | settling, recovery |
//! | `{orders}:deliveries:<consumer>` | hash | the same values by the ids of their deliveries, see `lua/take.lua` | its concurrency | reading | settling, recovery, leaving |
//! | `{orders}:consumers` | zset | consumers of a reliable list by their latest heartbeat (ms) | live consumers | reading, renewal | recovery, leaving |

use dtq_core::types::WorkerId;

/// The prefix of the names of dtq's consumers. Other consumers are not changed.
pub(super) const CONSUMER: &str = "dtq-";

/// Returns the consumer name of a worker.
pub(super) fn consumer(worker: &WorkerId) -> String {
    format!("{CONSUMER}{worker}")
}

/// Returns the key of the delayed copies of a stream's group.
pub(super) fn delayed_of_group(stream: &str, group: &str) -> String {
    beside(stream, &format!("delayed:{group}"))
}

/// Returns the key of a group's repeated deliveries whose attempt has not ended.
pub(super) fn unfinished(stream: &str, group: &str) -> String {
    beside(stream, &format!("unfinished:{group}"))
}

/// Returns the key of the delayed copies of a list.
pub(super) fn delayed(list: &str) -> String {
    beside(list, "delayed")
}

/// Returns the prefix of a list's processing lists.
pub(super) fn processing_of(list: &str) -> String {
    beside(list, "processing:")
}

/// Returns the prefix of the hashes with the unsettled deliveries of a list's consumers.
pub(super) fn deliveries_of(list: &str) -> String {
    beside(list, "deliveries:")
}

/// Returns the key of a list's consumers.
pub(super) fn consumers(list: &str) -> String {
    beside(list, "consumers")
}

fn beside(key: &str, what: &str) -> String {
    if has_tag(key) { format!("{key}:{what}") } else { format!("{{{key}}}:{what}") }
}

/// Returns true if the key contains a hash tag.
fn has_tag(key: &str) -> bool {
    key.split_once('{').and_then(|(_, rest)| rest.split_once('}')).is_some_and(|(tag, _)| !tag.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_share_the_slot_of_the_key_they_stand_beside() {
        assert_eq!(delayed_of_group("orders", "billing"), "{orders}:delayed:billing");
        assert_eq!(delayed("jobs"), "{jobs}:delayed");
        assert_eq!(processing_of("eu{jobs}x"), "eu{jobs}x:processing:");
        // An empty tag is no hash tag.
        assert_eq!(consumers("a{}b"), "{a{}b}:consumers");
    }
}
