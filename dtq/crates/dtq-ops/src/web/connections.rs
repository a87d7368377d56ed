//! Limits the open connections of the built-in server, so that slow clients cannot lock out probes and other visitors.
//!
//! When all slots are in use, a new connection takes the slot of the oldest unprotected one. A connection becomes
//! protected when a request on it is authenticated. Some slots are never protected, so a new connection always gets
//! one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::lock;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The maximum number of open connections.
const MAX_OPEN: usize = 512;

/// How long a new connection keeps its slot in any case. This is enough for a probe, and limits the rate of evictions.
const MIN_AGE: Duration = Duration::from_millis(100);

/// The open connections of a server.
#[derive(Clone)]
pub(super) struct Connections(Arc<Mutex<State>>);

struct State {
    slots: usize,
    /// By number, and so oldest first.
    open: BTreeMap<u64, Entry>,
    next_number: u64,
}

struct Entry {
    opened_at: Instant,
    is_protected: bool,
    evicted: CancellationToken,
}

/// The slot of one connection. It is released when it is dropped.
pub(super) struct Slot {
    connections: Connections,
    number: u64,
    evicted: CancellationToken,
}

/// Returns the number of files that the process may open, if that is limited.
pub(super) fn file_limit() -> Option<usize> {
    #[cfg(unix)]
    return rustix::process::getrlimit(rustix::process::Resource::Nofile).current?.try_into().ok();
    #[cfg(not(unix))]
    None
}

impl Connections {
    /// Leaves half of the process's files to its store and its tasks.
    pub(super) fn new(file_limit: Option<usize>) -> Self {
        let slots = file_limit.map_or(MAX_OPEN, |files| MAX_OPEN.min(files / 2));
        Self(Arc::new(Mutex::new(State { slots, open: BTreeMap::new(), next_number: 0 })))
    }

    /// Returns a slot for a new connection. If none is free, evicts another connection.
    pub(super) async fn admit(&self) -> Slot {
        loop {
            match self.try_admit() {
                Ok(slot) => return slot,
                Err(retry_at) => tokio::time::sleep_until(retry_at).await,
            }
        }
    }

    /// The error is the time at which a connection can be evicted.
    fn try_admit(&self) -> Result<Slot, Instant> {
        let now = Instant::now();
        let state = &mut *lock(&self.0);
        if state.open.len() >= state.slots
            && let Some((&number, oldest)) = state.open.iter().find(|(_, entry)| !entry.is_protected)
        {
            if now < oldest.opened_at + MIN_AGE {
                return Err(oldest.opened_at + MIN_AGE);
            }
            oldest.evicted.cancel();
            state.open.remove(&number);
        }

        let number = state.next_number;
        state.next_number += 1;
        let evicted = CancellationToken::new();
        state.open.insert(number, Entry { opened_at: now, is_protected: false, evicted: evicted.clone() });
        Ok(Slot { connections: self.clone(), number, evicted })
    }
}

impl Slot {
    /// Protects the connection from eviction, unless three quarters of the slots are protected.
    pub(super) fn protect(&self) {
        let State { slots, open, .. } = &mut *lock(&self.connections.0);
        let protected = open.values().filter(|entry| entry.is_protected).count();
        if protected < *slots * 3 / 4
            && let Some(entry) = open.get_mut(&self.number)
        {
            entry.is_protected = true;
        }
    }

    /// Completes when another connection has taken this slot.
    pub(super) async fn evicted(&self) {
        self.evicted.cancelled().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        lock(&self.connections.0).open.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_take_at_most_half_of_the_files() {
        let connections = Connections::new(Some(4));
        let slots = [connections.admit().await, connections.admit().await, connections.admit().await];
        assert_eq!(slots.each_ref().map(|slot| slot.evicted.is_cancelled()), [true, false, false]);
    }

    #[tokio::test]
    async fn authenticated_visitors_cannot_keep_all_slots() {
        let connections = Connections::new(None);
        let mut slots = Vec::new();
        for _ in 0..MAX_OPEN + 2 {
            let slot = connections.admit().await;
            slot.protect();
            slots.push(slot);
        }
        let evicted: Vec<_> = slots.iter().filter(|slot| slot.evicted.is_cancelled()).map(|slot| slot.number).collect();
        assert_eq!(evicted, [384, 385]);

        slots.remove(0);
        let _admitted = connections.admit().await;
        assert_eq!(slots.iter().filter(|slot| slot.evicted.is_cancelled()).count(), 2, "a slot was free");
    }
}
