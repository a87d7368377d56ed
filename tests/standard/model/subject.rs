//! The counterpart of the model: a store.

use futures_util::TryFutureExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dtq::store::{
    ActionOutcome, ActionRequest, AdvanceRequest, CancelMode, CancelStepsRequest, Claim, ClaimKind, EnqueueOutcome,
    EventQuery, History, HistoryEntry, QueueChange, QueueRequest, Refusal, RenewOutcome, Renewal, Replacement,
    SettleOutcome, Settlement, SignalRequest, StepEnd, StoreError, Suspension, TaskAction, TaskQuery, Transition,
};
use dtq::types::event::EventCursor;
use dtq::types::{
    Actor, Delay, Delivery, Idempotency, NewTask, QueueName, Record, TaskId, Timestamp, Unique, UniqueMode,
    WorkflowStep,
};
use dtq_tests::workflow_requests::{first_advance, json};
use dtq_tests::{World, failure, queue, task, unknown_id, worker};
use futures_util::future::{try_join, try_join_all, try_join3};
use tokio::runtime::Runtime;

use super::answers::{
    AGAIN, Answer, Call, Cancelled, Delivered, Entry, LOST, MOOT, NO, REFUSED, RESULT, Renewed, Reply, Seen,
    SeenHistory, SeenTask, Step, WITHDRAWN,
};
use super::keys::KEEP;
use super::merging::SUPERSEDED;
use super::operations::{self, Action, COMMON_ARGUMENTS, ClaimRequest, End, KeyMode, New, QUEUES, Ticks, WORKERS};

/// A store, or another model.
pub(super) trait Subject {
    /// Runs an operation.
    fn call(&mut self, step: &Step) -> Result<Answer, String>;
    /// The visible state of these tasks and queues, with the events since the last call.
    fn look(&mut self, tasks: &[usize]) -> Result<Seen, String>;
}

/// A store and its deliveries. One of the workers has its own handle, as in another process.
pub(super) struct Store<'r> {
    runtime: &'r Runtime,
    world: Option<World>,
    second: Option<Arc<dyn dtq::store::Store>>,
    /// By number; an unknown id for tasks that were not created.
    ids: Vec<TaskId>,
    /// By number, with the worker.
    deliveries: Vec<(usize, Delivery)>,
    cursor: EventCursor,
    /// The number of signals sent.
    signals: usize,
    /// The tasks that may have a history, with its state before the latest entry of a worker.
    histories: BTreeMap<TaskId, History>,
    /// By queue: true from the expiry of its dead letters until the store has deleted them, which it does a batch at a
    /// time.
    counts_expired_letters: [bool; QUEUES.len()],
}

const TICK: Duration = Duration::from_secs(50);

/// A number of ticks as time.
pub(super) fn time(ticks: Ticks) -> Duration {
    TICK * u32::try_from(ticks).expect("a time of a test")
}

impl<'r> Store<'r> {
    pub(super) fn new(runtime: &'r Runtime, world: World) -> Self {
        let second = Some(runtime.block_on(world.second_store()));
        Self {
            runtime,
            world: Some(world),
            second,
            ids: vec![],
            deliveries: vec![],
            cursor: EventCursor::start(),
            signals: 0,
            histories: BTreeMap::new(),
            counts_expired_letters: Default::default(),
        }
    }

    /// The store, to use it for the next sequence.
    pub(super) fn into_world(mut self) -> World {
        self.world.take().expect("a world")
    }

    fn world(&self) -> &World {
        self.world.as_ref().expect("a world")
    }

    fn handle_of(&self, worker: usize) -> Arc<dyn dtq::store::Store> {
        self.second.clone().filter(|_| worker == 1).unwrap_or_else(|| self.world().store())
    }

