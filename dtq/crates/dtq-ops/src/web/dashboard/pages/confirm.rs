//! Confirm: what would a bulk action change? Every such action begins here.

use std::time::Duration;

use dtq_core::store::CheckedChanges;
use dtq_core::types::{QueueName, Status};
use dtq_runtime::admin::TaskFilter;
use dtq_runtime::admin::bulk::{Action, Preview, skipped_by_reason};
use dtq_runtime::client::named_options::{OfChange, OptionSet};
use maud::{Html, html};

use super::search;
use crate::diagnostics::finding::Level;
use crate::text::phrases::{count, list, number, time_of_day};
use crate::web::Role;
use crate::web::dashboard::bulk;
use crate::web::dashboard::fields::{parse_filter, tasks_link};
use crate::web::dashboard::forms::{Field, Form, change_fields};
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{fact, head, long_fact, prose};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;

/// The count stops above this many tasks, or after this time.
const MAX_COUNTED: u64 = 10_000;
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// An action on more tasks asks for the names of their queues.
const MAX_UNNAMED: u64 = 1000;

pub(in crate::web::dashboard) async fn show(visit: Visit) -> Result<Page, HttpError> {
    visit.access.require(&[Role::Operate])?;
    // The Tasks page sends the text in its filter field, which it keeps, and which means the same as in its search.
    let text = visit.fields.text("q");
    let text = search::of_group(&visit, text).await?.unwrap_or_else(|| text.to_owned());
    let back = visit.fields.get("back").map_or_else(|| tasks_link(&text), |_| visit.fields.back());
    let page = |headline: &str, facts, form| {
        let main = html! { (head(Level::Ok, headline, facts, html! { a.button href=(back) { "Back" } })) (form) };
        Page { is_live: false, ..Page::new("", headline, main) }
    };
    let mut filter = match parse_filter(&text) {
        Ok(filter) => filter,
        Err(error) => {
            let page = page("The filter is not valid.", long_fact("Error", prose(error.detail())), html! {});
            return Ok(Page { status: error.status(), ..page });
        }
    };
    let options = Vec::from_iter(OfChange::all().map(|option| (option.name, visit.fields.text(option.name))));
    let options = Vec::from_iter(options.into_iter().filter(|(_, value)| !value.is_empty()));
    let is_change = visit.fields.text("action") == "change";
    let (action, error) = match visit.fields.action(&visit.client()) {
        Ok(action) => (action, None),
        Err(error) if is_change => (Action::Change(CheckedChanges::default()), Some(error)),
        Err(error) => return Err(error),
    };
    let statuses = statuses_for(action, &filter);
    let described = long_fact("Filter", html! { code { (filter) } });
    // The tasks that a change applies to depend on its options, so it asks for those first.
    if is_change && !statuses.is_empty() && (options.is_empty() || error.is_some()) {
        let is_submitted = visit.fields.get("priority").is_some();
        let no_option = is_submitted.then(|| HttpError::invalid("fill in at least one field"));
        let error = if options.is_empty() { no_option } else { error };
        let page = page("What should change?", described, options_form(&visit, error.as_ref()));
        return Ok(Page { status: error.map_or(page.status, |error| error.status()), ..page });
    }
    let nothing = format!("No task would be {}.", action.past_participle());
    if statuses.is_empty() {
        let suitable = Vec::from_iter(action.statuses().iter().map(ToString::to_string));
        return Ok(page(&nothing, html! { (described) (long_fact("Applies to", list(&suitable))) }, html! {}));
    }
    filter.status = statuses;
    let _permit = visit.site.search_permits.try_acquire(&visit.access)?;
    let (bulk, as_of) = bulk::begin(&visit, filter.clone(), action).await?;
    let preview = bulk.preview_within(MAX_COUNTED, TIME_LIMIT).await?;

    let total: u64 = preview.counts.values().sum();
    let tasks = match preview.is_partial {
        _ if total > MAX_COUNTED => format!("more than {}", count(MAX_COUNTED, "task")),
        true => format!("at least {}", count(total, "task")),
        false => count(total, "task"),
    };
    let facts = html! {
        (long_fact("Filter", html! { a href=(tasks_link(&filter.to_string())) { code { (filter) } } }))
        (fact("As of", time_of_day(as_of)))
        @for (name, value) in &options { (fact(name, value)) }
        (details(action, &preview))
    };
    if total == 0 && !preview.is_partial && preview.skipped.discarded == 0 && preview.skipped.refused.is_empty() {
        return Ok(page(&nothing, facts, html! {}));
    }

    let mut form = Form::bulk(&visit).leading_to(&back).hidden("filter", &filter).hidden("as_of", as_of.as_millis());
    for (name, value) in options {
        form = form.hidden(name, value);
    }
    if total > MAX_UNNAMED || preview.is_partial {
        let queues = Vec::from_iter(filter.queue.iter().map(QueueName::as_str)).join(",");
        let word = if queues.is_empty() { "all queues" } else { &queues };
        form = form.hidden("word", word).with(Field::new(format!("Type “{word}” to confirm"), "confirm").required());
    }
    let label = format!("{} {tasks}", verb(action));
    Ok(page(&format!("{label}?"), facts, form.confirmation(action.name(), &label)))
}

