//! Problems that the reports of the relays show.

use std::time::Duration;

use dtq_core::types::{Backlog, RelayInfo};

use super::finding::{Finding, Kind};
use crate::common::overview::Overview;
use crate::text::phrases::{count, count_are, duration};

/// Rows that wait longer for their first delivery are a problem.
const MAX_WAIT: Duration = Duration::from_secs(60);

pub(super) fn find(overview: &Overview) -> impl Iterator<Item = Finding> {
    let backlog = overview.backlog().unwrap_or_default();
    let relays = &overview.relays;
    [unusable_database(relays), failing(&backlog), behind(&backlog, relays), slow(relays)].into_iter().flatten()
}

fn unusable_database(relays: &[RelayInfo]) -> Option<Finding> {
    let affected: Vec<_> =
        relays.iter().filter_map(|relay| Some((&relay.id, relay.database_problem.as_ref()?))).collect();
    let (id, problem) = affected.first()?;
    let headline = format!("{} of {} cannot use the outbox.", affected.len(), count(relays.len() as u64, "relay"));
    let finding = Finding::new(Kind::OutboxUnusable, headline).fact("Relay", id.to_string());
    Some(Finding { cause: Some(problem.message.clone()), reported_remedy: Some(problem.remedy.clone()), ..finding })
}

fn failing(backlog: &Backlog) -> Option<Finding> {
    if backlog.failing == 0 {
        return None;
    }
    let headline = format!("{} in the outbox cannot be applied.", count(backlog.failing, "row"));
    Some(Finding { cause: backlog.last_error.clone(), ..Finding::new(Kind::OutboxFailing, headline) })
}

fn behind(backlog: &Backlog, relays: &[RelayInfo]) -> Option<Finding> {
    if backlog.oldest <= MAX_WAIT {
        return None;
    }
    let headline = format!("{} waiting in the outbox.", count_are(backlog.pending, "row"));
    let cause = relays.iter().find_map(|relay| relay.delivery_error.clone());
    Some(Finding { cause, ..Finding::new(Kind::OutboxBehind, headline).fact("Oldest", duration(backlog.oldest)) })
}

fn slow(relays: &[RelayInfo]) -> Option<Finding> {
    let read_time = relays.iter().filter_map(|relay| relay.slow_read).max()?;
    Some(Finding::new(Kind::OutboxSlow, format!("Reading the outbox takes {}.", duration(read_time))))
}
