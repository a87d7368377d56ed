//! Finds stored data that needs a task function or an encryption key that a program lacks, for `tasks --check`.

use std::collections::{BTreeMap, BTreeSet};

use dtq_core::internal::decode_errors::without_values;
use dtq_core::internal::sorted_distinct;
use dtq_core::store::{StoreError, UNREAD_SIGNAL};
use dtq_core::types::{
    ErrorKind, Failure, FailureHandler, Period, QueueName, Record, ScheduleId, ScheduleOrigin, ScheduleSpec, Status,
    TaskId, TaskSummary,
};
use dtq_runtime::admin::Tasks;
use dtq_runtime::client::Client;
use dtq_runtime::registry::definition::Definition;
use dtq_runtime::registry::signature::Signature;
use dtq_runtime::registry::{IF_RENAMED, Registration, Registry};
use dtq_runtime::workflow::runtime::Runtime;
use dtq_runtime::{handler, secret};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

const MOVED_SCHEDULE: &str = "in another queue, its schedule would be a new one, without its pause or its periods; \
     keep the queue, and let the task enqueue its work in the other one";

const PAGE_SIZE: usize = 512;

/// The number of payloads or histories that are read at the same time.
const CONCURRENT_READS: usize = 16;

/// A placeholder for the failed task in the argument of an `on_failure` task.
const ANY_ID: &str = "default:5-1796025140123-7";

/// The statuses of unfinished tasks, in the order in which most tasks pass through them. A task whose status changes
/// during the check is then found.
const UNFINISHED: [Status; 5] = [Status::Retrying, Status::Delayed, Status::Waiting, Status::Queued, Status::Running];

/// Stored tasks that a program cannot run, for the same reason.
#[derive(Serialize)]
pub(crate) struct IncompatibleTasksView {
    pub(crate) queue: QueueName,
    pub(crate) task: String,
    pub(crate) count: u64,
    pub(crate) reason: String,
    /// The id of a task or a schedule, a key of `ctx.once`, or the queue or group with a limit.
    pub(crate) example: String,
    /// All of them, if they are workflows.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) workflows: BTreeSet<TaskId>,
}

/// Things that a program cannot run, grouped by queue, task name and reason.
#[derive(Default)]
pub(crate) struct Groups {
    groups: BTreeMap<(QueueName, String, String), IncompatibleTasksView>,
}

impl Groups {
    /// Counts anything but a task. `example` identifies it.
    fn add(&mut self, queue: QueueName, task: String, reason: String, example: String) {
        self.group(queue, task, reason, example).count += 1;
    }

    fn add_task(&mut self, TaskSummary { id, task, .. }: &TaskSummary, is_workflow: bool, reason: String) {
        let group = self.group(id.queue().clone(), task.clone(), reason, id.to_string());
        // The store may list a workflow twice if its status changes during the check.
        let is_repeated = is_workflow && !group.workflows.insert(id.clone());
        if !is_repeated {
            group.count += 1;
        }
    }

    fn group(&mut self, queue: QueueName, task: String, reason: String, example: String) -> &mut IncompatibleTasksView {
        let group = self.groups.entry((queue.clone(), task.clone(), reason.clone()));
        group.or_insert(IncompatibleTasksView { queue, task, count: 0, reason, example, workflows: BTreeSet::new() })
    }

    pub(crate) fn into_views(self) -> Vec<IncompatibleTasksView> {
        self.groups.into_values().collect()
    }
}

/// The result of a check.
#[derive(Default)]
pub(crate) struct Report {
    /// What would get stuck or fail after the deployment.
    pub(crate) problems: Groups,
    /// What the operator should know, although it is no reason to stop the deployment.
    pub(crate) warnings: Groups,
}

/// Why one stored task belongs in the [`Report`].
enum Issue {
    Problem(String),
    Warning(String),
}

