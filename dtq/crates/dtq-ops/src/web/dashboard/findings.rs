//! Shows findings with their cause, their figures and their remedy.

use maud::{Html, html};

use super::fields::{queue_link, task_link, tasks_link};
use super::forms::{Form, error_buttons, pause_or_resume, resume_task};
use super::groups::GroupButtons;
use super::parts::{colour, fact, head, long_fact, message, prose};
use super::visit::Visit;
use crate::diagnostics::finding::{Finding, Kind, Level};
use crate::web::visibility::values;

/// Returns a finding as the head of a page.
pub(super) fn lead(visit: &Visit, finding: &Finding) -> Html {
    head(finding.level, &finding.headline, facts(visit, finding), buttons(visit, finding))
}

/// Returns a further finding.
pub(super) fn entry(visit: &Visit, finding: &Finding) -> Html {
    html! {
        section.entry {
            h2.(colour(finding.level)) { (finding.headline) }
            dl.facts { (facts(visit, finding)) }
            div.actions { (buttons(visit, finding)) }
        }
    }
}

fn facts(visit: &Visit, finding: &Finding) -> Html {
    html! {
        @if values::shows_details(finding.kind, visit.access.role()) {
            @if let Some(cause) = &finding.cause { (long_fact("Error", message(cause))) }
            @for (label, value) in &finding.facts { (fact(label, value)) }
            @if let Some(id) = &finding.example { (fact("Example", html! { a href=(task_link(id)) { (id) } })) }
        } @else {
            (long_fact("Error", "Only the operate role can see it."))
        }
        @if let Some(remedy) = remedy(visit, finding) { (long_fact("Remedy", prose(&remedy))) }
    }
}

/// Returns the part of the remedy that no button does.
fn remedy(visit: &Visit, finding: &Finding) -> Option<String> {
    match (finding.kind, &finding.error) {
        // These remedies can name roles and tables of the database.
        (Kind::StoreStalled | Kind::StoreWarning, _) if !visit.is_operator() => None,
        (Kind::DeadLetters | Kind::AwaitingRetry | Kind::FailingGroups, _) => None,
        (Kind::Paused | Kind::PausedGroup | Kind::Stopped | Kind::StoppedGroup, _) => {
            finding.reported_remedy.as_ref().map(|repair| format!("{repair} before you resume"))
        }
        (Kind::UnfinishedSaga, _) => Some("fix the cause, then continue each saga on its page".to_owned()),
        (_, Some(error)) => error.specific_repair(),
        (_, None) => finding.remedy(visit.site.program),
    }
}

/// Returns the buttons that lead to the tasks or workers of a problem, or that act on its tasks.
fn buttons(visit: &Visit, finding: &Finding) -> Html {
    html! {
        (buttons_of_kind(visit, finding))
        @if let Some(error) = &finding.error { (error_buttons(visit, error)) }
    }
}

fn buttons_of_kind(visit: &Visit, finding: &Finding) -> Html {
    let open = |link: &str, label: &str| html! { @if link != visit.here { a.button href=(link) { (label) } } };
    let queue = finding.queue.as_ref().and_then(|name| visit.queue(name));
    let groups = |queue| GroupButtons::new(visit, queue, &finding.groups);
    let Some(queue) = queue else {
        let is_about_workers = matches!(finding.kind, Kind::BlockedWorker | Kind::StalledWorker | Kind::MixedVersions);
        return html! { @if is_about_workers { (open("workers", "Open workers")) } };
    };
    let tasks = |filter: &str| open(&tasks_link(&format!("queue:{} {filter}", queue.name)), "Open tasks");
    match (finding.kind, &finding.task) {
        (Kind::BlockedWorkflow, _) => tasks("status:retrying error_kind:blocked"),
        (Kind::UnfinishedSaga, _) if finding.error.is_none() => tasks("status:dead_lettered error_kind:cleanup"),
        (Kind::Undecodable, _) => tasks("status:delayed error_kind:undecodable"),
        (Kind::MissingKey, _) => tasks("status:delayed error_kind:missing_key"),
        (Kind::UnknownTask, Some(task)) => tasks(&format!("task:{task}")),
        (Kind::Paused, _) => pause_or_resume(visit, queue),
        (Kind::Stopped, Some(task)) => resume_task(visit, &queue.name, task),
        (Kind::FailingGroups, _) => groups(&queue.name).pause(),
        (Kind::PausedGroup, _) => groups(&queue.name).resume(),
        (Kind::StoppedGroup, _) => groups(&queue.name).remove_limits(),
        (Kind::DeadLetters, _) => html! {
            @if let Some(id) = finding.error.as_ref().and_then(|error| error.dead_letters.latest.as_ref()) {
                // The page of the task shows whether the cause is gone.
                (Form::new(visit).leading_to(&task_link(id)).hidden("id", id).button("requeue", "Requeue one"))
            }
        },
        (Kind::NoWorker | Kind::Stalled | Kind::LongRunning, _) => open("workers", "Open workers"),
        (Kind::LateSchedule, _) => open("schedules", "Open schedules"),
        (Kind::Full | Kind::Expiring | Kind::Behind | Kind::Stopped | Kind::HeldGroup, _) => {
            open(&queue_link(&queue.name), &format!("Open {}", queue.name))
        }
        _ => html! {},
    }
}

/// Returns the problem or the warning of a queue in a few words, after a status icon.
pub(super) fn hint(finding: &Finding) -> Html {
    let shape = match (finding.level, finding.kind) {
        (Level::Problem, _) => "failing",
        (_, Kind::Paused | Kind::Stopped) => "paused",
        _ => "retrying",
    };
    html! { @if finding.level < Level::Note { span.status.(shape) { (finding.kind.label()) } } }
}
