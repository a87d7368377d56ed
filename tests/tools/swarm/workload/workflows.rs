//! The workflows, and the calls that signal, cancel and requeue them. `checks/workflows.rs` has their expected
//! outcomes.

use std::fs::File;
use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq::{Idempotency, KeyLookup, SignalCall, SignalError};
use futures_util::future::{join, try_join, try_join_all};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{Item, NEVER};
use crate::database::Database;
use crate::handlers::{Behavior, Job, inline_work, needs_file, simple, work};
use crate::ledger::{Accepted, Event, Promise};
use crate::plan::Store;
use crate::run::{Run, eventually};

const APPROVED: Signal<()> = Signal::new("approved");
/// A number to count, or `None` after the last one.
const NUMBER: Signal<Option<u32>> = Signal::new("number");

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Scenario {
    /// Calls this many steps in several queues. Some of these workflows are cancelled.
    FanOut(u32),
    /// The same with inline steps, of which every third fails once.
    Inline(u32),
    /// A signal and a step race against a timer.
    Race,
    /// Receives this many signals, and continues as new after every second one.
    Tally(u32),
    /// Is cancelled at a random time, and compensates for its first step unless its pivot has started.
    Booking,
    /// The same, but it is cancelled before its pivot is due.
    Compensation,
    /// Fails, and is restarted with other arguments.
    Repair,
    /// Fails, and is requeued with the same arguments.
    Requeue,
    /// Calls a step with the same key as another workflow.
    SharedStep,
}

pub(crate) fn register(app: &mut App) -> &mut App {
    app.register::<fan_out>().register::<race>().register::<tally>().register::<booking>();
    app.register::<repair>().register::<requeued>().register::<sharing>().register::<inline>()
}

/// The key of a workflow, and the options of its steps.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Steps {
    key: String,
    queue: String,
    max_attempts: u32,
    max_crashes: u32,
    retention: Duration,
}

impl Steps {
    fn key_of(&self, name: &str) -> String {
        format!("{}/{name}", self.key)
    }

    fn options<T: Task>(&self, call: Call<T>) -> Call<T> {
        call.queue(&self.queue).max_attempts(self.max_attempts).max_crashes(self.max_crashes).retention(self.retention)
    }

    fn behaving(&self, name: &str, behavior: Behavior) -> Call<work> {
        self.options(work::enqueue(Job { key: self.key_of(name), millis: 80, behavior }))
    }

    fn call(&self, name: &str) -> Call<work> {
        self.behaving(name, Behavior::Succeeds)
    }
}

/// Calls the first half of its steps at the same time, and the others one after another. Returns their results.
#[dtq::task]
async fn fan_out(flow: &Flow, steps: Steps, count: u32) -> Result<Vec<String>, TaskError> {
    let step =
        |n: u32| flow.run(steps.call(&n.to_string()).queue(["main", "other", steps.queue.as_str()][n as usize % 3]));
    let mut tokens = try_join_all((0..count / 2).map(step)).await?;
    for n in count / 2..count {
        tokens.push(step(n).await?);
    }
    Ok(tokens)
}

/// Like `fan_out`, with inline steps.
#[dtq::task]
async fn inline(flow: &Flow, steps: Steps, count: u32) -> Result<Vec<String>, TaskError> {
    let step = |n: u32| {
        let behavior = if n % 3 == 2 { Behavior::Fails(1) } else { Behavior::Succeeds };
        let call = inline_work::enqueue(Job { key: steps.key_of(&n.to_string()), millis: 80, behavior });
        flow.run(call.max_attempts(steps.max_attempts).max_crashes(steps.max_crashes))
    };
    let mut tokens = try_join_all((0..count / 2).map(step)).await?;
    for n in count / 2..count {
        tokens.push(step(n).await?);
    }
    Ok(tokens)
}

/// Ships an order that is approved or reviewed in time, or both, and refunds any other. Returns the name of that step.
#[dtq::task]
async fn race(
    flow: &Flow,
    steps: Steps,
    needs_both: bool,
    review: Duration,
    deadline: Duration,
) -> Result<String, TaskError> {
    let _reminder = flow.run(steps.call("reminder").delay(NEVER));
    let (approved, reviewed) = (flow.signal(APPROVED), flow.run(steps.call("review").delay(review)));
    let decision = if needs_both {
        dtq::select! {
            ((), reviewed) = join(approved, reviewed) => reviewed.map(|_| "ship")?,
            () = flow.sleep(deadline) => "refund",
        }
    } else {
        dtq::select! {
            () = approved => "ship",
            reviewed = reviewed => reviewed.map(|_| "ship")?,
            () = flow.sleep(deadline) => "refund",
        }
    };
    flow.run(steps.call(decision)).await?;
    flow.sleep(Duration::from_millis(200)).await;
    Ok(decision.to_owned())
}

