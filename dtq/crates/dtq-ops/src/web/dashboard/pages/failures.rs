//! Failures: what is failing, what has failed permanently, and is it one cause or many?

use dtq_core::types::ErrorKind;
use maud::{Markup, html};

use crate::diagnostics::failures::{CommonError, ErrorState, MAX_SHOWN};
use crate::text::phrases::{ago, at_least, count, count_are, minute};
use crate::web::dashboard::fields::{queue_link, task_link, tasks_link};
use crate::web::dashboard::findings::origin;
use crate::web::dashboard::forms::error_buttons;
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{Severity, fact, or_notice, sentence};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;

pub(in crate::web::dashboard) async fn show(visit: Visit) -> Result<Page, HttpError> {
    let failures = &visit.snapshot.failures;
    let hidden = failures.errors.len().saturating_sub(MAX_SHOWN);
    let main = html! {
        (summary(&failures.errors))
        @for (queue, error) in &failures.unreadable { (or_notice(queue.as_str(), Err(error.clone()))) }
        @for error in failures.errors.iter().take(MAX_SHOWN) { (section(&visit, error)) }
        @if hidden > 0 {
            p.more {
                (count_are(hidden as u64, "rarer error")) " not shown. "
                a href=(tasks_link("status:retrying,dead_lettered")) { "Show all retries and dead letters" }
            }
        }
    };
    Ok(Page::new("Failures", "Failures", main))
}

fn summary(errors: &[CommonError]) -> Markup {
    if errors.is_empty() {
        return sentence(Severity::Plain, "No retries and no dead letters.", "", html! {});
    }
    let tasks = count(errors.iter().map(|error| error.count).sum(), "task");
    let headline = format!("{}{tasks} failed.", at_least(errors.iter().any(|error| error.is_partial)));
    let (severity, detail) = match errors.iter().filter(|error| error.state == ErrorState::Failing).count() {
        0 => (Severity::Plain, String::new()),
        1 => (Severity::Bad, "1 error needs attention.".to_owned()),
        urgent => (Severity::Bad, format!("{urgent} errors need attention.")),
    };
    sentence(severity, &headline, &detail, html! {})
}

fn section(visit: &Visit, error: &CommonError) -> Markup {
    let shape = match error.state {
        ErrorState::Failing => "failing",
        ErrorState::Recovering => "retrying",
        ErrorState::Paused => "paused",
        ErrorState::Minor | ErrorState::Old => "",
    };
    let blocked = error.describe_blocked();
    html! {
        section.ongoing {
            dl {
                dt { span.status.(shape) { (error.state.as_str()) } }
                dd {
                    a href=(task_link(&error.example)) title="Open the latest failure" {
                        code { (error.describe_error()) }
                    }
                }
                (fact("Tasks", html! {
                    a href=(tasks_link(&error.filter().to_string())) { (error.describe_tasks()) }
                    " in " a href=(queue_link(&error.queue)) { (error.queue) }
                    @if let Some(at) = error.last_failure_at {
                        " " span { "last failure " (ago(at, visit.now())) }
                    }
                    @if let Some(at) = error.last_due_at { " " span { "retries due by " (minute(at, visit.now())) } }
                }))
                // The pattern would cut off the cause, which comes last in such an error.
                @if error.kind == ErrorKind::Cleanup { (fact("Latest error", html! { code { (error.message) } })) }
                (fact("Status", error.describe_outcomes()))
                @if let Some(reason) = &error.requeue_refusal { (fact("Cannot requeue", reason)) }
                (origin(visit, error))
                @if !blocked.is_empty() { (fact("Blocking", blocked)) }
            }
            div.actions { (error_buttons(visit, error)) }
        }
    }
}