    async fn play(&mut self, step: &Step) -> Result<Answer, StoreError> {
        let store = self.world().store();
        Ok(match step {
            Step::Enqueue(tasks) => {
                let tasks: Vec<_> = tasks.iter().map(|(number, new)| self.new_task(*number, new)).collect();
                let replies = store.enqueue(tasks.clone()).await?;
                let id = |(task, reply): (&NewTask, &EnqueueOutcome)| match reply {
                    EnqueueOutcome::New(id) => id.clone(),
                    _ => unknown_id(task.queue.as_str()),
                };
                self.ids.extend(tasks.iter().zip(&replies).map(id));
                Answer::Enqueued(replies.iter().map(|reply| self.reply(reply)).collect())
            }
            Step::Claim(request) => self.claim(request).await?,
            Step::Settle(ends) => {
                let mut settlements = Vec::new();
                for &(grant, end) in ends {
                    let delivery = self.deliveries[grant].1.clone();
                    let verdict = match end {
                        End::Suspend { until, misses_an_entry } => {
                            let History { wakes, writes, .. } = self.history(&delivery.lease.task_id).await?;
                            let wakes = if misses_an_entry { u64::MAX } else { wakes };
                            let until = until.map(|until| self.world().now().plus(time(until)));
                            Transition::Suspend(Suspension {
                                until,
                                wakes,
                                writes,
                                waits_for: "a".into(),
                                ..Suspension::default()
                            })
                        }
                        end => verdict(end),
                    };
                    settlements.push(Settlement { delivery, transition: verdict });
                }
                let store = self.handle_of(self.deliveries[ends[0].0].0);
                let answers = store.settle(settlements).await?;
                Answer::Settled(
                    answers
                        .into_iter()
                        .map(|outcome| if let SettleOutcome::Applied(to) = outcome { Some(to) } else { None })
                        .collect(),
                )
            }
            Step::Call(call) => self.call_steps(call).await?,
            &Step::ContinueAsNew(grant) => Answer::Called(self.continue_as_new(grant).await?.then(Vec::new)),
            &Step::CancelSteps { grant, number, force } => {
                let lease = self.deliveries[grant].1.lease.clone();
                let numbers = number.map(|number| vec![number]);
                let mode = if force { CancelMode::Force } else { CancelMode::Normal };
                store.cancel_steps(CancelStepsRequest { lease, numbers, reason: WITHDRAWN.1.into(), mode }).await?;
                Answer::Nothing
            }
            Step::Signal(number) => {
                let workflow = self.ids[*number].clone();
                let id = self.signals.to_string();
                self.signals += 1;
                self.histories.entry(workflow.clone()).or_default();
                Answer::Signalled(
                    store.signal(SignalRequest { key: None, workflow, id, name: "a".into(), value: json("1") }).await?,
                )
            }
            Step::Renew { worker: number, leases, lease } => {
                let leases = leases.iter().map(|&grant| self.deliveries[grant].1.lease.clone()).collect();
                let renewal = Renewal { worker: worker(WORKERS[*number]), leases, lease: time(*lease) };
                Answer::Renewed(self.handle_of(*number).renew(renewal).await?.iter().map(renewed).collect())
            }
            &Step::Cancel { task, force } => {
                let id = self.ids[task].clone();
                let outcome = if force {
                    dtq::Client::with_store(store).force_cancel(&id, WITHDRAWN.1).await?
                } else {
                    ActionRequest::cancel(&id, false, Actor::new("tests", WITHDRAWN.1)).send_one(&*store).await?
                };
                Answer::Cancelled(match outcome {
                    ActionOutcome::Done => Cancelled::Now,
                    ActionOutcome::Requested => Cancelled::Asked,
                    ActionOutcome::InvalidStatus(status) => Cancelled::Finished(status),
                    ActionOutcome::NotFound => Cancelled::NotFound,
                    other => panic!("not an outcome of a cancellation: {other}"),
                })
            }
            &Step::Pause { queue: number, pause } => {
                let actor = Actor::new("tests", "for a while");
                Answer::Paused(
                    store
                        .change_queue(QueueRequest {
                            group: None,
                            queue: queue(QUEUES[number]),
                            change: QueueChange::Paused(pause),
                            actor,
                        })
                        .await?,
                )
            }
            Step::Purge(number) => {
                let waiting = dtq::Client::with_store(store).queue(QUEUES[*number]).tasks().backlog();
                Answer::Purged(waiting.cancel(WITHDRAWN.1).await.unwrap().done)
            }
            Step::TaskAction(number, action) => {
                let id = self.ids[*number].clone();
                let queue = id.queue().clone();
                let words = id.to_string();
                let targets = vec![id.into()];
                let actor = Actor::new("tests", "by hand");
                let action = match *action {
                    Action::Requeue(from) => TaskAction::requeue(from),
                    Action::RunNow => TaskAction::RunNow,
                    Action::Change(changes) => TaskAction::Change(dtq::store::CheckedChanges {
                        priority: changes.priority.map(|level| dtq::types::Priority::new(level).unwrap()),
                        due: changes.delay.map(time).map_or(Delay::None, Delay::After),
                        max_attempts: changes.max_attempts,
                        ..Default::default()
                    }),
                    Action::Discard => TaskAction::Discard,
                    Action::Purge => TaskAction::Purge,
                };
                match store
                    .act(ActionRequest { queue, targets, action, description: words, actor, dry_run: false })
                    .await?
                    .remove(0)
                {
                    ActionOutcome::KeyConflict(owner) => Answer::KeyConflict(self.number(&owner)),
                    ActionOutcome::Superseded { by, discarded } => Answer::Superseded(self.number(&by), discarded),
                    outcome => Answer::ActionOutcome(outcome),
                }
            }
            Step::Advance(ticks) => {
                self.world().advance(time(*ticks));
                if *ticks >= super::pure::DEAD_LETTER_RETENTION {
                    self.counts_expired_letters.fill(true);
                }
                Answer::Nothing
            }
            Step::Reopen => {
                drop((store, self.second.take()));
                let world = self.world.take().expect("a world").reopened().await;
                self.second = Some(world.second_store().await);
                self.world = Some(world);
                Answer::Nothing
            }
        })
    }