/// Checks stored data against the tasks of a program and the encryption keys of its client.
pub(crate) struct Checker<'a> {
    pub(crate) client: &'a Client,
    pub(crate) registry: &'a Registry,
    /// The definitions that workers have stored.
    pub(crate) deployed: Vec<Definition>,
    /// Replays the workflows.
    pub(crate) runtime: Runtime,
}

impl Checker<'_> {
    pub(crate) async fn check_queue(&self, queue: &QueueName, report: &mut Report) -> Result<(), StoreError> {
        self.check_tasks(queue, report).await?;
        self.check_once_results(queue, report).await?;
        self.check_overrides(queue, report).await?;
        self.check_schedules(queue, report).await
    }

    async fn check_tasks(&self, queue: &QueueName, report: &mut Report) -> Result<(), StoreError> {
        let mut tasks =
            UNFINISHED.into_iter().fold(self.client.queue(queue).tasks(), Tasks::status).status(Status::DeadLettered);
        if self.registry.iter().any(Registration::has_result) {
            tasks = tasks.status(Status::Succeeded);
        }
        let mut after = None;
        loop {
            let mut page = tasks.page(after.as_deref(), PAGE_SIZE).await?;
            page.tasks.retain(|task| task.status != Status::Succeeded || self.reads_result_of(task));
            let issues = stream::iter(&page.tasks).map(|task| self.check_task(&task.id));
            let issues: Vec<_> = issues.buffered(CONCURRENT_READS).try_collect().await?;
            for (task, issues) in page.tasks.iter().zip(issues) {
                let is_workflow = self.is_workflow(&task.task, task.policy.workflow);
                for issue in issues {
                    match issue {
                        Issue::Problem(reason) => report.problems.add_task(task, is_workflow, reason),
                        Issue::Warning(reason) => report.warnings.add_task(task, is_workflow, reason),
                    }
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Most stored tasks have succeeded, so a program without encryption reads only the results that later calls can
    /// receive.
    fn reads_result_of(&self, task: &TaskSummary) -> bool {
        let has_result = self.registry.get(&task.task).is_some_and(Registration::has_result);
        has_result && (task.key().is_some() || self.client.with_secrets(secret::has_keys))
    }

    async fn check_once_results(&self, queue: &QueueName, report: &mut Report) -> Result<(), StoreError> {
        let mut after = None;
        loop {
            let page = self.client.store().once_results(queue, after).await?;
            for (key, result) in page.results {
                if let Some(reason) = self.secret_problem(&result) {
                    report.problems.add(queue.clone(), "(ctx.once)".into(), format!("in its result: {reason}"), key);
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// An operator's limit belongs to one stored name, so the calls of a renamed task would escape it.
    async fn check_overrides(&self, name: &QueueName, report: &mut Report) -> Result<(), StoreError> {
        if self.registry.iter().all(|task| task.def.aliases.is_empty()) {
            return Ok(());
        }
        let queue = self.client.queue(name);
        let mut check = |limited: Vec<&String>, place: &str| {
            for old in &limited {
                let Some(new) = self.registry.get(old).map(|task| task.def.name) else { continue };
                if !limited.iter().any(|other| *other == new) {
                    let reason =
                        format!("an operator's limit would not apply to its new name; set one for `{new}` too");
                    report.problems.add(name.clone(), (*old).clone(), reason, place.to_owned());
                }
            }
        };
        let mut tasks = queue.limits().await?.tasks;
        tasks.retain(|task| task.concurrency_override.is_some() || task.rate_override.is_some());
        check(sorted_distinct(tasks.iter().map(|task| &task.task)), name.as_str());
        for own in queue.group_overrides(None, usize::MAX).await? {
            check(sorted_distinct(own.task_concurrency.keys().chain(own.task_rates.keys())), &own.group);
        }
        Ok(())
    }

    /// The deployment replaces the schedules that are declared in code, but not those that a client has added.
    async fn check_schedules(&self, queue: &QueueName, report: &mut Report) -> Result<(), StoreError> {
        let schedules = self.client.queue(queue).schedules().await?.into_iter().map(|info| info.schedule);
        for spec in schedules.filter(|schedule| schedule.origin == ScheduleOrigin::Client).map(|schedule| schedule.spec)
        {
            // Otherwise each run gets the task's current `on_failure` task.
            let on_failure = spec.on_failure.as_deref().filter(|_| spec.own_options.is_none());
            let argument = self.registry.get(&spec.task).and_then(|function| function.def.period_argument());
            let payload = argument.map_or(spec.payload.clone(), |name| Period::EACH.insert_into(&spec.payload, name));
            if let Some(reason) = self.call_problem(&spec.task, &payload, on_failure) {
                report.problems.add(queue.clone(), spec.task, format!("in a schedule: {reason}"), spec.id.to_string());
            }
        }
        Ok(())
    }

    /// Finds the declared schedules that workers now have in another queue, which the program may no longer use.
    pub(crate) async fn check_moved_schedules(&self, report: &mut Report) -> Result<(), StoreError> {
        let (schedules, queues) = (self.client.schedules(), self.client.queues().await?);
        for ScheduleSpec { id, task, .. } in self.registry.schedules() {
            if schedules.get(&id).await?.is_some_and(|own| own.schedule.declared) {
                continue;
            }
            for other in queues.iter().flat_map(|queue| ScheduleId::new(queue.clone(), id.name())) {
                let found = schedules.get(&other).await?.map(|info| info.schedule);
                if found.is_some_and(|old| old.origin == ScheduleOrigin::Code && old.declared) {
                    report.problems.add(other.queue().clone(), task.clone(), MOVED_SCHEDULE.into(), other.to_string());
                }
            }
        }
        Ok(())
    }

    /// Returns why the program could not run a task at all, or else all of the task's other issues. A dead letter is
    /// checked only for its data and its history.
    async fn check_task(&self, id: &TaskId) -> Result<Vec<Issue>, StoreError> {
        let Some(task) = self.client.get(id).await? else { return Ok(Vec::new()) };
        if task.status == Status::Succeeded {
            return Ok(Vec::from_iter(self.check_result(&task)));
        }
        let issue = match self.data_problem(&task) {
            Some(reason) => Some(Issue::Problem(reason)),
            None => self.check_history(&task).await?,
        };
        Ok(match (task.status, issue) {
            (Status::DeadLettered, Some(Issue::Problem(reason))) => {
                vec![Issue::Warning(format!("this dead letter could not be requeued: {reason}"))]
            }
            (Status::DeadLettered, Some(warning)) => vec![warning],
            (status, _) if status.is_terminal() => Vec::new(),
            (_, Some(problem @ Issue::Problem(_))) => vec![problem],
            (_, warning) => {
                [warning, self.check_keys(&task), self.check_failure_handler(&task)].into_iter().flatten().collect()
            }
        })
    }

    fn check_failure_handler(&self, task: &Record) -> Option<Issue> {
        if task.on_failure.is_some() {
            return None;
        }
        let handler = self.registry.get(&task.task)?.def.failure_handler()?;
        let reason = format!("it was enqueued without `on_failure`, so `{}` will not run if it fails", handler.task);
        Some(Issue::Warning(reason))
    }

    /// Later calls and steps receive the result of a task with a key. Other results are read only through their
    /// handles.
    fn check_result(&self, task: &Record) -> Option<Issue> {
        let reason = format!("in its result: {}", self.secret_problem(task.result.as_ref()?)?);
        let has_key = task.idempotency_key.is_some() || task.unique_key.is_some();
        Some(if has_key { Issue::Problem(reason) } else { Issue::Warning(reason) })
    }

    fn deployed(&self, task: &Record) -> Option<&Definition> {
        self.deployed.iter().find(|definition| definition.has_name(&task.task))
    }

    fn check_keys(&self, task: &Record) -> Option<Issue> {
        let signature = self.registry.get(&task.task)?.signature();
        if !signature.def.aliases.is_empty() && (task.idempotency_key.is_some() || task.unique_key.is_some()) {
            let reason = "its call has set a key, which Rust callers cannot do once the task has `aliases`; use `name` \
                          to keep the old name";
            return Some(Issue::Warning(reason.into()));
        }
        let change = self.client.with_secrets(|| signature.changed_key(task, self.deployed(task)))?;
        let reason = format!(
            "its {} would change, so an equal call could run beside it; keep the template, give a new argument a \
             default, or let these tasks finish first",
            change.kind
        );
        Some(if change.is_certain {
            Issue::Problem(reason)
        } else {
            Issue::Warning(format!("unless its caller has set it, {reason}"))
        })
    }

    /// Returns why the program cannot read the call or the checkpoint of a task.
    fn data_problem(&self, task: &Record) -> Option<String> {
        let function = self.registry.get(&task.task);
        let payload =
            function.map_or(task.payload.clone(), |own| own.payload_with_period(&task.payload, &task.metadata));
        if let Some(reason) = self.call_problem(&task.task, &payload, task.on_failure.as_ref()) {
            return Some(reason);
        }
        let reason = self.secret_problem(task.checkpoint.as_ref()?)?;
        Some(format!("in its checkpoint: {reason}"))
    }

    async fn check_history(&self, task: &Record) -> Result<Option<Issue>, StoreError> {
        if !self.is_workflow(&task.task, task.policy.workflow) {
            return Ok(None);
        }
        let Some(function) = self.registry.get(&task.task) else { return Ok(None) };
        let history = if task.status.is_terminal() {
            self.client.requeued_history(task).await?
        } else {
            self.client.export_history(&task.id).await?
        };
        let Some(history) = history else { return Ok(None) };
        let forecast = match self.client.scope(function.replay(history, &self.runtime)).await {
            Ok(forecast) => forecast,
            Err(error) => return Ok(Some(Issue::Problem(format!("it would be blocked: {error}")))),
        };
        if let Some(error) = forecast.unreadable {
            return Ok(Some(Issue::Problem(format!("in its history: {error}"))));
        }
        Ok(forecast.early_deprecation.map(|patch| {
            Issue::Warning(format!(
                "it has no marker for the deprecated patch `{patch}`; if it is older than that patch, keep \
                 `flow.patched` and the old branch until it has succeeded or you no longer need it"
            ))
        }))
    }

    /// Returns why the program cannot run a call, or the `on_failure` task that is stored with it.
    fn call_problem(&self, name: &str, payload: &[u8], on_failure: Option<&FailureHandler>) -> Option<String> {
        if name == UNREAD_SIGNAL {
            return None;
        }
        let Some(function) = self.registry.get(name) else {
            return Some(match Signature::declared(name) {
                Some(_) => "this program declares the task, but has no function with `#[dtq::implement]` for it".into(),
                None => format!("this program has no task with this name; {IF_RENAMED}"),
            });
        };
        if !function.def.arguments.is_empty()
            && let Err(error) = self.client.with_secrets(|| function.signature().keys(payload))
        {
            return Some(handler::undecodable_message(&without_values(&error)));
        }

        let handler = on_failure?.task_for(&ANY_ID.parse().ok()?, payload, &Failure::new(ErrorKind::Error, ""));
        Some(format!(
            "its `on_failure` task `{}`: {}",
            handler.task,
            self.call_problem(&handler.task, &handler.payload, None)?
        ))
    }

    fn secret_problem(&self, json: &[u8]) -> Option<String> {
        self.client.with_secrets(|| secret::reveal(json).err()).map(|error| error.to_string())
    }

    fn is_workflow(&self, name: &str, is_stored_as_one: bool) -> bool {
        is_stored_as_one || self.registry.get(name).is_some_and(|function| function.def.workflow)
    }
}
