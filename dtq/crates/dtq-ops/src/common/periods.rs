//! What a backfill would run.

use dtq_core::internal::times::TimeBound;
use dtq_core::types::{Period, Record, ScheduleId};
use dtq_runtime::client::{ScheduleError, ScheduleInfo, Schedules};

use crate::text::phrases::{count, number};

/// The periods of a past range.
pub(crate) struct Preview {
    pub(crate) info: ScheduleInfo,
    /// Those that would run.
    pub(crate) periods: Vec<Period>,
    /// How many in the range have already had a task.
    pub(crate) have_run: usize,
    /// The range of the whole periods, if any would run. Unlike an age, it does not move until the confirmation.
    pub(crate) range: Option<Period>,
    /// True if those that have had a task would run again.
    again: bool,
}

impl Preview {
    pub(crate) async fn read(
        schedules: &Schedules,
        id: &ScheduleId,
        (from, to): (TimeBound, TimeBound),
        again: bool,
    ) -> Result<Self, ScheduleError> {
        let info = schedules.get(id).await?.ok_or_else(|| ScheduleError::NotFound(id.clone()))?;
        let open = schedules.clone().again(false).periods(id, from, to).await?;
        let all = schedules.clone().again(true).periods(id, from, to).await?;
        let have_run = all.iter().filter(|period| open.binary_search(period).is_err()).count();
        let range = all.first().zip(all.last()).map(|(first, last)| Period::new(first.start, last.end));
        let periods = if again { all } else { open };
        Ok(Self { info, range: range.filter(|_| !periods.is_empty()), periods, have_run, again })
    }

    pub(crate) fn headline(&self) -> String {
        let runs =
            format!("This runs {} of {}", count(self.periods.len() as u64, "period"), self.info.schedule.spec.id);
        match number(self.have_run as u64) {
            _ if self.have_run == 0 => format!("{runs}."),
            have_run if self.again => format!("{runs}, which includes {have_run} that already had a task."),
            have_run => format!("{runs}, and skips {have_run} that already had a task."),
        }
    }
}

/// Formats a period in the zone of its schedule.
pub(crate) fn describe(info: &ScheduleInfo, period: Period) -> String {
    format!("{} to {}", info.local_time(period.start), info.local_time(period.end))
}

/// Formats the period of a run, or else the time at which it was enqueued.
pub(crate) fn describe_run(info: &ScheduleInfo, period: Option<Period>, task: &Record) -> String {
    period.map_or_else(|| info.local_time(task.enqueued_at), |period| describe(info, period))
}

/// Formats the first and the last periods of a list, one for each line.
pub(crate) fn lines(info: &ScheduleInfo, periods: &[Period]) -> Vec<String> {
    const SHOWN: usize = 32;
    let line = |period: &Period| describe(info, *period);
    match periods {
        [first @ .., last] if periods.len() > SHOWN => {
            let more = format!("and {} more, up to", number((periods.len() - SHOWN) as u64));
            first.iter().take(SHOWN - 1).map(line).chain([more, line(last)]).collect()
        }
        _ => periods.iter().map(line).collect(),
    }
}