/// Returns the statuses of a filter to which an action applies. Cancelled, expired and failed tasks are requeued only
/// if the filter names them.
pub(super) fn statuses_for(action: Action, filter: &TaskFilter) -> Vec<Status> {
    let is_selected = |status: &Status| match &filter.status[..] {
        [] => !status.is_terminal() || *status == Status::DeadLettered,
        named => named.contains(status),
    };
    action.statuses().iter().copied().filter(is_selected).collect()
}

fn verb(action: Action) -> &'static str {
    match action {
        Action::Cancel => "Cancel",
        Action::RunNow => "Run",
        Action::Change(_) => "Change",
        Action::Requeue => "Requeue",
        Action::Discard => "Discard",
        Action::Purge | Action::PurgeBacklog => "Purge",
        Action::DropSignals => "Drop the signals of",
    }
}

/// Returns where the tasks are, and which of the matching ones the action treats differently.
fn details(action: Action, preview: &Preview) -> Html {
    let Preview { counts, skipped, after_on_failure, .. } = preview;
    let queues = Vec::from_iter(counts.iter().map(|(queue, tasks)| format!("{} in {queue}", number(*tasks))));
    let effect = match action {
        Action::RunNow => "They lose their delay or their backoff. If one fails again, it uses up an attempt.",
        Action::Change(_) => "They keep their ids. Queued tasks go to the end of their priority.",
        Action::Discard => "They leave the list of dead letters. You can still requeue each by its id.",
        Action::Purge | Action::PurgeBacklog => "Their records are deleted, which cannot be undone.",
        _ => "",
    };
    let mut left_out = skipped_by_reason(skipped);
    left_out.push((skipped.refused.len() as u64, "it is refused, or needs force"));
    html! {
        @if !queues.is_empty() { (fact("Tasks", list(&queues))) }
        @if !effect.is_empty() { (long_fact("Effect", effect)) }
        @if *after_on_failure > 0 {
            (long_fact("Not undone", format!("the on_failure task of {}", count(*after_on_failure, "task"))))
        }
        @if skipped.discarded > 0 {
            (long_fact("Discarded instead", format!("{} (superseded by a later call)", number(skipped.discarded))))
        }
        @for (tasks, reason) in left_out.into_iter().filter(|(tasks, _)| *tasks > 0) {
            (long_fact("Left out", format!("{} ({reason})", number(tasks))))
        }
    }
}

fn options_form(visit: &Visit, error: Option<&HttpError>) -> Html {
    let kept = visit.fields.iter().filter(|(name, _)| ["q", "as_of", "back"].contains(name));
    html! {
        form.confirm action="confirm" {
            p { "Leave a field empty to keep its value." }
            @if let Some(error) = error { p.bad role="alert" { (prose(error.detail())) } }
            @for (name, value) in kept { input type="hidden" name=(name) value=(value); }
            @for field in change_fields() { (field.render(Some(&visit.fields))) }
            button.primary name="action" value="change" { "Count the tasks" }
        }
    }
}