    /// Returns a whole history. It reads only the entries that are new, as a worker does.
    async fn history(&self, workflow: &TaskId) -> Result<History, StoreError> {
        let known = self.histories.get(workflow).cloned().unwrap_or_default();
        let mut history = self.world().store().history(workflow, &known.end).await?;
        if history.start() > 0 {
            history.entries.splice(..0, known.entries);
        }
        Ok(history)
    }

    /// Adds a worker's entry to the history of the task with this lease.
    async fn advance(
        &mut self,
        grant: usize,
        tasks: Vec<NewTask>,
        replace: impl FnOnce(&History) -> Option<Replacement>,
    ) -> Result<bool, StoreError> {
        let (worker, delivery) = &self.deliveries[grant];
        let history = self.history(&delivery.lease.task_id).await?;
        let advance = AdvanceRequest {
            read: history.end.clone(),
            writes: history.writes,
            replace: replace(&history),
            ..first_advance(&delivery.lease, tasks)
        };
        self.histories.insert(delivery.lease.task_id.clone(), history);
        self.handle_of(*worker).advance(advance).await
    }

    async fn continue_as_new(&mut self, grant: usize) -> Result<bool, StoreError> {
        let replace = |history: &History| {
            let mut kept = history.entries.clone();
            kept.retain(|(_, entry)| matches!(entry, HistoryEntry::Signal { .. }));
            Some(Replacement { kept, payload: Some(COMMON_ARGUMENTS.to_string().into()) })
        };
        self.advance(grant, Vec::new(), replace).await
    }

