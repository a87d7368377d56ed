//! Adds schedules through each interface, and makes each of them due exactly once.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use dtq::{NewSchedule, Recurrence};
use serde_json::json;

use super::{Dtq, tasks};
use crate::features::drivers::{CALLERS, call_each};
use crate::features::feature::Interface;
use crate::ledger::note;

/// The intervals in seconds that no case outlasts, up to a month.
const LONG_INTERVALS: Range<u64> = 3600..30 * 86_400;

impl Dtq {
    /// Adds schedules that are due after a second.
    pub(super) async fn add_schedules(&self, numbers: Range<usize>) -> Result<()> {
        call_each(numbers, self.callers(), async |number| {
            let (name, task) = (name_of(number), self.task_name());
            match self.case.interface {
                Interface::Http => {
                    let schedule = json!({"name": name, "task": task, "payload": self.payload(number), "every": "1s"});
                    self.http()?.post("/schedules", schedule).await?;
                }
                Interface::Cli => {
                    let payload = self.payload(number).to_string();
                    self.command_line().run(&["schedule", "add", &name, task, &payload, "--every", "1s"]).await?;
                }
                _ => drop(self.client.schedules().add(schedule(number, 1)?).await?),
            }
            Ok(())
        })
        .await
    }

    /// Gives all schedules a long interval that has just ended. A change keeps the runs that are due.
    pub(super) async fn make_schedules_due_once(&self) -> Result<()> {
        let interval = loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            // Intervals count from 1970.
            let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
            if let Some(interval) = LONG_INTERVALS.into_iter().find(|&interval| now.is_multiple_of(interval)) {
                break interval;
            }
        };
        let change = async |number| Ok(self.client.schedules().change(schedule(number, interval)?).await?);
        call_each(0..self.case.items, CALLERS, change).await
    }
}

fn name_of(number: usize) -> String {
    format!("item-{number}")
}

fn schedule(number: usize, seconds: u64) -> Result<NewSchedule> {
    let recurrence = Recurrence::every(Duration::from_secs(seconds))?;
    Ok(NewSchedule::new(&name_of(number), recurrence, &tasks::plain::enqueue(number, note()))?)
}
