//! Failures: what is failing, what has failed permanently, and is it one cause or many?

use maud::{Html, html};

use crate::diagnostics::failures::{CommonError, ErrorState, Failures, MAX_SHOWN};
use crate::diagnostics::finding::Level;
use crate::text::phrases::count_are;
use crate::web::dashboard::fields::{queue_link, task_link, tasks_link};
use crate::web::dashboard::forms::error_buttons;
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{fact, head, long_fact, message, or_notice};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;

pub(in crate::web::dashboard) async fn show(visit: Visit) -> Result<Page, HttpError> {
    let failures = &visit.snapshot.failures;
    let hidden = failures.errors.len().saturating_sub(MAX_SHOWN);
    let main = html! {
        (summary(failures))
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

fn summary(failures: &Failures) -> Html {
    let (level, headline) = match failures.problems() {
        0 if failures.errors.is_empty() => (Level::Ok, "No retries and no dead letters.".to_owned()),
        0 => (Level::Ok, "No error needs attention.".to_owned()),
        1 => (Level::Problem, "1 error needs attention.".to_owned()),
        errors => (Level::Problem, format!("{errors} errors need attention.")),
    };
    head(level, &headline, html! {}, html! {})
}

fn section(visit: &Visit, error: &CommonError) -> Html {
    let shape = match error.state {
        _ if error.is_problem() => "failing",
        ErrorState::Recovering => "retrying",
        ErrorState::Paused => "paused",
        _ => "",
    };
    html! {
        section.entry {
            h2 {
                span.status.(shape) { (error.state.as_str()) }
                " in " a href=(queue_link(&error.queue)) { (error.queue) }
            }
            dl.facts {
                (long_fact(if error.pattern.is_some() { "Error" } else { "Errors such as" }, message(&error.message)))
                @for (label, value) in error.facts(visit.now()) { (fact(label, value)) }
                (fact("Open", html! {
                    a href=(task_link(&error.example)) { "the latest" } " or "
                    a href=(tasks_link(&error.filter().to_string())) { "all" }
                }))
            }
            div.actions { (error_buttons(visit, error)) }
        }
    }
}
