//! A slow API that counts the calls of each customer.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// The calls that a customer may make in each second.
pub(crate) const PERMITTED: usize = 5;

/// How long an answer takes.
const LATENCY: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct Api {
    calls: Mutex<Calls>,
    called: Notify,
}

#[derive(Default)]
struct Calls {
    /// When each customer called.
    of: HashMap<u64, Vec<Instant>>,
    refused: HashMap<u64, usize>,
}

impl Api {
    fn state(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn call(&self, customer: u64) -> Result<(), &'static str> {
        let answer = self.admit(customer);
        tokio::time::sleep(LATENCY).await;
        answer
    }

    /// Refuses a call if the customer has made too many within the last second. A store and a worker add some milliseconds to
    /// the time between two calls, or take them from it, so the API permits one more.
    fn admit(&self, customer: u64) -> Result<(), &'static str> {
        let mut state = self.state();
        let now = Instant::now();
        // Every hundredth customer has used up its first second with another program.
        let is_used_up = customer % 100 == 1 && !state.refused.contains_key(&customer);
        let calls = state.of.entry(customer).or_default();
        let recent = calls.iter().rev().take_while(|time| now - **time < Duration::from_secs(1)).count();
        if is_used_up || recent > PERMITTED {
            *state.refused.entry(customer).or_default() += 1;
            return Err("429: too many calls");
        }
        calls.push(now);
        drop(state);
        self.called.notify_one();
        Ok(())
    }

    /// Waits until all customers but the first have made so many calls together.
    pub(crate) async fn served(&self, calls: u64) {
        while self
            .state()
            .of
            .iter()
            .filter(|(customer, _)| **customer > 0)
            .map(|(_, calls)| calls.len() as u64)
            .sum::<u64>()
            < calls
        {
            self.called.notified().await;
        }
    }

    /// Returns how many calls of a customer were served, and how many were refused.
    pub(crate) fn answers(&self, customer: u64) -> (usize, usize) {
        let state = self.state();
        (state.of.get(&customer).map_or(0, Vec::len), state.refused.get(&customer).copied().unwrap_or(0))
    }
}
