//! Tracks whether to use Redis functions or to fall back to scripts, which work on every server.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use redis::RedisError;

use super::errors::is_unavailable_command;

/// How long scripts are used after a failure that may pass, as when a full or read-only server has refused the library.
const PAUSE_MS: u64 = 5000;

pub(super) struct FunctionSupport {
    created_at: Instant,
    /// In milliseconds since `created_at`.
    disabled_until: AtomicU64,
}

impl FunctionSupport {
    pub(super) fn new() -> Self {
        Self { created_at: Instant::now(), disabled_until: AtomicU64::new(0) }
    }

    pub(super) fn is_enabled(&self) -> bool {
        let disabled_until = self.disabled_until.load(Ordering::Relaxed);
        disabled_until == 0 || self.age_ms() >= disabled_until
    }

    /// Disables functions permanently.
    pub(super) fn disable(&self) {
        self.disabled_until.store(u64::MAX, Ordering::Relaxed);
    }

    /// Disables functions after the library could not be loaded, unless it was the connection that failed.
    pub(super) fn note_failed_load(&self, error: &RedisError) {
        if is_unavailable_command(error) {
            self.disable();
        } else if error.code().is_some() {
            self.pause();
        }
    }

    /// Disables functions for a few seconds.
    pub(super) fn pause(&self) {
        self.disabled_until.fetch_max(self.age_ms().saturating_add(PAUSE_MS), Ordering::Relaxed);
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(self.created_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
