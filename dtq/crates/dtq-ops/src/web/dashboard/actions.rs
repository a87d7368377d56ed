//! Applies the forms for a queue, for a schedule, and for tasks with their ids.

use axum::response::Response;
use dtq_core::internal::times::{TimeBound, duration};
use dtq_core::schedule::Recurrence;
use dtq_core::store::{RequeueFrom, RequeueMode, TaskAction};
use dtq_core::types::{Limit, LimitChanges, LimitOverrides, QueueName, ScheduleId, TaskId};
use dtq_runtime::admin::bulk::Action;
use dtq_runtime::admin::{ActionOutcome, BulkReport};
use dtq_runtime::client::{NewSchedule, ScheduleError};

use super::bulk::{Progress, is_forced};
use super::fields::{Fields, task_link};
use super::visit::Visit;
use super::{groups, results};
use crate::common::groups::set_limits;
use crate::common::signals;
use crate::web::errors::HttpError;

pub(super) async fn apply(visit: Visit) -> Result<Response, HttpError> {
    let fields = &visit.fields;
    let client = visit.client();
    let reason = fields.text("reason");
    let queue = || fields.required::<QueueName>("queue").map(|name| client.queue(name));
    let groups = groups::submitted(fields);
    let group = groups.first().cloned().unwrap_or_default();
    let schedules = client.schedules().reason(reason);
    let schedule = || fields.required::<ScheduleId>("schedule");
    let mut back = fields.back();
    let mut result = fields.text("action");
    let mut unless = |has_changed: bool, otherwise| {
        if !has_changed {
            result = otherwise;
        }
    };
    match fields.text("action") {
        "pause" => unless(queue()?.pause(reason).await?, "was-paused"),
        "resume" => unless(queue()?.resume(reason).await?, "was-running"),
        "limits" => match changed_limits(fields)? {
            changes if changes.is_empty() => unless(false, "same-limits"),
            changes => queue()?.set_limits(changes, reason).await?,
        },
        "pause-task" => {
            queue()?.set_limits(LimitChanges::new().task_concurrency(fields.text("task"), 0), reason).await?;
        }
        "resume-task" => {
            queue()?.set_limits(LimitChanges::new().task_concurrency_as_declared(fields.text("task")), reason).await?;
        }
        "pause-group" => {
            let mut has_changed = false;
            for group in groups {
                has_changed |= queue()?.group(group).pause(reason).await?;
            }
            unless(has_changed, "was-paused");
        }
        "resume-group" => unless(queue()?.group(group).resume(reason).await?, "was-running"),
        "limit-group" => {
            let mut changes = changed_limits(fields)?;
            if let Some(task) = fields.optional::<String>("task")? {
                // The limits then apply only to this task name.
                let overrides = changes.overrides_mut();
                overrides.tasks.extend(overrides.concurrency.take().map(|limit| (task.clone(), limit)));
                overrides.rates.extend(overrides.rate.take().map(|rate| (task, rate)));
            }
            if changes.is_empty() {
                return Err(HttpError::invalid("enter a concurrency limit or a rate limit"));
            }
            queue()?.group(group).set_limits(changes, reason).await?;
        }
        "reset-group" => set_limits(&queue()?, &group, LimitChanges::new(), true, reason).await?,
        "run-schedule" => back = task_link(schedules.run_now(&schedule()?).await?.id()),
        "backfill-schedule" => {
            let (from, to) = (fields.required::<TimeBound>("from")?, fields.required::<TimeBound>("to")?);
            let schedules =
                schedules.again(fields.required("again")?).request_id(fields.required::<String>("request")?);
            unless(!schedules.backfill(&schedule()?, from, to).await?.is_empty(), "no-runs");
        }
        action @ ("pause-schedule" | "resume-schedule" | "skip-periods") => {
            let id = schedule()?;
            let was_paused = schedules.get(&id).await?.is_some_and(|info| info.schedule.paused);
            if action == "pause-schedule" {
                unless(!was_paused, "was-paused");
                schedules.pause(&id).await?;
            } else {
                unless(was_paused, "was-running");
                schedules.skip_owed(action == "skip-periods").resume(&id).await?;
            }
        }
        "change-schedule" => schedules.change(changed_schedule(&visit, schedule()?).await?).await?,
        "requeue-changed" => return requeue_changed(&visit).await,
        "signal" => send_signal(&visit).await?,
        "force-cancel" => {
            return on_tasks(&visit, Action::Cancel, TaskAction::Cancel { statuses: Vec::new(), force: true }).await;
        }
        "requeue" => return requeue(&visit, RequeueMode::Continue).await,
        "restart" => return requeue(&visit, RequeueMode::Restart).await,
        "compensate" => return requeue(&visit, RequeueMode::Cancel).await,
        "skip-failed" => return requeue(&visit, RequeueMode::SkipFailed).await,
        _ => {
            let action = fields.action(&client)?;
            return on_tasks(&visit, action, action.by_id()).await;
        }
    }
    Ok(results::redirect(&back, result))
}

