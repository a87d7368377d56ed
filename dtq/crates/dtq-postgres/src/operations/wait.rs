//! Waits for work and for cancellations, without occupying a connection.

use std::time::Duration;

use dtq_core::store::positions::Positions;
use dtq_core::store::{CancellationQuery, Cancellations, Result, WaitRequest, WorkQuery};
use dtq_core::types::{QueueName, TaskId};
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};

use crate::PostgresStore;
use crate::json::object;
use crate::notifications::{Message, Subscription, Topic};

#[derive(Deserialize)]
struct Cancellation {
    log: i64,
    number: i64,
    id: TaskId,
}

impl PostgresStore {
    /// Returns for each queue the time until a claim has work. `with_checks` includes the checks for lost tasks and suspects.
    pub(super) async fn times_until_work(&self, query: &WorkQuery, with_checks: bool) -> Result<Vec<Option<Duration>>> {
        let request = object! { "claims": query.kind, "names": query.queues, "unknown": query.unknown, "with_checks": with_checks };
        let times: Vec<Option<u64>> = self.call("next_work", request).send().await?;
        Ok(times.into_iter().map(|time| time.map(Duration::from_millis)).collect())
    }

    /// Returns the queues that probably have work, or none after the timeout.
    pub(super) async fn wait_for_work(&self, wait: WaitRequest) -> Result<Vec<QueueName>> {
        let began = Instant::now();
        let time_left = || wait.timeout.saturating_sub(began.elapsed());
        let query = WorkQuery { kind: wait.kind, queues: wait.queues, unknown: wait.unknown };
        loop {
            // Subscribe before asking the store, so that work which arrives in between is not missed.
            let mut messages = self.notifications.subscribe();
            let clock_change = self.target.options.clock.next_change();
            let poll_interval = self.notifications.poll_interval();
            let pauses = Vec::from_iter(
                query.queues.iter().filter_map(|queue| self.notifications.pause_if_busy(queue, query.kind)),
            );
            let mut pause = pauses.iter().copied().chain(poll_interval).fold(time_left(), Duration::min);

            // A claim of a busy queue probably finds a task, so asking first would only add a call.
            let claims_blindly = query.queues.len() == 1 && !pauses.is_empty() && pause < time_left();
            if !claims_blindly {
                let with_checks = false;
                let times = self.times_until_work(&query, with_checks).await?;
                let mut with_work = Vec::new();
                for (queue, time) in query.queues.iter().zip(&times) {
                    if *time == Some(Duration::ZERO) {
                        with_work.push(queue.clone());
                    }
                }
                if !with_work.is_empty() || time_left().is_zero() {
                    return Ok(with_work);
                }
                pause = times.into_iter().flatten().fold(pause, Duration::min);
            }
            tokio::select! {
                biased;
                queue = next_with_work(&mut messages, &query) => if let Some(queue) = queue {
                    return Ok(vec![queue.clone()]);
                },
                () = sleep(pause) => if claims_blindly {
                    return Ok(query.queues.clone());
                } else if time_left().is_zero() {
                    return Ok(Vec::new());
                },
                () = clock_change => {}
            }
        }
    }

    pub(super) async fn wait_for_cancellations(&self, query: &CancellationQuery) -> Result<Cancellations> {
        let began = Instant::now();
        let mut positions = Positions::read(query.after.as_deref().unwrap_or_default())?;
        loop {
            let mut messages = self.notifications.subscribe();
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
            let notified =
                async { while !matches!(messages.next().await, Message::Cancellation | Message::Unknown) {} };
            let _ = timeout(self.notifications.poll_interval().unwrap_or(time_left).min(time_left), notified).await;
        }
    }
}

/// Waits for a message about one of these queues. Returns `None` if the caller must decide again how to wait.
async fn next_with_work<'a>(messages: &mut Subscription, query: &'a WorkQuery) -> Option<&'a QueueName> {
    let find =
        |topic: &Topic| query.queues.iter().find(|queue| topic.claims == query.kind && queue.as_str() == topic.queue);
    loop {
        match messages.next().await {
            Message::Work(topic) if find(&topic).is_some() => return find(&topic),
            Message::Busy { topic, .. } if find(&topic).is_some() => return None,
            Message::Unknown => return None,
            _ => {}
        }
    }
}
