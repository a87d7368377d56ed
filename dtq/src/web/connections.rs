//! Limits the open connections of the built-in server, so that slow clients cannot lock out probes and other visitors.
//!
//! When all slots are in use, a new connection takes the slot of the oldest unprotected one. A connection becomes protected
//! when a request on it is authenticated. Some slots are never protected, so a new connection always gets one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::internal::lock;

/// The maximum number of open connections.
const MAX_OPEN: usize = 512;

/// The maximum number of protected connections.
const MAX_PROTECTED: usize = 384;

/// How long a new connection keeps its slot in any case. This is enough for a probe, and limits the rate of evictions.
const MIN_AGE: Duration = Duration::from_millis(100);

/// The open connections of a server.
#[derive(Clone, Default)]
pub(super) struct Connections(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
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

impl Connections {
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
        if state.open.len() >= MAX_OPEN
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
    /// Protects the connection from eviction, unless too many are protected.
    pub(super) fn protect(&self) {
        let open = &mut lock(&self.connections.0).open;
        let protected = open.values().filter(|entry| entry.is_protected).count();
        if let Some(entry) = open.get_mut(&self.number) {
            entry.is_protected |= protected < MAX_PROTECTED;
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
    async fn authenticated_visitors_cannot_keep_all_slots() {
        let connections = Connections::default();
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
