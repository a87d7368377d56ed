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
    let finding = Finding::new(Kind::OutboxUnusable, headline, format!("Relay {id} reports: {}", problem.message));
    Some(Finding { reported_remedy: Some(problem.remedy.clone()), ..finding })
}

fn failing(backlog: &Backlog) -> Option<Finding> {
    if backlog.failing == 0 {
        return None;
    }
    let headline = format!("{} in the outbox cannot be applied.", count(backlog.failing, "row"));
    let detail = backlog.last_error.as_ref().map(|error| format!("Latest error: {error}"));
    Some(Finding::new(Kind::OutboxFailing, headline, detail.unwrap_or_default()))
}

fn behind(backlog: &Backlog, relays: &[RelayInfo]) -> Option<Finding> {
    if backlog.oldest <= MAX_WAIT {
        return None;
    }
    let headline = format!("{} waiting in the outbox.", count_are(backlog.pending, "row"));
    let mut detail = format!("The oldest has waited for {}.", duration(backlog.oldest));
    if let Some(error) = relays.iter().find_map(|relay| relay.delivery_error.as_ref()) {
        detail += &format!(" Latest error: {error}");
    }
    Some(Finding::new(Kind::OutboxBehind, headline, detail))
}

fn slow(relays: &[RelayInfo]) -> Option<Finding> {
    let read_time = relays.iter().filter_map(|relay| relay.slow_read).max()?;
    let headline = format!("Reading the outbox takes {}.", duration(read_time));
    Some(Finding::new(
        Kind::OutboxSlow,
        headline,
        "That includes the wait for a connection from the pool. Relays poll less often, so tasks start later.",
    ))
}
