//! Enqueues the tasks of a feature through each interface.

use std::ops::Range;
use std::time::Instant;

use anyhow::{Result, ensure};
use dtq::{CallMany, Secret, Task};
use serde_json::{Value, json};

use super::{Dtq, tasks};
use crate::features::drivers::until;
use crate::features::feature::{Feature, Interface};
use crate::ledger::{LIMITED_GROUPS, MAX_STALL, ORDERED_GROUPS, message, note};

/// The group of all tasks of an action, because a transaction can select tasks only by their group.
pub(super) const ONLY_GROUP: usize = 0;

const ENQUEUE: &str = "SELECT dtq.enqueue($1, arguments::jsonb, delay => make_interval(secs => $3))
    FROM unnest($2::text[]) AS arguments";

impl Dtq {
    pub(super) async fn enqueue_in_rust(&self, numbers: Range<usize>) -> Result<()> {
        let feature = self.case.feature;
        let calls = numbers.clone().map(|number| (number, note()));
        let in_groups = numbers.clone().map(|number| (self.group_of(number).unwrap_or_default(), number, note()));
        let is_inline = matches!(feature, Feature::InlineSteps | Feature::InlineFanOut);
        let workflows = numbers.clone().map(|number| (number, self.case.items_per_call(), is_inline));
        match feature {
            Feature::Retried => self.send(tasks::retried::enqueue_many(calls)).await,
            Feature::Unique => self.send(tasks::unique::enqueue_many(calls)).await,
            Feature::Idempotent => self.send(tasks::idempotent::enqueue_many(calls)).await,
            Feature::Grouped | Feature::Cancel | Feature::Change => {
                self.send(tasks::grouped::enqueue_many(in_groups)).await
            }
            Feature::Ordered => self.send(tasks::ordered::enqueue_many(in_groups)).await,
            Feature::Limited => self.send(tasks::limited::enqueue_many(in_groups)).await,
            Feature::Rated => self.send(tasks::rated::enqueue_many(calls)).await,
            Feature::Batched => self.send(tasks::batched::enqueue_many(calls)).await,
            Feature::Once => self.send(tasks::with_once::enqueue_many(calls)).await,
            Feature::Progress => self.send(tasks::with_progress::enqueue_many(calls)).await,
            Feature::Secrets => {
                self.send(tasks::with_secret::enqueue_many(calls.map(|(number, note)| (number, Secret::new(note)))))
                    .await
            }
            Feature::InlineSteps | Feature::QueuedSteps | Feature::LongChain => {
                self.send(tasks::chain::enqueue_many(workflows)).await
            }
            Feature::FanOut | Feature::LargeFanOut | Feature::InlineFanOut => {
                self.send(tasks::fan_out::enqueue_many(workflows)).await
            }
            Feature::Agent => self.send(tasks::agent::enqueue_many([(message(), self.case.items)])).await,
            Feature::Signals => {
                let handles = tasks::await_signal::enqueue_many(numbers).on(&self.client).await?;
                self.ids.lock().await.extend(handles.iter().map(|handle| handle.id().clone()));
                Ok(())
            }
            _ => self.send(tasks::plain::enqueue_many(calls)).await,
        }
    }

    async fn send<T: Task>(&self, calls: CallMany<T>) -> Result<()> {
        let mut calls = calls.on(&self.client);
        if let Some(delay) = self.case.delay() {
            calls = calls.delay(delay);
        }
        if self.case.enqueue_interface() == Interface::Transaction {
            let mut tx = self.pool()?.begin().await?;
            calls.in_transaction(&mut tx).await?;
            tx.commit().await?;
        } else {
            calls.await?;
        }
        Ok(())
    }

    pub(super) async fn enqueue_in_sql(&self, numbers: Range<usize>) -> Result<()> {
        let payloads: Vec<_> = numbers.map(|number| self.payload(number).to_string()).collect();
        let delay = self.case.delay().map(|delay| delay.as_secs_f64());
        sqlx::query(ENQUEUE).bind(self.task_name()).bind(payloads).bind(delay).execute(self.pool()?).await?;
        Ok(())
    }

    /// Waits until a worker has stored the task's definition, without which SQL refuses the task.
    pub(super) async fn await_definition(&self) -> Result<()> {
        let deadline = Instant::now() + MAX_STALL;
        until(async || {
            let mut tx = self.pool()?.begin().await?;
            let query =
                sqlx::query(ENQUEUE).bind(self.task_name()).bind([self.payload(0).to_string()]).bind(None::<f64>);
            let outcome = query.execute(&mut *tx).await;
            tx.rollback().await?;
            match outcome {
                Err(error) if Instant::now() > deadline => Err(error.into()),
                outcome => Ok(outcome.is_ok()),
            }
        })
        .await
    }

    pub(super) async fn enqueue_over_http(&self, numbers: Range<usize>) -> Result<()> {
        let call =
            |number| json!({"task": self.task_name(), "payload": self.payload(number), "delay": self.delay_text()});
        let reply = self.http()?.post("/tasks/batch", json!({"tasks": Vec::from_iter(numbers.map(call))})).await?;
        let refused = reply["items"].as_array().into_iter().flatten().find(|item| item["id"].is_null());
        ensure!(refused.is_none(), "a task was refused: {}", json!(refused));
        Ok(())
    }

    pub(super) async fn enqueue_with_commands(&self, numbers: Range<usize>) -> Result<()> {
        let delay = self.delay_text();
        for number in numbers {
            let payload = self.payload(number).to_string();
            let mut arguments = vec!["enqueue", self.task_name(), &payload];
            arguments.extend(delay.iter().flat_map(|delay| ["--delay", delay.as_str()]));
            self.command_line().run(&arguments).await?;
        }
        Ok(())
    }

    /// Returns the name of the task for the interfaces that send JSON.
    pub(super) fn task_name(&self) -> &'static str {
        match self.case.feature {
            Feature::Unique => tasks::unique::DEF.name,
            Feature::Idempotent => tasks::idempotent::DEF.name,
            Feature::Grouped | Feature::Cancel | Feature::Change => tasks::grouped::DEF.name,
            Feature::Ordered => tasks::ordered::DEF.name,
            Feature::Limited => tasks::limited::DEF.name,
            Feature::Rated => tasks::rated::DEF.name,
            Feature::Batched => tasks::batched::DEF.name,
            Feature::Secrets => tasks::with_secret::DEF.name,
            _ => tasks::plain::DEF.name,
        }
    }

    pub(super) fn payload(&self, number: usize) -> Value {
        match self.group_of(number) {
            Some(group) => json!({"group": group, "number": number, "note": note()}),
            None => json!({"number": number, "note": note()}),
        }
    }

    fn group_of(&self, number: usize) -> Option<usize> {
        match self.case.feature {
            Feature::Grouped => Some(number),
            Feature::Ordered => Some(number % ORDERED_GROUPS),
            Feature::Limited => Some(number % LIMITED_GROUPS),
            Feature::Cancel | Feature::Change => Some(ONLY_GROUP),
            _ => None,
        }
    }

    fn delay_text(&self) -> Option<String> {
        self.case.delay().map(|delay| format!("{}ms", delay.as_millis()))
    }
}
