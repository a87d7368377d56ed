//! The buttons of actions. Only visitors with the `operate` role see them.

use dtq_core::types::QueueName;
use maud::{Markup, html};

use super::groups::GroupButtons;
use super::visit::Visit;
use crate::common::overview::QueueState;
use crate::diagnostics::failures::{CommonError, ErrorState, PauseScope, Selection};
use crate::text::phrases::{count, number, time_of_day};

/// An action on more tasks asks for the name of the queue.
const CONFIRMATION_THRESHOLD: u64 = 1000;

/// A form for `actions.rs` or `bulk.rs`.
pub(super) struct Form<'a> {
    visit: &'a Visit,
    path: &'static str,
    id: Option<&'static str>,
    /// The class of the button that opens the form.
    class: &'static str,
    /// The page to show after the action.
    back: &'a str,
    inputs: Vec<Markup>,
}

impl<'a> Form<'a> {
    pub(super) fn new(visit: &'a Visit) -> Self {
        Self { visit, path: "act", id: None, class: "button", back: &visit.here, inputs: Vec::new() }
    }

    /// Begins a form for the tasks that match a filter at the time of the page. `tasks` is their number at most. For
    /// many tasks, the visitor must type `word`.
    pub(super) fn bulk(visit: &'a Visit, filter: &str, tasks: u64, word: &str) -> Self {
        let form = Self { path: "bulk", ..Self::new(visit) };
        let form = form.hidden("filter", filter).hidden("as_of", visit.now().as_millis());
        let confirm =
            html! { label { "Type “" (word) "” to confirm" input name="confirm" required autocomplete="off"; } };
        if tasks > CONFIRMATION_THRESHOLD { form.hidden("word", word).with(confirm) } else { form }
    }

    pub(super) fn with(mut self, input: Markup) -> Self {
        self.inputs.push(input);
        self
    }

    pub(super) fn hidden(self, name: &str, value: impl ToString) -> Self {
        self.with(html! { input type="hidden" name=(name) value=(value.to_string()); })
    }

    pub(super) fn input(self, label: &str, name: &str, value: &str) -> Self {
        self.with(html! { label { (label) input name=(name) value=(value); } })
    }

    pub(super) fn class(self, class: &'static str) -> Self {
        Self { class, ..self }
    }

    /// Sets the id by which inputs elsewhere on the page join the form.
    pub(super) fn id(self, id: &'static str) -> Self {
        Self { id: Some(id), ..self }
    }

    pub(super) fn leading_to(self, back: &'a str) -> Self {
        Self { back, ..self }
    }

    fn inputs(&self) -> Markup {
        html! { input type="hidden" name="back" value=(self.back); @for input in &self.inputs { (input) } }
    }

    /// Returns a button that applies an action at once.
    pub(super) fn button(self, action: &str, label: &str) -> Markup {
        html! {
            @if self.visit.is_operator() {
                form method="post" action=(self.path) {
                    (self.inputs())
                    button name="action" value=(action) { (label) }
                }
            }
        }
    }

    /// Returns a button that first shows the effect and asks for a reason. `actions` are names with their labels.
    pub(super) fn ask(self, label: &str, effect: &str, actions: &[(&str, &str)]) -> Markup {
        self.with(html! { label { "Reason (required)" input name="reason" required; } }).dialog(label, effect, actions)
    }

