//! Shows problems with their cause, their start and their remedy.

use maud::{Markup, html};

use super::fields::{queue_link, task_link, tasks_link};
use super::forms::{Form, error_buttons, pause_or_resume, resume_task};
use super::groups::GroupButtons;
use super::parts::{Severity, excerpt, fact, next, sentence};
use super::visit::Visit;
use crate::diagnostics::failures::CommonError;
use crate::diagnostics::finding::{Finding, Kind};
use crate::text::phrases::minute;
use crate::web::visibility::values;

pub(super) fn severity(finding: &Finding) -> Severity {
    match finding.kind {
        Kind::RejectedWrites
        | Kind::Unusable
        | Kind::Unavailable
        | Kind::Unreadable
        | Kind::OutboxUnusable
        | Kind::OutboxFailing
        | Kind::NoWorker
        | Kind::Stalled
        | Kind::StalledWorker
        | Kind::BlockedWorkflow
        | Kind::HeldGroup
        | Kind::MissingKey
        | Kind::Undecodable
        | Kind::Full
        | Kind::FailingVersion
        | Kind::FailingTask => Severity::Bad,
        _ => Severity::Warning,
    }
}

/// Returns the first problem of a page.
pub(super) fn headline(visit: &Visit, finding: &Finding, buttons: Markup) -> Markup {
    let facts = html! {
        @if let Some(cause) = &finding.cause {
            (fact("Cause", html! { code { (cause.error) } " " span { "in " (cause.tasks) } }))
        }
        @if let Some(error) = &finding.error { (origin(visit, error)) }
        // The buttons of these kinds are their remedy.
        @if !matches!(finding.kind, Kind::Paused | Kind::PausedGroup | Kind::Failed | Kind::AwaitingRetry) {
            (fact("Remedy", remedy(visit, finding)))
        }
        (next(buttons))
    };
    sentence(severity(finding), &finding.headline, detail(visit, finding), facts)
}

fn remedy(visit: &Visit, finding: &Finding) -> String {
    // These remedies can name roles and tables of the database.
    if finding.kind == Kind::StoreWarning && !visit.is_operator() {
        return "ask someone with the operate role".into();
    }
    match &finding.error {
        // The buttons replace the commands.
        Some(error) if error.unfinished_saga.is_some() => {
            format!("{}, then continue each saga on its page once its other steps have ended", error.repair())
        }
        Some(error) if error.failed_steps > 0 => {
            format!("{}, then see the Failures page for any workflows that have failed as a result", error.repair())
        }
        Some(error) if error.retries.count == 0 && !error.can_requeue => error.repair(),
        Some(error) => format!("{}, then run the tasks again; a pause saves their attempts until then", error.repair()),
        None => finding.remedy(visit.site.program),
    }
}

/// Returns a further problem, on one line.
pub(super) fn line(visit: &Visit, finding: &Finding, buttons: Markup) -> Markup {
    html! {
        section.problem.(severity(finding).class()) {
            h2 {
                b { (finding.headline) } " " (detail(visit, finding))
                @if let Some(cause) = &finding.cause { " " code { (excerpt(&cause.error)) } }
                @if let (Kind::FailingVersion | Kind::FailingGroup, Some(error)) = (finding.kind, &finding.error) {
                    br; "Remedy: " (error.repair()) "."
                }
                // These have no button that leads to a remedy.
                @if matches!(finding.kind, Kind::StoreWarning | Kind::Unavailable | Kind::Unreadable | Kind::Memory) {
                    br; "Remedy: " (remedy(visit, finding))
                }
            }
            div.actions { (buttons) }
        }
    }
}

fn detail<'a>(visit: &Visit, finding: &'a Finding) -> &'a str {
    if values::shows_details(finding.kind, visit.access.role()) {
        &finding.detail
    } else {
        "Only the operate role can see the details."
    }
}

/// Returns the facts about when an error began, and which group or version its tasks share.
pub(super) fn origin(visit: &Visit, error: &CommonError) -> Markup {
    let shared = error.describe_shared();
    html! {
        @if let Some(start) = error.describe_start(visit.now()) { (fact("First seen", start)) }
        @if !shared.is_empty() { (fact("In common", shared)) }
    }
}

/// Returns the buttons that lead to the tasks or workers of a problem, or that act on its tasks.
pub(super) fn buttons(visit: &Visit, finding: &Finding) -> Markup {
    html! {
        (buttons_of_kind(visit, finding))
        @if let Some(error) = &finding.error { (error_buttons(visit, error)) }
    }
}

