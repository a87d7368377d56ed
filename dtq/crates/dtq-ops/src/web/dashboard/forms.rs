//! The buttons of actions. Only visitors with the `operate` role see them.

use dtq_core::build;
use dtq_core::types::{QueueName, Status};
use dtq_runtime::admin::TaskFilter;
use maud::{Markup, html};

use super::groups::GroupButtons;
use super::visit::Visit;
use crate::common::overview::QueueState;
use crate::diagnostics::failures::{ErrorState, OngoingError, PauseScope};
use crate::diagnostics::incident::Incident;
use crate::diagnostics::workflows::FailedWorkflows;
use crate::text::phrases::{count, minute, number, time_of_day};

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

    /// Begins a form for the tasks that match a filter at the time of the page. `tasks` is their number at most. For many
    /// tasks, the visitor must type `word`.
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

/// Returns the buttons for the tasks with an error: one that pauses or resumes them, and one that ends their backoff.
pub(super) fn pause_and_retry(visit: &Visit, error: &OngoingError) -> Markup {
    let Some(queue) = visit.queue(&error.queue) else { return html! {} };
    html! {
        @match error.state {
            ErrorState::Failing => (pause_tasks_with(visit, queue, error)),
            ErrorState::Paused => (resume_tasks_with(visit, queue, error)),
            ErrorState::Recovering | ErrorState::Minor => {},
        }
        @if error.retrying > 0 && error.retryable > 0 { (retry_now(visit, queue, error)) }
    }
}

fn pause_tasks_with(visit: &Visit, queue: &QueueState, error: &OngoingError) -> Markup {
    match error.pause_scope() {
        PauseScope::Group(group) => GroupButtons::new(visit, &queue.name, group).pause("Pause this group"),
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

fn resume_tasks_with(visit: &Visit, queue: &QueueState, error: &OngoingError) -> Markup {
    if queue.limits.paused.is_some() {
        pause_or_resume(visit, queue)
    } else if let Some(group) = &error.group
        && queue.groups.is_paused(group)
    {
        GroupButtons::new(visit, &queue.name, group).resume()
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

fn retry_now(visit: &Visit, queue: &QueueState, error: &OngoingError) -> Markup {
    let (label, most) = if error.is_partial {
        ("Retry all now".to_owned(), queue.stats.retrying)
    } else {
        (format!("Retry {} now", number(error.retryable)), error.retryable)
    };
    let excess = error.describe_excess().map(|excess| format!("It {excess}.")).unwrap_or_default();
    let consequence = match error.state {
        ErrorState::Paused => "They will start when you resume them.",
        _ => "If the cause remains, each of them uses up an attempt.",
    };
    let effect = format!("Ends the backoff of these tasks. {excess} {consequence}");
    let filter = error.filter(&[Status::Retrying]).to_string();
    Form::bulk(visit, &filter, most, queue.name.as_str()).ask(&label, &effect, &[("run-now", &label)])
}

/// Returns the button that requeues or discards the dead letters since the start of an incident.
pub(super) fn requeue_all(visit: &Visit, queue: &QueueName, incident: &Incident) -> Markup {
    let from = minute(incident.start, visit.now());
    let until = time_of_day(visit.now());
    let filter = format!("queue:{queue} status:dead_lettered finished_since:{}ms", incident.age.as_millis());
    let form = Form::bulk(visit, &filter, incident.dead_letters, queue.as_str());
    requeue_or_discard(
        form,
        &number(incident.dead_letters),
        &format!("Applies to all dead letters in {queue} from {from} to {until}."),
    )
}

/// Returns the button that requeues the workflows whose steps have failed.
pub(super) fn requeue_workflows(visit: &Visit, workflows: &FailedWorkflows, is_still_failing: bool) -> Markup {
    let queue = &workflows.queue;
    let filter = build!(TaskFilter {
        queue: vec![queue.clone()],
        status: vec![Status::DeadLettered],
        task: Some(workflows.task.clone()),
        finished_since: Some(workflows.since.into()),
        ..TaskFilter::default()
    });
    let (label, most) = if workflows.is_partial {
        ("Requeue the workflows".to_owned(), visit.queue(queue).map_or(0, |queue| queue.stats.dead_letters))
    } else {
        (format!("Requeue {}", count(workflows.count(), "workflow")), workflows.count())
    };

    let from = minute(workflows.since, visit.now());
    let warning = if is_still_failing { " These steps may still be failing." } else { "" };
    let effect = format!(
        "Applies to all {} dead letters in {queue} from {from} to {}. Only the failed steps run again.{warning}",
        workflows.task,
        time_of_day(visit.now())
    );
    Form::bulk(visit, &filter.to_string(), most, queue.as_str()).ask(&label, &effect, &[("requeue", &label)])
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
