//! What the client does in each scenario.

use std::time::Duration;

use dtq::types::{Status, TaskId};
use dtq::{Call, Client, EnqueueError, SignalError, Task};
use futures_util::future::{join, join_all};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::functions::{APPROVED, NUMBER, Steps, booking, race, repair, sharing, tally};
use super::{Kind, Scenario};
use crate::args::Options;
use crate::plan::QUEUES;

const PAUSE: Duration = Duration::from_millis(100);

/// A scenario, and what the client knows about it.
#[derive(Debug)]
pub(crate) struct Played {
    pub(super) scenario: Scenario,
    /// Its workflows.
    pub(super) ids: Vec<TaskId>,
    /// True if a signal was sent again after an error, so that it may have arrived twice.
    pub(super) has_repeated_signal: bool,
}

/// Plays all scenarios while the faults are injected, and waits for their workflows to end.
pub(crate) async fn run_during(
    faults: impl Future<Output = anyhow::Result<()>>,
    client: &Client,
    options: &Options,
) -> anyhow::Result<Vec<Played>> {
    let new = |scenario| Played { scenario, ids: Vec::new(), has_repeated_signal: false };
    let mut all: Vec<_> = super::plan(options).into_iter().map(new).collect();
    let faults_ended = CancellationToken::new();
    let calls = join_all(all.iter_mut().map(async |played| {
        played.begin(client).await;
        faults_ended.run_until_cancelled(played.finish(client, false)).await;
        // A later fault may lose a call or the end of the workflow.
        faults_ended.cancelled().await;
        played.finish(client, options.may_lose_accepted()).await;
    }));
    let time_limit = async {
        faults.await?;
        faults_ended.cancel();
        sleep(options.drain()).await;
        anyhow::Ok(())
    };
    tokio::select! {
        _ = join(calls, faults_ended.cancelled()) => {}
        ended = time_limit => ended?,
    }
    Ok(all)
}

impl Played {
    fn steps(&self) -> Steps {
        Steps { key: self.scenario.key.clone(), queue: self.scenario.step_queue }
    }

    async fn begin(&mut self, client: &Client) {
        sleep(self.scenario.at).await;
        let steps = self.steps();
        match self.scenario.kind {
            Kind::Race { signal_after, review_ms, deadline_ms } => {
                let id = self.enqueue(client, || race::enqueue(steps.clone(), review_ms, deadline_ms)).await;
                sleep(signal_after).await;
                // It ends without the signal, too.
                drop(client.signal(&id, APPROVED, ()).await);
            }
            Kind::Tally { signals } => {
                let id = self.enqueue(client, || tally::enqueue(steps.clone(), Vec::new())).await;
                for number in (1..=signals).map(Some).chain([None]) {
                    while let Err(SignalError::Store(_)) = client.signal(&id, NUMBER, number).await {
                        self.has_repeated_signal = true;
                        sleep(PAUSE).await;
                    }
                    sleep(Duration::from_millis(30)).await;
                }
            }
            Kind::Booking { cancel_after } => {
                let id = self.enqueue(client, || booking::enqueue(steps.clone())).await;
                sleep(cancel_after).await;
                while client.cancel(&id, "planned").await.is_err() {
                    sleep(PAUSE).await;
                }
            }
            Kind::Repair => drop(self.enqueue(client, || repair::enqueue(steps.clone(), true)).await),
            Kind::SharedStep => {
                for _ in 0..2 {
                    self.enqueue(client, || sharing::enqueue(steps.clone())).await;
                }
            }
        }
    }

    /// Enqueues a workflow. The second one of a scenario goes to the next queue.
    async fn enqueue<T: Task>(&mut self, client: &Client, call: impl Fn() -> Call<T>) -> TaskId {
        let queue = QUEUES[(self.scenario.queue + self.ids.len()) % QUEUES.len()];
        let id = loop {
            match call().queue(queue).idempotency_key(self.scenario.key.as_str()).on(client).await {
                Ok(handle) => break handle.id().clone(),
                Err(EnqueueError::InProgress { id, .. }) => break id,
                Err(_) => sleep(PAUSE).await,
            }
        };
        self.ids.push(id.clone());
        id
    }

    /// Waits until the workflows have ended, and requeues the one that is designed to fail.
    async fn finish(&self, client: &Client, repeats_last_signal: bool) {
        for id in &self.ids {
            loop {
                match (client.get(id).await.map(|record| record.map(|record| record.status)), self.scenario.kind) {
                    (Ok(Some(Status::DeadLettered)), Kind::Repair) => {
                        let arguments = serde_json::json!({ "steps": self.steps(), "is_broken": false });
                        drop(client.requeue([id.clone()]).arguments(arguments.to_string()).send("repaired").await);
                    }
                    (Ok(status), _) if status.is_none_or(Status::is_terminal) => break,
                    (Ok(_), Kind::Tally { .. }) if repeats_last_signal => drop(client.signal(id, NUMBER, None).await),
                    _ => {}
                }
                sleep(2 * PAUSE).await;
            }
        }
    }
}