/// Returns the numbers that it has received.
#[dtq::task]
async fn tally(flow: &Flow, steps: Steps, numbers: Vec<u32>) -> Result<Vec<u32>, TaskError> {
    let mut numbers = numbers;
    for _ in 0..2 {
        let Some(number) = flow.signal(NUMBER).await else { return Ok(numbers) };
        numbers.push(number);
    }
    flow.run(steps.call(&format!("count-{}", numbers.len()))).await?;
    flow.continue_as_new(tally::enqueue(steps, numbers)).await
}

#[dtq::task]
async fn booking(flow: &Flow, steps: Steps, ship_after: Duration) -> Result<(), TaskError> {
    let refund = steps.call("refund");
    flow.run(steps.call("charge")).named("charge").compensate_with(|_| refund).await?;
    flow.run(steps.call("ship").delay(ship_after)).named("ship").pivot().await?;
    Ok(())
}

/// Fails because of its first step, until a restart changes its arguments.
#[dtq::task]
async fn repair(flow: &Flow, steps: Steps, is_broken: bool) -> Result<(), TaskError> {
    let check = if is_broken { steps.behaving("broken", Behavior::Rejected) } else { steps.call("repaired") };
    flow.run(check).await?;
    flow.run(steps.call("charge")).await?;
    flow.run(steps.call("ship")).await?;
    Ok(())
}

/// Fails until its file exists, which cancels the parallel step. The requeue may repeat that step, so its attempts are
/// not recorded.
#[dtq::task]
async fn requeued(flow: &Flow, steps: Steps) -> Result<(), TaskError> {
    let parallel = flow.run(steps.options(simple::enqueue(steps.key_of("parallel"), 50)));
    try_join(flow.run(steps.options(needs_file::enqueue(steps.key.clone()))), parallel).await?;
    flow.run(steps.call("ship")).await?;
    Ok(())
}

/// Returns the result of a step that another workflow calls, too.
#[dtq::task]
async fn sharing(flow: &Flow, steps: Steps) -> Result<String, TaskError> {
    let key = Idempotency::new(steps.key_of("shared")).keep(steps.retention);
    Ok(flow.run(steps.call("shared").idempotency_key(key)).await?)
}

impl Run {
    /// Starts a workflow of each scenario, and attends to the earlier ones.
    pub(super) async fn start_workflows(&self, item: &Item) -> anyhow::Result<()> {
        use Scenario::*;
        let count = item.variant + 1;
        let scenarios = [
            FanOut(count),
            Inline(count + 2),
            Race,
            Race,
            Tally(count + 2),
            Booking,
            Compensation,
            Repair,
            Requeue,
            SharedStep,
        ];
        let plays =
            scenarios.into_iter().enumerate().map(|(n, scenario)| self.play(scenario, format!("{}.{n}", item.key)));
        let started = try_join_all(plays).await?;
        let mut open = self.open_workflows.lock().await;
        open.extend(started);
        // If this fails, the next item or the final checks repeat it.
        drop(self.attend_to_workflows(&mut open).await);
        Ok(())
    }

    async fn play(&self, scenario: Scenario, key: String) -> anyhow::Result<Accepted> {
        let mut rng = self.plan.rng(&key);
        let [soon, review, deadline] = [900, 1_500, 800].map(|limit| Duration::from_millis(rng.u64(..limit)));
        let (steps, coin) = (self.steps(&key), rng.bool());
        let steps = || steps.clone();
        let accepted = match scenario {
            Scenario::FanOut(count) => self.begin(&key, scenario, || fan_out::enqueue(steps(), count)).await?,
            Scenario::Inline(count) => self.begin(&key, scenario, || inline::enqueue(steps(), count)).await?,
            Scenario::Race => self.begin(&key, scenario, || race::enqueue(steps(), coin, review, deadline)).await?,
            Scenario::Tally(_) => self.begin(&key, scenario, || tally::enqueue(steps(), Vec::new())).await?,
            Scenario::Booking => self.begin(&key, scenario, || booking::enqueue(steps(), deadline / 2)).await?,
            Scenario::Compensation => self.begin(&key, scenario, || booking::enqueue(steps(), NEVER)).await?,
            Scenario::Repair => self.begin(&key, scenario, || repair::enqueue(steps(), true)).await?,
            Scenario::Requeue => self.begin(&key, scenario, || requeued::enqueue(steps())).await?,
            Scenario::SharedStep => {
                self.begin(&format!("{key}/twin"), scenario, || sharing::enqueue(steps())).await?;
                self.begin(&key, scenario, || sharing::enqueue(steps())).await?
            }
        };
        let id = &accepted.id;
        match scenario {
            Scenario::FanOut(_) | Scenario::Inline(_) if rng.u8(..4) == 0 => {
                self.caller().cancel(&accepted, soon / 8).await?;
            }
            Scenario::Booking => self.caller().cancel(&accepted, soon).await?,
            Scenario::Race => {
                sleep(soon).await;
                self.signal(id, || self.client.signal(id, APPROVED, ())).await?;
            }
            Scenario::Tally(count) => {
                for number in (1..=count).map(Some).chain([None]) {
                    self.count(&accepted, number).await?;
                    sleep(Duration::from_millis(30)).await;
                }
            }
            _ => {}
        }
        Ok(accepted)
    }

