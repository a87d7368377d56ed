//! The tables of a queue's groups, with the forms that pause or limit one group.

use dtq_core::store::StoreError;
use dtq_core::types::{GroupOverride, QueueName};
use maud::{Html, html};

use super::fields::Fields;
use super::forms::{Field, Form};
use super::parts::{Cell, heads};
use super::visit::Visit;
use crate::common::groups;
use crate::common::overview::QueueState;
use crate::text::phrases::{by_actor, count, group_name, list, minute, number, own_limits};

/// The number of overrides on a page.
const ROWS: usize = 20;

/// Returns the table of the groups with the most ready tasks.
pub(super) fn busiest(visit: &Visit, queue: &QueueState) -> Html {
    let groups = groups::busiest(&queue.limits);
    html! {
        @if !groups.is_empty() {
            table.overrides {
                thead { tr { th { "Group" } th { "Task" } (heads(&["Queued", "Rate limited until"])) th {} } }
                tbody { @for (task, group) in groups { tr {
                    th title=(group.group) { (group_name(&group.group)) } td { (task.task) }
                    (Cell::number(group.queued)) (Cell::time(group.rate_limited_until, visit.now()))
                    td.n {
                        @if queue.groups.is_paused(&group.group) {
                            span.status.paused { "paused" }
                        } @else {
                            (GroupButtons::in_table(visit, &queue.name, &group.group).pause())
                        }
                    }
                } } }
            }
        }
    }
}

/// Returns a page of the groups that are paused or have their own limits.
pub(super) async fn overrides(visit: &Visit, queue: &QueueState) -> Result<Html, StoreError> {
    let total = queue.limits.overridden_group_count;
    if total == 0 {
        return Ok(html! {});
    }
    let after = visit.fields.get("after").filter(|after| !after.is_empty());
    let (page, next) = groups::page(&visit.client().queue(&queue.name), after, ROWS).await?;
    Ok(html! {
        table.overrides {
            thead {
                tr {
                    th { (count(total, "overridden group")) } th colspan="2" { "Override" } (heads(&["Queued"])) th {}
                }
            }
            tbody { @for own in &page { (override_row(visit, queue, own)) } }
        }
        p.more {
            @if after.is_some() { a href=(visit.link_with(&[("after", "")])) { "First groups" } " " }
            @if let Some(next) = &next { a href=(visit.link_with(&[("after", next)])) { "Next groups" } }
        }
    })
}

fn override_row(visit: &Visit, queue: &QueueState, own: &GroupOverride) -> Html {
    let limits = own_limits(own);
    let queued = groups::queued_in(&queue.limits, &own.group);
    let buttons = GroupButtons::in_table(visit, &queue.name, &own.group);
    html! {
        tr {
            th title=(own.group) { (group_name(&own.group)) }
            td colspan="2" {
                @if let Some(pause) = &own.paused {
                    div { "paused since " (minute(pause.since, visit.now())) " " (by_actor(&pause.actor)) }
                }
                @if let Some(limits) = &limits { div { (limits) } }
                @if queued == Some(0) { div.zero { "no queued tasks; check its name if that is unexpected" } }
            }
            (Cell::optional(queued.map(number)))
            td.n {
                @if own.paused.is_some() { (buttons.resume()) " " }
                @if limits.is_some() { (buttons.remove_limits()) }
            }
        }
    }
}

/// Returns the forms for a group whose name the visitor types.
pub(super) fn forms_for_any(visit: &Visit, queue: &QueueName) -> Html {
    let form = || Form::new(visit).hidden("queue", queue).with(Field::new("Group", "group").required());
    let pause_help = "Its running tasks and the other groups will continue.";
    let limits = form().input("Task (optional)", "task", "").input("Concurrency limit", "concurrency", "").input(
        "Rate limit, such as 50/s",
        "rate",
        "",
    );
    let limits_help = "Without a task, these limits replace the declared ones of every task, even if those are lower. \
                       If the queue has group limits, leave the task out. Leave a limit empty to keep it.";
    html! {
        (form().ask("Pause a group", pause_help, &[("pause-group", "Pause the group")]))
        (limits.ask("Limit a group", limits_help, &[("limit-group", "Limit the group")]))
    }
}

/// Returns the groups that a submitted form names. Spaces around a name are part of it.
pub(super) fn submitted(fields: &Fields) -> Vec<String> {
    let listed = fields.get("groups").and_then(|json| serde_json::from_str(json).ok());
    listed.unwrap_or_else(|| vec![fields.get("group").unwrap_or_default().to_owned()])
}

/// The buttons for some groups.
pub(super) struct GroupButtons<'a> {
    visit: &'a Visit,
    queue: &'a QueueName,
    groups: &'a [String],
    is_in_table: bool,
}

impl<'a> GroupButtons<'a> {
    pub(super) fn new(visit: &'a Visit, queue: &'a QueueName, groups: &'a [String]) -> Self {
        Self { visit, queue, groups, is_in_table: false }
    }

    fn in_table(visit: &'a Visit, queue: &'a QueueName, group: &'a String) -> Self {
        Self { is_in_table: true, ..Self::new(visit, queue, std::slice::from_ref(group)) }
    }

    pub(super) fn pause(&self) -> Html {
        let label = if self.groups.len() == 1 { "Pause group" } else { "Pause these groups" };
        let effect = format!("The tasks of {} will wait until you resume them.", self.names());
        self.form().ask(if self.is_in_table { "Pause" } else { label }, &effect, &[("pause-group", label)])
    }

    pub(super) fn resume(&self) -> Html {
        let effect = format!("The tasks of {} can start. The group keeps its own limits.", self.names());
        self.form().ask("Resume", &effect, &[("resume-group", "Resume group")])
    }

    pub(super) fn remove_limits(&self) -> Html {
        let effect = format!("The limits that the workers declare will apply to {}.", self.names());
        self.form().ask("Remove limits", &effect, &[("reset-group", "Remove limits")])
    }

    fn names(&self) -> String {
        list(&Vec::from_iter(self.groups.iter().map(|group| format!("“{group}”"))))
    }

    fn form(&self) -> Form<'a> {
        let form = Form::new(self.visit).class(if self.is_in_table { "plain" } else { "button" });
        // A browser would rewrite the line breaks in a plain name.
        form.hidden("queue", self.queue).hidden("groups", serde_json::Value::from(self.groups))
    }
}