/// Applies an action to the tasks in the fields `id`. `request` is the action with its options.
async fn on_tasks(visit: &Visit, action: Action, request: TaskAction) -> Result<Response, HttpError> {
    let ids: Vec<TaskId> = visit.fields.all("id")?;
    let outcomes = visit.client().act_on_ids(&ids, &request, visit.fields.text("reason")).await?;
    respond(visit, action, ids, outcomes)
}

async fn requeue(visit: &Visit, mode: RequeueMode) -> Result<Response, HttpError> {
    let request = TaskAction::Requeue {
        from: RequeueFrom::Unsuccessful,
        payload: None,
        payload_hash: None,
        mode,
        force: is_forced(visit),
    };
    on_tasks(visit, Action::Requeue, request).await
}

fn respond(
    visit: &Visit,
    action: Action,
    ids: Vec<TaskId>,
    outcomes: Vec<ActionOutcome>,
) -> Result<Response, HttpError> {
    match outcomes.as_slice() {
        [] => Err(HttpError::invalid("select at least one task")),
        [outcome] if !matches!(outcome, ActionOutcome::NeedsForce(_)) => {
            check_applied(action, outcome)?;
            let result = if *outcome == ActionOutcome::Requested { "cancel-requested" } else { action.name() };
            Ok(results::redirect(&visit.here, result))
        }
        _ => {
            let mut report = BulkReport::default();
            for (id, outcome) in ids.into_iter().zip(outcomes) {
                report.add(id, outcome);
            }
            let mut progress = Progress::so_far(visit, action)?;
            progress.add(&report);
            Ok(progress.finished(visit, "act"))
        }
    }
}

fn check_applied(action: Action, outcome: &ActionOutcome) -> Result<(), HttpError> {
    match outcome {
        ActionOutcome::Done | ActionOutcome::Requested => Ok(()),
        ActionOutcome::NotFound => Err(HttpError::task_not_found()),
        outcome => Err(HttpError::conflict(action.describe(outcome))),
    }
}

/// Runs a task from the beginning, with another payload.
async fn requeue_changed(visit: &Visit) -> Result<Response, HttpError> {
    let record = super::pages::task::requested(visit).await?;
    let payload = visit.fields.text("payload");
    visit.site.check_edited(&record, payload.as_bytes()).await?;
    let mut requeue = visit.client().requeue([record.id.clone()]).arguments(payload.to_owned());
    if record.policy.workflow {
        requeue = requeue.restart();
    }
    if is_forced(visit) {
        requeue = requeue.force();
    }
    requeue.set_registry(visit.site.registry().cloned());
    respond(visit, Action::Requeue, vec![record.id], requeue.send(visit.fields.text("reason")).await?)
}

/// Sends a signal to a workflow. An empty value is `null`.
async fn send_signal(visit: &Visit) -> Result<(), HttpError> {
    let task = super::pages::task::requested(visit).await?;
    let text = Some(visit.fields.text("value")).filter(|text| !text.is_empty());
    let value = text.map(|text| signals::parse_value(text, r#""yes""#)).transpose();
    let value = value.map_err(|error| HttpError::invalid(format!("the value is {error}")))?;
    let name = visit.fields.text("signal");
    Ok(signals::send(&visit.client(), visit.site.registry(), &task, name, value.as_deref(), None).await?)
}

/// Returns the limits that the visitor has edited. Another person may have changed the others meanwhile. An empty field
/// restores the declared limit.
fn changed_limits(fields: &Fields) -> Result<LimitChanges, HttpError> {
    /// As in [`LimitChanges`], `None` keeps the limit, and `Some(None)` restores the declared one.
    fn edited<T>(fields: &Fields, name: &str, value: Option<T>) -> Option<Option<Limit<T>>> {
        let is_edited = fields.text(name) != fields.text(&format!("old_{name}"));
        if is_edited { Some(value.map(Limit::AtMost)) } else { None }
    }
    Ok(LimitChanges::from_overrides(LimitOverrides {
        concurrency: edited(fields, "concurrency", fields.optional("concurrency")?),
        rate: edited(fields, "rate", fields.optional("rate")?),
        depth: edited(fields, "depth", fields.optional("depth")?),
        ..LimitOverrides::default()
    }))
}

/// Returns a schedule with other times.
async fn changed_schedule(visit: &Visit, id: ScheduleId) -> Result<NewSchedule, HttpError> {
    let spec = visit.client().schedules().get(&id).await?.ok_or(ScheduleError::NotFound(id))?.schedule.spec;
    let when = visit.fields.text("when");
    let recurrence =
        duration(when).map_or_else(|_| Recurrence::cron(when, visit.fields.text("zone")), Recurrence::every);
    let schedule = NewSchedule::from_task(spec.id.name(), recurrence.map_err(ScheduleError::from)?, spec.new_task())?;
    Ok(schedule.period_argument(spec.period_argument).missed(spec.missed).overlap(spec.overlap))
}