    /// Calls tasks as one step. The store does not return their ids, so each has its number as its timeout.
    async fn call_steps(&mut self, call: &Call) -> Result<Answer, StoreError> {
        let workflow = self.deliveries[call.grant].1.lease.task_id.clone();
        let timeout = |number: usize| Some(time(number as u64 + 1));
        let step = |(part, (number, new)): (u32, &(usize, New))| {
            let mut task = self.new_task(*number, new);
            task.policy.timeout = timeout(*number);
            task.step = Some(WorkflowStep {
                part: (call.steps.len() > 1).then_some(part),
                previous: call.previous.filter(|_| part == 0).map(|previous| self.ids[previous].clone()),
                first_after_requeue: call.first_after_requeue,
                ..WorkflowStep::new(workflow.clone(), call.number)
            });
            task
        };
        let tasks = (0..).zip(&call.steps).map(step).collect();
        let is_stored = self.advance(call.grant, tasks, |_| None).await?;
        self.ids.extend(call.steps.iter().map(|(_, new)| unknown_id(QUEUES[new.queue])));
        if !is_stored {
            return Ok(Answer::Called(None));
        }

        let store = self.world().store();
        let mut new = Vec::new();
        for (_, id) in store.unfinished_steps(&workflow).await? {
            if self.ids.contains(&id) {
                continue;
            }
            let record = store.get(&id).await?.expect("the record of a step");
            let is_it = |(number, _): &&(usize, New)| record.policy.timeout == timeout(*number);
            let &(number, _) = call.steps.iter().find(is_it).expect("a task of this call");
            self.ids[number] = id;
            new.push(number);
        }
        new.sort_unstable();
        Ok(Answer::Called(Some(new)))
    }

    fn reply(&self, reply: &EnqueueOutcome) -> Reply {
        match reply {
            EnqueueOutcome::New(id) => Reply::New(self.number(id)),
            &EnqueueOutcome::Existing { ref id, other_arguments, in_progress: false } => {
                Reply::Existing { task: self.number(id), other_arguments }
            }
            &EnqueueOutcome::Existing { ref id, other_arguments, in_progress: true } => {
                Reply::InProgress { task: self.number(id), other_arguments }
            }
            &EnqueueOutcome::Refused(Refusal::Key { ref id, other_arguments, conflict }) => {
                Reply::Conflict { task: self.number(id), other_arguments, conflict }
            }
            other => panic!("no queue has a limit: {other:?}"),
        }
    }

    fn new_task(&self, number: usize, new: &New) -> NewTask {
        let mut outcome = task("a").queue(QUEUES[new.queue]).payload(new.payload(number).to_string()).build();
        outcome.priority = dtq::types::Priority::new(new.priority).expect("a priority");
        outcome.delay = match new.delay {
            operations::Delay::Now => Delay::None,
            operations::Delay::After(delay) => Delay::After(time(delay)),
            operations::Delay::At(distance) => {
                let millis = i64::try_from(TICK.as_millis()).expect("a short time") * distance;
                Delay::At(Timestamp::from_millis(self.world().now().as_millis() + millis))
            }
        };
        outcome.policy.max_attempts = Some(new.max_attempts);
        outcome.policy.max_crashes = u32::MAX;
        outcome.policy.dead_letter = new.dead_letter;
        outcome.policy.retention = time(new.retention);
        outcome.policy.ttl = new.ttl.map(time);
        outcome.idempotency = new.key.map(|key| Idempotency::new(key.to_string()).keep(time(KEEP)));
        outcome.unique = new.unique.map(|operations::UniqueKey { key, mode }| {
            let mode = match mode {
                KeyMode::Latest => UniqueMode::Latest,
                KeyMode::Debounce(max_wait) => UniqueMode::debounce_at_most(Duration::ZERO, time(max_wait)),
                KeyMode::Finished => UniqueMode::UntilFinished,
                KeyMode::Period(period) => UniqueMode::Period(time(period)),
            };
            Unique::new(key.to_string(), mode)
        });
        outcome
    }

