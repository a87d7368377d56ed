//! Schedules: did the nightly task run and succeed?

use std::time::Duration;

use dtq_core::schedule::Recurrence;
use dtq_core::store::{SCHEDULES_PER_PAGE, StoreError};
use dtq_core::types::{
    MissedRunPolicy, Period, Record, Schedule, ScheduleId, ScheduleOrigin, Status, Timestamp, Timing,
};
use dtq_runtime::admin::unavailable::Unavailable;
use dtq_runtime::client::ScheduleInfo;
use maud::{Html, html};

use crate::common::overview::read_each;
use crate::common::periods::describe_run;
use crate::common::queues::schedule_page;
use crate::diagnostics::finding::{Kind, Level};
use crate::text::phrases::{count, count_are, duration, minute, number};
use crate::web::dashboard::charts::Row;
use crate::web::dashboard::fields::{link, queue_link, schedule_link, task_link};
use crate::web::dashboard::findings;
use crate::web::dashboard::forms::Form;
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{Cell, NONE, fact, head, heads, status};
use crate::web::dashboard::timeline::{Timeline, row};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;

/// The length of the time axis. The current time is in its middle.
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Runs that are closer to each other share a mark.
const MIN_MARK_DISTANCE: Duration = Duration::from_secs(10 * 60 - 1);

pub(in crate::web::dashboard) async fn show_all(visit: Visit) -> Result<Page, HttpError> {
    let after = visit.fields.optional::<ScheduleId>("after")?;
    // The layout names the unavailable queues on every page.
    let (schedules, next) = schedule_page(&visit.client(), &[], after.as_ref(), &mut Unavailable::default()).await?;
    let table = table(&visit, &Vec::from_iter(&schedules)).await;
    let main = html! {
        (summary(&visit))
        @if !schedules.is_empty() { (table) }
        @if let Some(next) = next {
            p.more { a href=(visit.link_with(&[("after", &next.to_string())])) { "Next page" } }
        }
    };
    Ok(Page::new("Schedules", "Schedules", main))
}

