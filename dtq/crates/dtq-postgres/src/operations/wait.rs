//! Waits for work and for cancellations, without occupying a connection.

use std::time::Duration;

use dtq_core::store::positions::Positions;
use dtq_core::store::{CancellationQuery, Cancellations, Result, WaitRequest, WorkQuery};
use dtq_core::types::{QueueName, TaskId};
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};

use crate::PostgresStore;
use crate::json::object;
use crate::notifications::{Hint, Kind};

#[derive(Deserialize)]
struct Cancellation {
    log: i64,
    number: i64,
    id: TaskId,
}

impl PostgresStore {
    /// Returns for each queue the time until a claim has work. `with_checks` includes the checks for lost tasks and
    /// suspects.
    pub(super) async fn times_until_work(&self, query: &WorkQuery, with_checks: bool) -> Result<Vec<Option<Duration>>> {
        let request = object! {
            "claims": query.kind, "names": query.queues, "unknown": query.unknown, "with_checks": with_checks,
        };
        let times: Vec<Option<u64>> = self.call("next_work", request).send().await?;
        Ok(times.into_iter().map(|time| time.map(Duration::from_millis)).collect())
    }

    /// Returns the queues that probably have work, or none after the timeout.
    pub(super) async fn wait_for_work(&self, wait: WaitRequest) -> Result<Vec<QueueName>> {
        let began = Instant::now();
        let time_left = || wait.timeout.saturating_sub(began.elapsed());
        let query = WorkQuery { kind: wait.kind, queues: wait.queues, unknown: wait.unknown };
        let kind = Kind::from(query.kind);
        let mut is_first = true;
        loop {
            // Subscribe before asking the store, so that work which arrives in between is not missed.
            let mut messages = self.notifications.subscribe();
            let clock_change = self.target.options.clock.next_change();
            let hint = query.queues.iter().filter_map(|queue| self.notifications.take_hint(kind, queue)).max();
            let mut next_poll = self.notifications.time_to_poll(kind, &query.queues);
            let mut next_due = None;

            // The caller has just claimed, so it waits for its poll if the store is silent.
            let only_polls = std::mem::take(&mut is_first)
                && hint != Some(Hint::Announced)
                && next_poll.is_some_and(|time| time < time_left());
            if !only_polls {
                let with_checks = false;
                let times = self.times_until_work(&query, with_checks).await?;
                let with_work = query.queues.iter().zip(&times).filter(|(_, time)| **time == Some(Duration::ZERO));
                let with_work = Vec::from_iter(with_work.map(|(queue, _)| queue.clone()));
                if !with_work.is_empty() || time_left().is_zero() {
                    return Ok(with_work);
                }
                next_due = times.into_iter().flatten().min();
                next_poll = self.notifications.time_to_poll(kind, &query.queues).or(next_poll);
            }
            let pauses = [next_poll, next_due, self.notifications.poll_interval()];
            tokio::select! {
                biased;
                queue = messages.next(kind, &query.queues) => if let Some(queue) = queue {
                    return Ok(vec![queue.clone()]);
                },
                () = sleep(pauses.into_iter().flatten().fold(time_left(), Duration::min)) => {
                    if only_polls && hint == Some(Hint::HadWork) && query.queues.len() == 1 {
                        // Asking first would only add a call.
                        return Ok(query.queues.clone());
                    } else if time_left().is_zero() {
                        return Ok(Vec::new());
                    }
                }
                () = clock_change => {}
            }
        }
    }

    pub(super) async fn wait_for_cancellations(&self, query: &CancellationQuery) -> Result<Cancellations> {
        let began = Instant::now();
        let mut positions = Positions::read(query.after.as_deref().unwrap_or_default())?;
        loop {
            let mut messages = self.notifications.subscribe();
            let next_poll = self.notifications.time_to_poll(Kind::Cancellations, &query.queues);
            let found: Vec<Cancellation> =
                self.call("cancellations", object! { "queues": query.queues, "after": positions }).send().await?;
            let time_left = query.wait.saturating_sub(began.elapsed());
            if !found.is_empty() || time_left.is_zero() {
                for cancellation in &found {
                    positions.set(cancellation.log, cancellation.number);
                }
                let tasks = found.into_iter().map(|cancellation| cancellation.id).collect();
                return Ok(Cancellations { tasks, incomplete: false, next: Some(positions.to_string()) });
            }
            let pause = next_poll.into_iter().chain(self.notifications.poll_interval()).fold(time_left, Duration::min);
            let _ = timeout(pause, messages.next(Kind::Cancellations, &query.queues)).await;
        }
    }
}
