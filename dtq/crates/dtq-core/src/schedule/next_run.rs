//! Finds the next run of a cron expression in a time zone.
//!
//! Between two changes of a zone's offset, local time and UTC differ by a constant. So the search uses local
//! time within each of these periods. The rules for skipped and repeated times apply where two periods meet.

use super::cron::Cron;
use super::zone::Zone;

/// The maximum number of offset changes to search. Most zones have two a year, and a match is at most 40 years away.
const MAX_OFFSET_CHANGES: usize = 1_000;

/// Returns the first match after `after`. Both are seconds since the start of 1970 (UTC).
pub(super) fn next(cron: &Cron, zone: &Zone, after: i64) -> Option<i64> {
    let once = !cron.every_hour();
    let mut from = after.checked_add(1)?;
    let mut offset = zone.offset(from);
    // Local times before this one have already occurred.
    let mut seen = if once { seen_before(zone, from) } else { i64::MIN };

    for _ in 0..MAX_OFFSET_CHANGES {
        let change = zone.next_change(from);
        let found = cron.first_from((from + offset).max(seen)).map(|local| local - offset);
        let Some(change) = change else { return found };
        if let Some(found) = found.filter(|found| *found < change.at) {
            return Some(found);
        }
        let old = change.at + offset;
        let new = change.at + change.offset;
        let skips_match = || cron.first_from(old.max(seen)).is_some_and(|local| local < new);
        if once && skips_match() {
            return Some(change.at);
        }
        if once {
            seen = seen.max(old);
        }
        from = change.at;
        offset = change.offset;
    }
    None
}

/// Returns the local time at the last offset change before `from`. All earlier local times have already
/// occurred.
fn seen_before(zone: &Zone, from: i64) -> i64 {
    zone.last_change(from).map_or(i64::MIN, |change| change.at + zone.offset(change.at - 1))
}
