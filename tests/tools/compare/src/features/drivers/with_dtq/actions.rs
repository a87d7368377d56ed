//! Applies bulk actions through each interface.

use anyhow::{Result, bail};
use dtq::admin::TaskChanges;
use dtq::types::Status;
use serde_json::json;

use super::Dtq;
use super::enqueue::ONLY_GROUP;
use super::tasks::QUEUE;
use crate::features::drivers::{Actions, Driver};
use crate::features::feature::{Feature, Interface};

const PRIORITY: u8 = 9;

impl Dtq {
    async fn act_in_rust(&self) -> Result<()> {
        let tasks = self.client.queue(QUEUE).tasks();
        match self.case.feature {
            Feature::Cancel => tasks.group(ONLY_GROUP.to_string()).cancel("").await?,
            Feature::Change => tasks.group(ONLY_GROUP.to_string()).change(changes(), "").await?,
            Feature::Requeue => tasks.status(Status::Cancelled).requeue("").await?,
            _ => tasks.status(Status::Delayed).run_now("").await?,
        };
        Ok(())
    }

    async fn act_in_transaction(&self) -> Result<()> {
        let group = ONLY_GROUP.to_string();
        let tasks = self.client.queue(QUEUE).tasks().group(&group);
        let mut tx = self.pool()?.begin().await?;
        match (self.case.interface, self.case.feature) {
            (Interface::Sql, Feature::Cancel) => {
                let query = sqlx::query("SELECT dtq.cancel(task => $1, group_name => $2)");
                query.bind(self.task_name()).bind(&group).execute(&mut *tx).await?;
            }
            (_, Feature::Cancel) => tasks.cancel("").in_transaction(&mut tx).await?,
            (_, Feature::Change) => tasks.change(changes(), "").in_transaction(&mut tx).await?,
            (_, feature) => bail!("a transaction cannot apply {feature:?}"),
        }
        tx.commit().await?;
        self.await_effect().await
    }

    async fn act_over_http(&self) -> Result<()> {
        let (action, field, value) = self.action_and_filter();
        let mut body = json!({"filter": {"queue": QUEUE, field: value}});
        if self.case.feature == Feature::Change {
            body["priority"] = PRIORITY.into();
        }
        loop {
            let reply = self.http()?.post(&format!("/tasks/{action}"), body.clone()).await?;
            if reply["next"].is_null() {
                return Ok(());
            }
            body["after"] = reply["next"].clone();
            body["as_of"] = reply["as_of"].clone();
        }
    }

    async fn act_with_command(&self) -> Result<()> {
        let (action, field, value) = self.action_and_filter();
        let (flag, priority) = (format!("--{field}"), PRIORITY.to_string());
        let mut arguments = vec![action, "--queue", QUEUE, &flag, &value, "--yes"];
        if self.case.feature == Feature::Change {
            arguments.extend(["--priority", &priority]);
        }
        self.command_line().run(&arguments).await.map(drop)
    }

    /// Returns the name of the action, and the field and the value that select its tasks.
    fn action_and_filter(&self) -> (&'static str, &'static str, String) {
        match self.case.feature {
            Feature::Cancel => ("cancel", "group", ONLY_GROUP.to_string()),
            Feature::Change => ("change", "group", ONLY_GROUP.to_string()),
            Feature::Requeue => ("requeue", "status", Status::Cancelled.to_string()),
            _ => ("run-now", "status", Status::Delayed.to_string()),
        }
    }
}

fn changes() -> TaskChanges {
    TaskChanges::new().priority(PRIORITY)
}

impl Actions for Dtq {
    async fn cancel_all(&self) -> Result<()> {
        self.client.queue(QUEUE).tasks().backlog().cancel("").await?;
        Ok(())
    }

    async fn act(&self) -> Result<()> {
        match self.case.interface {
            Interface::Rust => self.act_in_rust().await,
            Interface::Transaction | Interface::Sql => self.act_in_transaction().await,
            Interface::Http => self.act_over_http().await,
            Interface::Cli => self.act_with_command().await,
        }
    }

    async fn affected(&self) -> Result<usize> {
        Ok(match self.case.feature {
            Feature::Cancel => self.stats().await?.cancelled.try_into()?,
            Feature::Change => {
                let tasks = self.client.queue(QUEUE).tasks().list(self.case.items).await?;
                tasks.iter().filter(|task| task.priority.level() == PRIORITY).count()
            }
            _ => self.stats().await?.queued.try_into()?,
        })
    }
}
