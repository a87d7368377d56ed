//! Lists tasks through each interface.

use anyhow::{Context, Result};
use dtq::Task;

use super::{Dtq, tasks};
use crate::features::drivers::{Listings, PAGE};
use crate::features::feature::{Feature, Interface};
use crate::ledger::note;

/// Both searches look for a `grouped` task in this group. The backlog has only plain tasks.
const WANTED_GROUP: usize = 7;

impl Dtq {
    /// Returns the field and the value of the filter.
    fn filter(&self) -> Option<(&'static str, String)> {
        match self.case.feature {
            Feature::SearchTask => Some(("task", tasks::grouped::DEF.name.to_owned())),
            Feature::SearchGroup => Some(("group", WANTED_GROUP.to_string())),
            _ => None,
        }
    }

    async fn list_in_rust(&self) -> Result<usize> {
        let tasks = match self.filter() {
            Some(("task", name)) => self.client.tasks().task(name),
            Some((_, group)) => self.client.tasks().group(group),
            None => self.client.tasks(),
        };
        let (mut listed, mut after) = (0, None);
        loop {
            let page = tasks.page(after.as_deref(), PAGE as usize).await?;
            listed += page.tasks.len();
            let Some(next) = page.next else { return Ok(listed) };
            after = Some(next);
        }
    }

    async fn list_in_sql(&self) -> Result<usize> {
        let query = match self.filter() {
            Some(("task", name)) => sqlx::query("SELECT * FROM dtq.task_records WHERE task = $1").bind(name),
            Some((_, group)) => sqlx::query("SELECT * FROM dtq.task_records WHERE group_name = $1").bind(group),
            None => sqlx::query("SELECT * FROM dtq.task_records"),
        };
        Ok(query.fetch_all(self.pool()?).await?.len())
    }

    async fn list_over_http(&self) -> Result<usize> {
        let (limit, filter) = (PAGE.to_string(), self.filter());
        let (mut listed, mut after) = (0, None::<String>);
        loop {
            let mut query = vec![("limit", limit.as_str())];
            query.extend(filter.as_ref().map(|(field, value)| (*field, value.as_str())));
            query.extend(after.as_deref().map(|after| ("after", after)));
            let page = self.http()?.get("/tasks", &query).await?;
            listed += page["items"].as_array().context("a page has no items")?.len();
            let Some(next) = page["next"].as_str() else { return Ok(listed) };
            after = Some(next.to_owned());
        }
    }

    async fn list_with_command(&self) -> Result<usize> {
        let (field, value) = self.filter().unwrap_or_else(|| ("limit", self.case.items.to_string()));
        Ok(self.command_line().run(&["list", "--json", &format!("--{field}"), &value]).await?.lines().count())
    }
}

impl Listings for Dtq {
    async fn list(&self) -> Result<usize> {
        match self.case.interface {
            Interface::Rust | Interface::Transaction => self.list_in_rust().await,
            Interface::Sql => self.list_in_sql().await,
            Interface::Http => self.list_over_http().await,
            Interface::Cli => self.list_with_command().await,
        }
    }

    async fn enqueue_match(&self) -> Result<()> {
        tasks::grouped::enqueue(WANTED_GROUP, self.case.items, note()).on(&self.client).await?;
        Ok(())
    }
}