fn buttons_of_kind(visit: &Visit, finding: &Finding) -> Markup {
    let open = |link: &str, label: &str| html! { a.button href=(link) { (label) } };
    let queue = finding.queue.as_ref().and_then(|name| visit.queue(name));
    let latest = finding.cause.as_ref().map(|cause| &cause.latest);
    let group = finding.group.as_deref().unwrap_or_default();
    match (finding.kind, queue, latest) {
        (Kind::BlockedWorkflow, Some(queue), _) => {
            let filter = format!("queue:{} status:retrying error_kind:blocked", queue.name);
            html! { a.button.primary href=(tasks_link(&filter)) { "Open blocked workflows" } }
        }
        (Kind::HeldGroup, Some(queue), _) => html! {
            @if let Some(oldest) = queue.limits.held_groups.first() {
                a.button.primary href=(task_link(&oldest.dead_letter)) { "Open dead letter" }
            }
        },
        (Kind::PausedGroup, Some(queue), _) => GroupButtons::new(visit, &queue.name, group).resume(),
        (Kind::StoppedGroup, Some(queue), _) => GroupButtons::new(visit, &queue.name, group).remove_limits(),
        (Kind::Undecodable, Some(queue), _) => {
            open(&tasks_link(&format!("queue:{} status:delayed error_kind:undecodable", queue.name)), "Open tasks")
        }
        (Kind::MissingKey, Some(queue), _) => {
            open(&tasks_link(&format!("queue:{} status:delayed error_kind:missing_key", queue.name)), "Open tasks")
        }
        (Kind::Stopped, Some(queue), _) => html! {
            @if let Some(task) = &finding.task { (resume_task(visit, &queue.name, task)) }
        },
        (Kind::FailingForLong, ..) => open("failures", "Open failures"),
        (Kind::FailingVersion | Kind::FailingTask | Kind::FailingGroup, _, Some(id)) => {
            html! { a.button.primary href=(task_link(id)) { "Open latest failure" } }
        }
        (Kind::Failed, ..) => html! {
            @if let Some(id) = finding.error.as_ref().and_then(|error| error.dead_letters.latest.as_ref()) {
                // The page of the task shows whether the cause is gone.
                (Form::new(visit).leading_to(&task_link(id)).hidden("id", id).button("requeue", "Requeue one"))
            }
        },
        (Kind::UnknownTask, Some(queue), _) => {
            let task = finding.task.as_deref().unwrap_or_default();
            open(&tasks_link(&format!("queue:{} task:{task}", queue.name)), "Open tasks")
        }
        (
            Kind::NoWorker
            | Kind::Stalled
            | Kind::BlockedWorker
            | Kind::StalledWorker
            | Kind::LongRunning
            | Kind::MixedVersions,
            ..,
        ) => open("workers", "Open workers"),
        (Kind::UnreadableSignal | Kind::UnfinishedSaga, ..) => {
            html! { @if let Some(id) = &finding.example { (open(&task_link(id), "Open workflow")) } }
        }
        (Kind::LateSchedule, ..) => open("schedules", "Open schedules"),
        _ => html! {},
    }
}

/// Returns the button for the queue of a problem, on pages that are not about this queue.
pub(super) fn queue_button(visit: &Visit, finding: &Finding) -> Markup {
    let Some(queue) = finding.queue.as_ref().and_then(|name| visit.queue(name)) else { return html! {} };
    match finding.kind {
        Kind::Paused => pause_or_resume(visit, queue),
        Kind::Full | Kind::Expiring | Kind::Behind | Kind::Stopped | Kind::HeldGroup => {
            html! { a.button href=(queue_link(&queue.name)) { "Open " (queue.name) } }
        }
        _ => html! {},
    }
}

/// Returns the problem of a queue in a few words, after a status icon. `shape` is the CSS class of the icon.
pub(super) fn hint(visit: &Visit, finding: &Finding) -> Markup {
    let pause = finding.queue.as_ref().and_then(|name| visit.queue(name)?.limits.paused.as_ref());
    let since = match finding.kind {
        Kind::FailingVersion | Kind::FailingTask => finding.error.as_ref().and_then(|error| error.first_failure_at),
        Kind::Paused => pause.map(|pause| pause.since),
        _ => None,
    };
    let (shape, label) = match finding.kind {
        Kind::Paused => ("paused", "paused"),
        Kind::FailingVersion => ("failing", "failing version"),
        Kind::FailingGroup => ("retrying", "failing group"),
        Kind::AwaitingRetry => ("retrying", "awaiting retries"),
        Kind::NoWorker => ("failing", "no worker"),
        Kind::Stalled => ("failing", "stalled"),
        Kind::Full => ("failing", "full"),
        Kind::Stopped => ("paused", "limit is 0"),
        Kind::PausedGroup => ("paused", "paused group"),
        Kind::StoppedGroup => ("paused", "stopped group"),
        Kind::BlockedWorkflow => ("failing", "blocked workflows"),
        Kind::HeldGroup => ("failing", "held groups"),
        Kind::MissingKey => ("failing", "missing key"),
        Kind::Undecodable => ("failing", "undecodable"),
        Kind::FailingTask => ("failing", "failing task"),
        Kind::FailingForLong => ("retrying", "failing task"),
        Kind::Expiring => ("retrying", "expiring tasks"),
        Kind::Behind => ("retrying", "falling behind"),
        Kind::Failed => ("retrying", "failed earlier"),
        Kind::UnknownTask => ("retrying", "unknown task"),
        Kind::LongRunning => ("retrying", "slow tasks"),
        Kind::LateSchedule => ("retrying", "late schedule"),
        _ => ("retrying", "needs attention"),
    };
    html! {
        span.status.(shape) {
            (label) @if let Some(since) = since { span.wide { " since " (minute(since, visit.now())) } }
        }
    }
}
