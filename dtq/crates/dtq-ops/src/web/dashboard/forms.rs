//! The buttons of actions. Only visitors with the `operate` role see them.

use dtq_core::types::QueueName;
use dtq_runtime::admin::bulk::Action;
use maud::{Html, html};

use super::fields::{Fields, link};
use super::groups::GroupButtons;
use super::parts::prose;
use super::visit::Visit;
use crate::common::overview::QueueState;
use crate::diagnostics::failures::{CommonError, ErrorState, PauseScope, Selection};
use crate::text::phrases::{count, number};

/// The hidden fields that tell apart the forms with one action on a page.
const SUBJECTS: [&str; 5] = ["queue", "groups", "task", "schedule", "id"];

/// An input of a form.
#[derive(Default)]
pub(super) struct Field {
    /// A field without a label is hidden.
    label: String,
    name: String,
    value: String,
    placeholder: Option<&'static str>,
    is_required: bool,
    rows: Option<u8>,
    suggestions: Vec<String>,
}

impl Field {
    pub(super) fn new(label: impl Into<String>, name: &str) -> Self {
        Self { label: label.into(), name: name.to_owned(), ..Self::default() }
    }

    pub(super) fn value(self, value: impl ToString) -> Self {
        Self { value: value.to_string(), ..self }
    }

    pub(super) fn placeholder(self, text: &'static str) -> Self {
        Self { placeholder: Some(text), ..self }
    }

    pub(super) fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    pub(super) fn rows(self, rows: u8) -> Self {
        Self { rows: Some(rows), ..self }
    }

    pub(super) fn suggesting(self, suggestions: Vec<String>) -> Self {
        Self { suggestions, ..self }
    }

    /// Returns the input, with the value that the visitor has submitted if there is one.
    pub(super) fn render(&self, submitted: Option<&Fields>) -> Html {
        let Self { label, name, placeholder, is_required, rows, suggestions, .. } = self;
        let value = submitted.and_then(|fields| fields.get(name)).unwrap_or(&self.value);
        let list = (!suggestions.is_empty()).then(|| format!("{name}-suggestions"));
        html! {
            @if label.is_empty() {
                input type="hidden" name=(name) value=(value);
            } @else if let Some(rows) = rows {
                label {
                    (label)
                    textarea name=(name) rows=(rows) placeholder=[placeholder] autocapitalize="off" { (value) }
                }
            } @else {
                label {
                    (label)
                    input name=(name) value=(value) placeholder=[placeholder] required[*is_required] list=[&list]
                        pattern=[is_required.then_some(r".*\S.*")]
                        autocomplete="off" autocapitalize="off";
                }
            }
            @if let Some(list) = &list { datalist id=(list) { @for text in suggestions { option value=(text) {} } } }
        }
    }
}

/// A form for `actions.rs` or `bulk.rs`.
pub(super) struct Form<'a> {
    visit: &'a Visit,
    path: &'static str,
    id: Option<&'static str>,
    /// The class of the button that opens the form.
    class: &'static str,
    /// The page to show after the action.
    back: String,
    fields: Vec<Field>,
}

impl<'a> Form<'a> {
    pub(super) fn new(visit: &'a Visit) -> Self {
        Self { visit, path: "act", id: None, class: "button", back: visit.here.clone(), fields: Vec::new() }
    }

    /// Begins the form that confirms a bulk action.
    pub(super) fn bulk(visit: &'a Visit) -> Self {
        Self { path: "bulk", ..Self::new(visit) }
    }

    pub(super) fn with(mut self, field: Field) -> Self {
        self.fields.push(field);
        self
    }

    pub(super) fn hidden(self, name: &str, value: impl ToString) -> Self {
        self.with(Field::new("", name).value(value))
    }

    pub(super) fn input(self, label: &str, name: &str, value: &str) -> Self {
        self.with(Field::new(label, name).value(value))
    }

    pub(super) fn class(self, class: &'static str) -> Self {
        Self { class, ..self }
    }

    /// Sets the id by which inputs elsewhere on the page join the form.
    pub(super) fn id(self, id: &'static str) -> Self {
        Self { id: Some(id), ..self }
    }

    pub(super) fn leading_to(self, back: &str) -> Self {
        Self { back: back.to_owned(), ..self }
    }

    fn with_reason(self) -> Self {
        self.with(Field::new("Reason (required)", "reason").required())
    }

