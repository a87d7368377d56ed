//! Stream entries that were read by this subscriber and are not settled.

use std::collections::HashSet;
use std::sync::Mutex;

use bytes::Bytes;
use dtq_core::internal::lock;

/// The ids of the entries.
#[derive(Debug, Default)]
pub(super) struct Unsettled {
    ids: Mutex<HashSet<Bytes>>,
}

impl Unsettled {
    pub(super) fn insert(&self, id: Bytes) {
        lock(&self.ids).insert(id);
    }

    pub(super) fn remove(&self, id: &[u8]) {
        lock(&self.ids).remove(id);
    }

    pub(super) fn contains(&self, id: &[u8]) -> bool {
        lock(&self.ids).contains(id)
    }

    pub(super) fn all(&self) -> Vec<Bytes> {
        lock(&self.ids).iter().cloned().collect()
    }
}