    fn random_queue(&self, purpose: &str) -> &'static str {
        let queues = self.plan.queues();
        queues[self.plan.rng(purpose).usize(..queues.len())]
    }

    fn steps(&self, key: &str) -> Steps {
        let queue = self.random_queue(&format!("steps of {key}")).to_owned();
        Steps {
            key: key.to_owned(),
            queue,
            max_attempts: self.plan.max_attempts(),
            max_crashes: self.plan.max_crashes(),
            retention: self.plan.retention(),
        }
    }

    async fn begin<T: Task>(
        &self,
        key: &str,
        scenario: Scenario,
        call: impl Fn() -> Call<T>,
    ) -> anyhow::Result<Accepted> {
        let (caller, queue) = (self.caller(), self.random_queue(&format!("queue of {key}")));
        caller
            .promise(key, Promise::Workflow(scenario), || call().queue(queue).idempotency_key(caller.idempotency(key)))
            .await
    }

    /// Sends a signal. The workflow may have ended without it, or after an earlier call whose reply was lost.
    async fn signal<T: Serialize>(&self, id: &TaskId, call: impl Fn() -> SignalCall<T>) -> anyhow::Result<()> {
        let unless_ended = |result| match result {
            Err(SignalError::Finished { .. } | SignalError::NotFound { .. }) => Ok(()),
            result => result,
        };
        let send = async || {
            let Some(database) = Database::sometimes() else { return Ok(unless_ended(call().await)?) };
            let mut tx = database.begin().await?;
            unless_ended(call().in_transaction(&mut tx).await)?;
            anyhow::Ok(tx.commit().await?)
        };
        eventually(async || send().await.inspect_err(|_| self.ledger.write(Event::SignalRepeated(id.clone())))).await
    }

    /// Sends a number to a tally. On Postgres, it also finds the workflow by its key.
    async fn count(&self, Accepted { key, id, .. }: &Accepted, number: Option<u32>) -> anyhow::Result<()> {
        let (client, queue) = (&self.client, id.queue().as_str());
        let call = || match (self.plan.store, fastrand::u8(..2)) {
            (Store::Postgres, 0) => KeyLookup::<tally>::new(key).queue(queue).on(client).signal(NUMBER, number),
            _ => client.signal(id, NUMBER, number),
        };
        self.signal(id, call).await
    }

    /// Cancels and requeues the workflows that are ready for it, and removes those that need nothing more. It may be
    /// repeated, because a failover can lose each action.
    pub(crate) async fn attend_to_workflows(&self, open: &mut Vec<Accepted>) -> anyhow::Result<()> {
        let mut still_open = try_join_all(open.iter().map(|workflow| self.attend_to(workflow))).await?.into_iter();
        open.retain(|_| still_open.next() == Some(true));
        Ok(())
    }

    /// Returns false if the workflow needs nothing more.
    async fn attend_to(&self, accepted: &Accepted) -> anyhow::Result<bool> {
        use Scenario::*;
        let Accepted { key, id, promise, .. } = accepted;
        let Promise::Workflow(scenario @ (Compensation | Repair | Requeue | Tally(_))) = promise else {
            return Ok(false);
        };
        let Some(record) = self.client.get(id).await? else { return Ok(false) };
        match (scenario, record.status) {
            (Compensation, Status::Waiting)
                if self.client.history(id).await?.steps().any(|step| step.name == "ship") =>
            {
                self.caller().cancel(accepted, Duration::ZERO).await?;
            }
            (Repair, Status::DeadLettered) => {
                let arguments = serde_json::json!({ "steps": self.steps(key), "is_broken": false });
                self.client
                    .requeue([id.clone()])
                    .arguments(arguments.to_string())
                    .restart()
                    .force()
                    .send("swarm")
                    .await?;
            }
            (Requeue, Status::DeadLettered) => {
                File::create(self.folder.join(key))?;
                self.client.requeue([id.clone()]).send("swarm").await?;
            }
            (Tally(_), Status::Waiting) if self.plan.may_lose_accepted() => self.count(accepted, None).await?,
            (_, status) => return Ok(!status.is_terminal()),
        }
        Ok(true)
    }
}