    /// Returns the content of the form, and whether the visitor has just submitted it without success. It then has
    /// the submitted values, and the reason.
    fn content(&self, actions: &[(&str, &str)]) -> (Html, bool) {
        let refusal = self.visit.refusal.as_deref().filter(|refusal| {
            let mut subjects = self.fields.iter().filter(|own| own.label.is_empty() && SUBJECTS.contains(&&*own.name));
            actions.iter().any(|(action, _)| *action == refusal.fields.text("action"))
                && subjects.all(|own| refusal.fields.get(&own.name) == Some(&own.value))
        });
        let content = html! {
            @if let Some(refusal) = refusal { p.bad role="alert" { (prose(refusal.show())) } }
            input type="hidden" name="page" value=(self.visit.here);
            input type="hidden" name="back" value=(self.back);
            @for field in &self.fields { (field.render(refusal.map(|refusal| &refusal.fields))) }
            @for (index, (action, label)) in actions.iter().enumerate() {
                button.primary[index == 0] name="action" value=(action) { (label) }
            }
        };
        (content, refusal.is_some())
    }

    /// Returns a button that applies an action at once.
    pub(super) fn button(self, action: &str, label: &str) -> Html {
        html! {
            @if self.visit.is_operator() {
                form method="post" action=(self.path) {
                    (self.content(&[]).0)
                    button name="action" value=(action) { (label) }
                }
            }
        }
    }

    /// Returns a form that is always open, and asks for a reason.
    pub(super) fn confirmation(self, action: &str, label: &str) -> Html {
        html! { form.confirm method="post" action=(self.path) { (self.with_reason().content(&[(action, label)]).0) } }
    }

    /// Returns a button that first shows the effect and asks for a reason. `actions` are names with their labels.
    pub(super) fn ask(self, label: &str, effect: &str, actions: &[(&str, &str)]) -> Html {
        self.with_reason().dialog(label, effect, actions)
    }

    /// Returns a button that opens the form.
    pub(super) fn dialog(self, label: &str, effect: &str, actions: &[(&str, &str)]) -> Html {
        let (content, is_refused) = self.content(actions);
        html! {
            @if self.visit.is_operator() {
                details.ask name="ask" open[is_refused] {
                    summary class=(self.class) { (label) }
                    form id=[self.id] method="post" action=(self.path) { p { (effect) } (content) }
                }
            }
        }
    }
}

/// Returns a button that counts the tasks which match a filter at the time of the page, and then offers an action.
pub(super) fn bulk_button(visit: &Visit, action: Action, filter: &str, label: &str) -> Html {
    let as_of = visit.now().as_millis().to_string();
    let fields = [("action", action.name()), ("q", filter), ("as_of", &as_of), ("back", &visit.here)];
    html! { @if visit.is_operator() { a.button href=(link("confirm", fields)) { (label) } } }
}

/// Returns the button that pauses a queue, or that resumes a paused one.
pub(super) fn pause_or_resume(visit: &Visit, queue: &QueueState) -> Html {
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
pub(super) fn error_buttons(visit: &Visit, error: &CommonError) -> Html {
    let Some(queue) = visit.queue(&error.queue) else { return html! {} };
    let button = |action, tasks: &Selection, verb, suffix| {
        let label = format!("{verb} {}{}{suffix}", number(tasks.selected), if error.is_partial { "+" } else { "" });
        bulk_button(visit, action, &tasks.filter.to_string(), &label)
    };
    html! {
        @if error.may_need_pause() { (pause_tasks_with(visit, queue, error)) }
        @if error.state == ErrorState::Paused { (resume_tasks_with(visit, queue, error)) }
        @if error.retries.count > 0 { (button(Action::RunNow, &error.retries, "Retry", " now")) }
        @if error.can_requeue { (button(Action::Requeue, &error.dead_letters, "Requeue", "")) }
        @if error.can_requeue || error.ends_with_discard() {
            (button(Action::Discard, &error.dead_letters, "Discard", ""))
        }
    }
}

fn pause_tasks_with(visit: &Visit, queue: &QueueState, error: &CommonError) -> Html {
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

fn resume_tasks_with(visit: &Visit, queue: &QueueState, error: &CommonError) -> Html {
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
pub(super) fn resume_task(visit: &Visit, queue: &QueueName, task: &str) -> Html {
    let label = format!("Resume {task}");
    let effect = format!("Restores the concurrency limit that the workers declare for {task}.");
    Form::new(visit).hidden("queue", queue).hidden("task", task).ask(&label, &effect, &[("resume-task", &label)])
}

/// Returns the inputs for the new options of tasks.
pub(super) fn change_fields() -> [Field; 4] {
    [
        Field::new("Priority", "priority").placeholder("0 (lowest) to 9"),
        Field::new("Due in", "delay").placeholder("10m"),
        Field::new("Or due at", "at").placeholder("2026-05-01T08:00:00Z"),
        Field::new("Maximum attempts", "max_attempts").placeholder("A number, or unlimited"),
    ]
}

/// Returns the button that gives a task new options.
pub(super) fn change(form: Form<'_>, label: &str, effect: &str) -> Html {
    let form = change_fields().into_iter().fold(form, Form::with);
    form.ask(label, &format!("{effect} Leave a field empty to keep its value."), &[("change", label)])
}
