//! Finds the next run of a cron expression in a time zone.
//!
//! Between two changes of a zone's offset, local time and UTC differ by a constant. So the search uses local
//! time within each of these periods. The rules for skipped and repeated times apply where two periods meet.

use dtq_syntax::cron::Cron;

use super::zone::Zone;

/// The maximum number of offset changes to search. Most zones have two a year, and a match is at most 40 years away.
const MAX_OFFSET_CHANGES: usize = 1_000;

/// Returns the first match after `after`. Both are seconds since the start of 1970 (UTC).
pub(super) fn next(cron: &Cron, zone: &Zone, after: i64) -> Option<i64> {
    // Only a schedule for certain hours makes up for a skipped time, and ignores a repeated one.
    let runs_once = !cron.every_hour();
    let earliest = after.checked_add(1)?;
    // An instant of the period that is searched. The first is `after` and not `earliest`, because a change exactly at
    // `earliest` may cause a run.
    let mut from = after;
    let mut offset = zone.offset(from);
    // Local times before this one have already occurred.
    let mut seen = if runs_once { seen_before(zone, from) } else { i64::MIN };

    for _ in 0..MAX_OFFSET_CHANGES {
        let local_start = (from.max(earliest) + offset).max(seen);
        let found = cron.first_from(local_start).map(|local| local - offset);
        let Some(change) = zone.next_change(from) else { return found };
        if found.is_some_and(|found| found < change.at) {
            return found;
        }

        if runs_once {
            // The clocks jump from one local time to another, such as from 02:00 to 03:00.
            let jump_from = change.at + offset;
            let jump_to = change.at + change.offset;
            seen = seen.max(jump_from);
            let skips_match = cron.first_from(seen).is_some_and(|local| local < jump_to);
            if skips_match {
                return Some(change.at);
            }
        }
        from = change.at;
        offset = change.offset;
    }
    None
}

/// Returns the local time that the clocks had reached at the last offset change up to `from`.
fn seen_before(zone: &Zone, from: i64) -> i64 {
    zone.last_change(from).map_or(i64::MIN, |change| change.at + zone.offset(change.at - 1))
}