fn summary(visit: &Visit) -> Html {
    if let Some(late) = visit.snapshot.findings.iter().find(|finding| finding.kind == Kind::LateSchedule) {
        return findings::lead(visit, late);
    }
    let soonest = visit.overview().queues.iter().flat_map(|queue| &queue.schedules);
    let running = soonest.filter(|info| pause(visit, &info.schedule).is_none());
    let runs: Vec<_> = running.filter_map(|info| Some((info.next?, info.schedule.spec.id.name()))).collect();
    let Some((at, name)) = runs.iter().min() else {
        let example = fact("In Rust", html! { code { r#"#[dtq::task(cron = "30 2 * * *")]"# } });
        return head(Level::Ok, "No upcoming runs.", example, html! {});
    };
    let is_counted = visit.overview().queues.iter().all(|queue| queue.schedules.len() < SCHEDULES_PER_PAGE);
    let subject = if is_counted { count_are(runs.len() as u64, "schedule") } else { "All schedules are".to_owned() };
    let headline = format!("{subject} on time.");
    head(Level::Ok, &headline, fact("Next run", format!("{name} at {}", minute(*at, visit.now()))), html! {})
}

/// Returns why a schedule does not run.
fn pause(visit: &Visit, schedule: &Schedule) -> Option<&'static str> {
    let is_queue_paused = visit.queue(schedule.spec.id.queue()).is_some_and(|queue| queue.limits.paused.is_some());
    if schedule.paused {
        Some("paused")
    } else if is_queue_paused {
        Some("in a paused queue")
    } else if !schedule.declared {
        Some("no longer declared")
    } else {
        None
    }
}

pub(in crate::web::dashboard) async fn show_one(visit: Visit) -> Result<Page, HttpError> {
    let id: ScheduleId = visit.fields.required("id")?;
    let info = visit.client().schedules().get(&id).await?;
    let info = info.ok_or_else(|| HttpError::not_found(format!("there is no schedule {id}")))?;
    let schedule = &info.schedule;
    let name = id.name();
    let (level, headline, next_run) = match pause(&visit, schedule) {
        Some(reason) => (Level::Warning, format!("{name} is {reason}."), None),
        None => (Level::Ok, format!("{name} is active."), info.next),
    };
    let table = table(&visit, &[&info]).await;
    let schedules = visit.client().schedules();
    // This program may not know the schedule's zone.
    let owed = schedules.owed(&id).await.unwrap_or_default().len() as u64;
    let buttons = buttons(&visit, schedule, schedules.last_period(&id).await.unwrap_or_default(), owed);
    let runs = recent_runs(&info, &schedules.recent(&id).await.unwrap_or_default());
    let facts = html! {
        (fact("Runs", &info.description))
        @if let Some(at) = next_run { (fact("Next run", info.local_time(at))) }
        @if owed > 0 { (fact("Owes", count(owed, "period"))) }
        (fact("Task", html! { (schedule.spec.task) " in " a href=(queue_link(id.queue())) { (id.queue()) } }))
        (fact("So far", format!("{}, {} skipped", count(schedule.enqueued, "run"), number(schedule.skipped))))
        @if schedule.origin == ScheduleOrigin::Code {
            (fact("Declared", "in the task's code; change the timing there"))
        }
    };
    Ok(Page::new("Schedules", name, html! { (head(level, &headline, facts, buttons)) (table) (runs) }))
}

fn recent_runs(info: &ScheduleInfo, runs: &[(Option<Period>, Record)]) -> Html {
    html! {
        @if !runs.is_empty() {
            table.log.runs {
                thead { tr { th { "Recent runs" } th {} th {} } }
                tbody { @for (period, task) in runs { tr {
                    td { a href=(task_link(&task.id)) { (status(task.status)) } }
                    td colspan="2" { (describe_run(info, *period, task)) }
                } } }
            }
        }
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn buttons(visit: &Visit, schedule: &Schedule, last_period: Option<Period>, owed: u64) -> Html {
    let id = schedule.spec.id.to_string();
    let form = || Form::new(visit).hidden("schedule", &schedule.spec.id);
    let (when, zone) = match &schedule.spec.timing {
        Timing::Cron { expression, zone } => (expression.clone(), zone.as_str()),
        Timing::Every(interval) => (humantime::format_duration(*interval).to_string(), Timing::UTC),
        _ => (String::new(), Timing::UTC),
    };
    html! {
        @if let Some(last) = last_period {
            @if visit.is_operator() {
                @let (from, to) = (last.start.to_string(), last.end.to_string());
                a.button href=(link("backfill", [("id", &*id), ("from", &from), ("to", &to)])) { "Run now" }
                a.button href=(link("backfill", [("id", &*id)])) { "Backfill" }
            }
        } @else {
            (form().ask("Run now", "Enqueues one task. The next run does not change.", &[("run-schedule", "Run now")]))
        }
        @if schedule.paused && owed > 0 {
            @let effect = format!("The schedule owes {}. A backfill can run skipped ones.", count(owed, "period"));
            (form().ask("Resume", &effect, &[("resume-schedule", "Run them"), ("skip-periods", "Skip them")]))
        } @else if schedule.paused {
            (form().button("resume-schedule", "Resume"))
        } @else {
            (form().ask("Pause", "No run starts until you resume the schedule.", &[("pause-schedule", "Pause")]))
        }
        @if schedule.origin == ScheduleOrigin::Client {
            @let form = form().input("When", "when", &when).input("Time zone", "zone", zone);
            (form.ask(
                "Change",
                "Enter a cron expression, or an interval such as 15m.",
                &[("change-schedule", "Change")],
            ))
        }
    }
}

async fn table(visit: &Visit, schedules: &[&ScheduleInfo]) -> Html {
    let results = read_each(schedules, |info| last_result(visit, &info.schedule)).await;
    let timeline = Timeline::starting(visit.now().minus(DAY / 2), DAY, visit.now());
    let rows = html! {
        @for (info, result) in schedules.iter().zip(results) {
            (schedule_row(visit, &timeline, info, result.ok().flatten()))
        }
    };
    let columns = html! {
        th.note colspan="2" { "When" } (heads(&["Next run", "Last run"])) th.note { "Result" } (heads(&["Late"]))
    };
    timeline.table("Schedule", columns, rows)
}

async fn last_result(visit: &Visit, schedule: &Schedule) -> Result<Option<Status>, StoreError> {
    let Some(id) = &schedule.last_task_id else { return Ok(None) };
    Ok(visit.client().get(id).await?.map(|task| task.status))
}

fn schedule_row(visit: &Visit, timeline: &Timeline, info: &ScheduleInfo, result: Option<Status>) -> Html {
    let schedule = &info.schedule;
    let now = visit.now();
    let runs = planned_runs(schedule, now);
    let pause = pause(visit, schedule);
    let mark = |at: &Timestamp| format!("M{} 30v-14", timeline.x(*at));
    let lines = [
        ("past", runs.iter().filter(|at| Some(**at) <= schedule.last_run_at).map(mark).collect()),
        ("next", runs.iter().filter(|at| **at > now && pause.is_none()).map(mark).collect()),
    ];
    let name = html! {
        a href=(schedule_link(&schedule.spec.id)) { (schedule.spec.id.name()) }
        @if let Some(reason) = pause { small { span.status.paused { (reason) } } }
    };
    let late = info.next.map(|next| now.since(next)).filter(|late| late.as_secs() > 0);
    let level = (late > Some(MissedRunPolicy::GRACE_PERIOD)).then_some(Level::Problem);
    let cells = html! {
        td.note colspan="2" title=(info.description) { (info.description) }
        (local_time(info, info.next, now).on_phones("next")) (local_time(info, schedule.last_run_at, now))
        td.note.key {
            @if let (Some(id), Some(result)) = (&schedule.last_task_id, result) {
                a href=(task_link(id)) { (status(result)) }
            } @else {
                span.zero { (NONE) }
            }
        }
        (Cell::text(late.map_or("0".into(), duration)).coloured(level))
    };
    let kind = if pause.is_some() { Row::DEEP } else { Row::PLAIN };
    row(kind, name, timeline.lines(kind, lines), cells)
}

/// Shows a time in the schedule's zone, or only its day unless it is near.
fn local_time(info: &ScheduleInfo, at: Option<Timestamp>, now: Timestamp) -> Cell {
    let local = at.map(|at| info.local_time(at)).filter(|text| !text.ends_with('Z'));
    let Some(local) = local else { return Cell::time(at, now) };
    let is_near = at.is_some_and(|at| at.since(now).max(now.since(at)) < DAY);
    Cell::text(local.split(' ').nth(is_near.into()).unwrap_or_default().to_owned()).tooltip(local)
}

/// Computes the runs on the time axis. The store keeps only the last one.
fn planned_runs(schedule: &Schedule, now: Timestamp) -> Vec<Timestamp> {
    let Ok(recurrence) = Recurrence::from_timing(&schedule.spec.timing) else { return Vec::new() };
    let first = recurrence.next_after(now.minus(DAY / 2).max(schedule.since));
    // The distance is a second short of ten minutes, so that `next_after` still finds a run exactly ten minutes later.
    let runs = std::iter::successors(first, |run| recurrence.next_after(run.plus(MIN_MARK_DISTANCE)));
    runs.take_while(|run| *run < now.plus(DAY / 2)).collect()
}