    /// Returns a button that opens the form.
    pub(super) fn dialog(self, label: &str, effect: &str, actions: &[(&str, &str)]) -> Markup {
        html! {
            @if self.visit.is_operator() {
                details.ask name="ask" {
                    summary class=(self.class) { (label) }
                    form id=[self.id] method="post" action=(self.path) {
                        p { (effect) }
                        (self.inputs())
                        @for (index, (action, label)) in actions.iter().enumerate() {
                            button.primary[index == 0] name="action" value=(action) { (label) }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the button that pauses a queue, or that resumes a paused one.
pub(super) fn pause_or_resume(visit: &Visit, queue: &QueueState) -> Markup {
    let form = Form::new(visit).hidden("queue", &queue.name);
    if queue.limits.paused.is_some() {
        let label = format!("Resume {}", queue.name);
        let effect = format!("{} can start.", count(queue.stats.queued, "queued task"));
        return form.ask(&label, &effect, &[("resume", &label)]);
    }
    let running = count(queue.stats.running, "running task");
    let ready = count(queue.stats.queued, "queued task");
    let label = format!("Pause {}", queue.name);
    let effect = format!("{running} will continue. {ready} will wait until you resume the queue.");
    form.ask(&label, &effect, &[("pause", &label)])
}

/// Returns the buttons for the tasks with an error: they pause or resume them, end their backoff, and requeue them.
pub(super) fn error_buttons(visit: &Visit, error: &CommonError) -> Markup {
    let Some(queue) = visit.queue(&error.queue) else { return html! {} };
    html! {
        @if error.may_need_pause() { (pause_tasks_with(visit, queue, error)) }
        @if error.state == ErrorState::Paused { (resume_tasks_with(visit, queue, error)) }
        @if error.retries.count > 0 { (retry_now(visit, queue, error)) }
        @if error.can_requeue { (requeue_dead_letters(visit, queue, error)) }
        @if error.is_undone() {
            @let (form, letters) = form_for(visit, error, &error.dead_letters, queue.stats.dead_letters);
            @let discard = format!("Discard {letters}");
            (form.ask(
                &discard,
                &format!("These sagas were undone, and owe nothing.{}", excess(&error.dead_letters)),
                &[("discard", &discard)],
            ))
        }
    }
}

fn pause_tasks_with(visit: &Visit, queue: &QueueState, error: &CommonError) -> Markup {
    match error.pause_scope() {
        PauseScope::Group(_) => GroupButtons::new(visit, &queue.name, error.group.as_slice()).pause(),
        PauseScope::Task(task) => {
            let label = format!("Pause {task}");
            let effect =
                format!("Sets the concurrency limit of {task} to 0. The other tasks in {} will continue.", queue.name);
            Form::new(visit).hidden("queue", &queue.name).hidden("task", task).ask(
                &label,
                &effect,
                &[("pause-task", &label)],
            )
        }
        PauseScope::Queue => pause_or_resume(visit, queue),
    }
}

fn resume_tasks_with(visit: &Visit, queue: &QueueState, error: &CommonError) -> Markup {
    if queue.limits.paused.is_some() {
        pause_or_resume(visit, queue)
    } else if let Some(group) = &error.group
        && queue.groups.is_paused(group)
    {
        GroupButtons::new(visit, &queue.name, error.group.as_slice()).resume()
    } else {
        html! { @for task in &error.names { (resume_task(visit, &queue.name, task)) } }
    }
}

/// Returns the button for a task name whose concurrency limit is 0.
pub(super) fn resume_task(visit: &Visit, queue: &QueueName, task: &str) -> Markup {
    let label = format!("Resume {task}");
    let effect = format!("Restores the concurrency limit that the workers declare for {task}.");
    Form::new(visit).hidden("queue", queue).hidden("task", task).ask(&label, &effect, &[("resume-task", &label)])
}

fn retry_now(visit: &Visit, queue: &QueueState, error: &CommonError) -> Markup {
    let (form, tasks) = form_for(visit, error, &error.retries, queue.stats.retrying);
    let label = format!("Retry {tasks} now");
    let consequence = match error.state {
        ErrorState::Paused => "They will start when you resume them.",
        _ => "If the cause remains, each of them uses up an attempt.",
    };
    let effect = format!("Ends the backoff of these tasks.{} {consequence}", excess(&error.retries));
    form.ask(&label, &effect, &[("run-now", &label)])
}

fn requeue_dead_letters(visit: &Visit, queue: &QueueState, error: &CommonError) -> Markup {
    let (form, letters) = form_for(visit, error, &error.dead_letters, queue.stats.dead_letters);
    let until = time_of_day(visit.now());
    let warning = if error.state == ErrorState::Failing { " Tasks are still failing with it." } else { "" };
    let excess = excess(&error.dead_letters);
    let effect = format!("Applies to the dead letters with this error, as of {until}.{excess}{warning}");
    requeue_or_discard(form, &letters, &effect)
}

/// Begins a form for some tasks with an error, and returns their number for its label. `in_queue` is the number of all
/// tasks with their status.
fn form_for<'a>(visit: &'a Visit, error: &CommonError, tasks: &Selection, in_queue: u64) -> (Form<'a>, String) {
    let (most, label) = if error.is_partial && in_queue > tasks.selected {
        (in_queue, format!("{}+", number(tasks.selected)))
    } else {
        (tasks.selected, number(tasks.selected))
    };
    (Form::bulk(visit, &tasks.filter.to_string(), most, error.queue.as_str()), label)
}

fn excess(tasks: &Selection) -> String {
    tasks.describe_excess().map(|excess| format!(" It {excess}.")).unwrap_or_default()
}

pub(super) fn requeue_or_discard(form: Form<'_>, letters: &str, effect: &str) -> Markup {
    let requeue = format!("Requeue {letters}");
    let discard = format!("Discard {letters}");
    let purge = format!("Purge {letters}");
    let effect = format!("{effect} A requeue discards those that a later call with their unique key has superseded.");
    form.ask(&requeue, &effect, &[("requeue", &requeue), ("discard", &discard), ("purge", &purge)])
}

/// Returns the button that gives tasks new options.
pub(super) fn change(form: Form<'_>, label: &str, effect: &str) -> Markup {
    let inputs = html! {
        label { "Priority" input name="priority" type="number" min="0" max="9" placeholder="0 (lowest) to 9"; }
        label { "Due in" input name="delay" placeholder="10m"; }
        label { "Or due at" input name="at" placeholder="2026-05-01T08:00:00Z"; }
        label { "Maximum attempts" input name="max_attempts" placeholder="A number, or unlimited"; }
    };
    form.with(inputs).ask(label, &format!("{effect} Leave a field empty to keep its value."), &[("change", label)])
}