    async fn claim(&mut self, request: &ClaimRequest) -> Result<Answer, StoreError> {
        let claim = Claim {
            kind: request.kind,
            reclaim_until: Some(Timestamp::MAX),
            sweep: request.sweep,
            accepts_suspect: request.accepts_suspect(),
            ..Claim::new(
                queue(QUEUES[request.queue]),
                worker(WORKERS[request.worker]),
                request.max,
                time(request.lease),
            )
        };
        let claimed = self.handle_of(request.worker).claim(claim).await?;
        let delivered = claimed.deliveries.iter().map(|delivery| Delivered {
            task: self.number(&delivery.lease.task_id),
            attempt: delivery.lease.attempt,
            reclaimed: delivery.reclaimed,
        });
        let delivered = delivered.collect();
        self.deliveries.extend(claimed.deliveries.into_iter().map(|delivery| (request.worker, delivery)));
        // A worker that finds more resumptions claims again at once, so the next due time is not defined.
        let later = claimed.next_due.is_some() && !(claimed.more && request.kind == ClaimKind::Resumptions);
        Ok(Answer::Claimed { delivered, more: claimed.more, later, paused: claimed.paused })
    }

    fn number(&self, id: &TaskId) -> usize {
        self.ids.iter().position(|known| known == id).unwrap_or(usize::MAX)
    }

    async fn see(&mut self, tasks: &[usize]) -> Result<Seen, StoreError> {
        let store = self.world().store();
        let queues = QUEUES.map(queue);
        let letters_of =
            |queue: &QueueName| store.list(TaskQuery::new(queue.clone(), dtq::types::Status::DeadLettered, 1000));
        // All at once, which is faster.
        let (records, mut stats, letters) = try_join3(
            try_join_all(tasks.iter().map(|&number| self.see_task(&self.ids[number]))),
            try_join_all(queues.iter().map(|queue| store.queue_status(queue).map_ok(|status| status.stats))),
            try_join_all(queues.iter().map(letters_of)),
        )
        .await?;
        for ((stats, page), counts_expired) in stats.iter_mut().zip(&letters).zip(&mut self.counts_expired_letters) {
            *counts_expired &= stats.dead_letters > page.tasks.len() as u64;
            if *counts_expired {
                stats.dead_letters = page.tasks.len() as u64;
            }
        }
        let dead_letters = letters.into_iter().map(|letters| {
            let mut letters: Vec<_> = letters
                .tasks
                .into_iter()
                .map(|task| (self.number(&task.id), task.attempt, task.last_failure.unwrap().kind))
                .collect();
            letters.sort_by_key(|&(task, attempt, _)| (task, attempt));
            letters
        });
        Ok(Seen {
            tasks: tasks.iter().copied().zip(records).collect(),
            stats,
            dead_letters: dead_letters.collect(),
            events: self.news().await?,
        })
    }

    async fn see_task(&self, id: &TaskId) -> Result<Option<SeenTask>, StoreError> {
        let store = self.world().store();
        let Some(record) = store.get(id).await? else { return Ok(None) };
        let parent = record.parent.as_ref().map(|parent| self.number(parent));
        let mut task = SeenTask { parent, ..seen_task(record) };
        if self.histories.contains_key(id) {
            let (history, steps) = try_join(self.history(id), store.unfinished_steps(id)).await?;
            let entries = history.entries.iter().map(|(_, entry)| self.entry(entry)).collect();
            let steps = steps.iter().map(|(number, id)| (*number, self.number(id))).collect();
            task.history = SeenHistory::new(entries, history.writes, history.signals, steps);
        }
        Ok(Some(task))
    }

    fn entry(&self, entry: &HistoryEntry) -> Entry {
        match *entry {
            HistoryEntry::Worker(_) => Entry::Worker,
            HistoryEntry::OnFailure { .. } | HistoryEntry::DropSignals | HistoryEntry::DropSignalsNamed(_) => {
                unreachable!("no operation writes {entry:?}")
            }
            HistoryEntry::Step(StepEnd { number, part, ref task, shared, status, ref value, .. }) => {
                let task = task.as_ref().map_or(usize::MAX, |id| self.number(id));
                let value = match serde_json::from_str::<String>(value.get()) {
                    Ok(message) if message.starts_with(REFUSED) => REFUSED.to_owned(),
                    Ok(message) if message.starts_with("worker ") => LOST.1.to_owned(),
                    Ok(message) => message,
                    Err(_) => value.get().to_owned(),
                };
                Entry::Step { number, part, task, shared, status: status.as_str(), value }
            }
            HistoryEntry::Signal { .. } => Entry::Signal,
            HistoryEntry::RunNow => Entry::RunNow,
            HistoryEntry::Cancel { force, .. } => Entry::Cancel { force },
            HistoryEntry::Requeue { restart, .. } => Entry::Requeue { restart },
        }
    }

    /// The events since the last call.
    async fn news(&mut self) -> Result<BTreeMap<usize, Vec<(dtq::types::event::EventKind, u32)>>, StoreError> {
        let mut events = BTreeMap::<_, Vec<_>>::new();
        // More than any one operation can write.
        let limit = 10_000;
        let queues = QUEUES.map(queue).to_vec();
        let after = self.cursor.clone();
        let query = EventQuery::new(queues, after).limit(limit);
        let page = self.world().store().events(query).await?;
        for event in page.events {
            let number = event.task.as_ref().map_or(usize::MAX, |id| self.number(id));
            events.entry(number).or_default().push((event.kind, event.attempt));
        }
        self.cursor = page.next;
        Ok(events)
    }
}

impl Subject for Store<'_> {
    fn call(&mut self, step: &Step) -> Result<Answer, String> {
        let runtime = self.runtime;
        runtime.block_on(self.play(step)).map_err(|error| error.to_string())
    }

    fn look(&mut self, tasks: &[usize]) -> Result<Seen, String> {
        let runtime = self.runtime;
        runtime.block_on(self.see(tasks)).map_err(|error| error.to_string())
    }
}

fn seen_task(record: Record) -> SeenTask {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let attempts = record.attempts.iter().map(|attempt| {
        let words = [LOST, SUPERSEDED]
            .into_iter()
            .find(|(kind, _)| *kind == attempt.failure.kind)
            .map_or(&*attempt.failure.message, |(_, words)| words);
        (attempt.number, attempt.failure.kind, words.to_owned())
    });
    SeenTask {
        status: record.status,
        attempt: record.attempt,
        attempts: attempts.collect(),
        due: record.due_at.is_some(),
        finished: record.finished_at.is_some(),
        result: record.result.as_deref().map(text),
        cancel_requested: record.cancel_requested,
        priority: record.priority.level(),
        payload: text(&record.payload),
        lives: record.requeued.map_or((0, 0), |requeued| (requeued.times, requeued.attempts)),
        discarded: record.discarded_at.is_some(),
        waits: record.waits_for.is_some(),
        parent: None,
        history: SeenHistory::default(),
    }
}

fn verdict(end: End) -> Transition {
    match end {
        End::Succeed { result } => Transition::Succeeded { result: result.then(|| RESULT.into()) },
        End::Retry(delay) => Transition::Retry { delay: time(delay), failure: failure(AGAIN.1) },
        End::Snooze(delay) => Transition::Snooze { delay: time(delay) },
        End::Fail => Transition::Failed { failure: failure(NO.1) },
        End::Drop => Transition::Cancelled { reason: MOOT.1.into() },
        End::Release => Transition::Release,
        End::Suspend { .. } => unreachable!("it needs the history"),
    }
}

fn renewed(answer: &RenewOutcome) -> Renewed {
    match answer {
        RenewOutcome::Renewed => Renewed::Owned,
        RenewOutcome::CancelRequested(_) => Renewed::AskedToStop,
        RenewOutcome::Lost => Renewed::Lost,
    }
}
