//! What the ledger and the store say about a run, after all of its work has finished.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use anyhow::ensure;
use dtq::types::event::{EventCursor, EventKind};
use dtq::types::{QueueName, Record, Status, TaskId};
use dtq::{Client, EventQuery, HistoryEventState};
use futures_util::future::try_join_all;
use serde::de::DeserializeOwned;

use crate::database::Database;
use crate::ledger::{Accepted, End, Entry, Event, Micros, Promise, SECOND, Window, now};
use crate::plan::{Feature, Kind, Plan, Store};
use crate::run::Run;
use crate::workload::{Design, ROUND};

/// Without a fault, the store must know the end of an attempt within this time.
const SETTLEMENT: Micros = SECOND;

pub(super) struct Evidence {
    pub(super) plan: Plan,
    pub(super) entries: Vec<Entry>,
    pub(super) store: Snapshot,
    /// Every reply to an enqueue, except for tasks that are older than their retention.
    pub(super) accepted: Vec<Accepted>,
    /// The attempts for each key, in the order in which the store delivered them.
    pub(super) attempts: BTreeMap<String, Vec<Attempt>>,
    pub(super) windows: Vec<Window>,
    /// The status of each task whose record pruning can delete: it has finished, and has no idempotency key.
    prunable: HashMap<TaskId, Status>,
}

/// The final state of the store. A failover or a power failure undoes whole transitions with their events, so this
/// state is consistent under every fault. The ledger is not: a frozen worker continues its stale attempts.
#[derive(Clone, Default)]
pub(super) struct Snapshot {
    /// The tasks of this round, and all dead letters.
    pub(super) records: HashMap<TaskId, Record>,
    /// The event logs, one queue after the other. A soak test has only their latest events.
    pub(super) changes: Vec<Change>,
    /// The events that a soak test has read during its round. They show how a task had ended before it was pruned.
    pub(super) followed: Vec<Change>,
    /// The steps in the history of each workflow.
    pub(super) steps: HashMap<TaskId, Vec<Step>>,
    /// The tasks and the tokens of the attempts that have committed with `complete_in`.
    pub(super) writes: Vec<(TaskId, String)>,
}

/// An event of the store.
#[derive(Debug, Clone)]
pub(crate) struct Change {
    pub(super) task: TaskId,
    pub(super) kind: EventKind,
    /// Milliseconds on the store's clock.
    pub(super) at: i64,
}

#[derive(Debug, Clone)]
pub(super) struct Step {
    pub(super) name: String,
    pub(super) task: Option<TaskId>,
    pub(super) is_done: bool,
}

/// One execution of a handler.
#[derive(Debug, Clone)]
pub(super) struct Attempt {
    /// Begins with the name of its process.
    pub(super) token: String,
    pub(super) task: TaskId,
    pub(super) number: u32,
    pub(super) began: Micros,
    /// `None` if its process has died.
    pub(super) end: Option<(Micros, End)>,
}

impl Attempt {
    pub(super) fn ended(&self, how: End) -> bool {
        self.end.is_some_and(|(_, end)| end == how)
    }
}

impl Evidence {
    pub(super) async fn collect(run: &Run) -> anyhow::Result<Self> {
        let store = Snapshot::read(run).await?;
        let mut evidence = Self::new(run.plan.clone(), run.ledger.read(<[Entry]>::to_vec), store);
        let retention = run.plan.retention();
        evidence.accepted.retain(|accepted| Duration::from_micros(now() - accepted.between.0) < retention);
        Ok(evidence)
    }

    pub(super) fn new(plan: Plan, entries: Vec<Entry>, store: Snapshot) -> Self {
        let (mut accepted, mut windows, mut ends) = (Vec::new(), Vec::new(), HashMap::new());
        let mut attempts = BTreeMap::<_, Vec<_>>::new();
        for Entry { at, event, .. } in &entries {
            match event.clone() {
                Event::Accepted(task) => accepted.push(task),
                Event::Fault(window) => windows.push(window),
                Event::Ended { token, end } => drop(ends.insert(token, (*at, end))),
                Event::Began { token, task, key, attempt } => {
                    attempts.entry(key).or_default().push(Attempt {
                        token,
                        task,
                        number: attempt,
                        began: *at,
                        end: None,
                    });
                }
                _ => {}
            }
        }
        for attempts in attempts.values_mut() {
            attempts.iter_mut().for_each(|attempt| attempt.end = ends.remove(&attempt.token));
            // A frozen worker may begin its attempt after the next one. After a rollback, the numbers can decrease.
            attempts.sort_by_key(|attempt| (if plan.may_roll_back() { 0 } else { attempt.number }, attempt.began));
        }
        let succeeded = attempts.values().flatten().filter(|attempt| attempt.ended(End::Succeeded));
        let mut prunable: HashMap<_, _> = succeeded.map(|attempt| (attempt.task.clone(), Status::Succeeded)).collect();
        for Change { task, kind, .. } in store.followed.iter().chain(&store.changes) {
            match kind {
                EventKind::Failed => prunable.insert(task.clone(), Status::Failed),
                EventKind::Cancelled => prunable.insert(task.clone(), Status::Cancelled),
                EventKind::Expired => prunable.insert(task.clone(), Status::Expired),
                _ => None,
            };
        }
        for task in accepted.iter().filter(|task| matches!(task.promise, Promise::Task(design) if design.is_keyed)) {
            prunable.remove(&task.id);
        }
        Self { plan, entries, store, accepted, attempts, windows, prunable }
    }

    pub(super) fn events(&self) -> impl Iterator<Item = &Event> {
        self.entries.iter().map(|entry| &entry.event)
    }

    /// Returns the key of each item, once for each task, message or transaction.
    pub(super) fn items(&self) -> Vec<&str> {
        let mut ids = HashSet::new();
        let keys = self.events().filter_map(|event| match event {
            Event::Accepted(Accepted { key, id, .. }) if ids.insert(id) => Some(key.as_str()),
            Event::Expected { key, .. } | Event::Transaction { key, .. } => Some(key.as_str()),
            _ => None,
        });
        keys.collect()
    }

    /// Returns each task of the producer once.
    pub(super) fn tasks(&self) -> impl Iterator<Item = (&Accepted, Design)> {
        let mut ids = HashSet::new();
        self.accepted.iter().filter_map(move |accepted| match accepted.promise {
            Promise::Task(design) if ids.insert(&accepted.id) => Some((accepted, design)),
            _ => None,
        })
    }

    pub(super) fn attempts_for(&self, key: &str) -> &[Attempt] {
        self.attempts.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the attempts of a task, or of the steps of a workflow.
    pub(super) fn attempts_of(&self, Accepted { key, id, .. }: &Accepted) -> Vec<&Attempt> {
        self.attempts_for(key).iter().filter(|attempt| attempt.task == *id).chain(self.attempts_of_steps(key)).collect()
    }

    fn attempts_of_steps<'a>(&'a self, key: &str) -> impl Iterator<Item = &'a Attempt> + use<'a> {
        self.attempts.range(format!("{key}/")..format!("{key}0")).flat_map(|(_, attempts)| attempts)
    }

    pub(super) fn record(&self, id: &TaskId) -> Option<&Record> {
        self.store.records.get(id)
    }

    /// Returns the decoded result of a task.
    pub(super) fn result<T: DeserializeOwned>(&self, id: &TaskId) -> Option<T> {
        serde_json::from_slice(self.record(id)?.result.as_deref()?).ok()
    }

    /// Returns true if the operator may have deleted the records or the payloads of finished tasks. Workers do that too
    /// while a Redis server is full.
    pub(super) fn may_be_pruned(&self) -> bool {
        let is_redis = !matches!(self.plan.store, Store::Sqlite | Store::Postgres);
        self.plan.has(Feature::OperatorActions) || is_redis && self.plan.injects(Kind::FullServer)
    }

    /// Returns the status of a task, or `None` if the store has lost it.
    pub(super) fn status(&self, id: &TaskId) -> Option<Status> {
        let pruned = self.prunable.get(id).copied().filter(|_| self.may_be_pruned());
        self.record(id).map(|record| record.status).or(pruned)
    }

    pub(super) fn may_be_lost(&self, accepted: &Accepted) -> bool {
        may_be_lost(&self.plan, &self.windows, accepted.between)
    }

    pub(super) fn was_cancelled(&self, id: &TaskId) -> bool {
        self.events().any(|event| matches!(event, Event::Cancelling(cancelled) if cancelled == id))
    }

    /// Returns the tasks that still exist or were pruned. A task that has run and has no record was undone or pruned.
    pub(super) fn surviving<'a>(&self, ids: &BTreeSet<&'a TaskId>) -> Vec<&'a TaskId> {
        let exists = |id: &&TaskId| !self.plan.may_roll_back() || self.record(id).is_some();
        let surviving: Vec<_> = ids.iter().copied().filter(exists).collect();
        if surviving.is_empty() && self.may_be_pruned() { Vec::from_iter(ids.last().copied()) } else { surviving }
    }

    /// Returns the faults that affected an attempt before the store knew its end, but not after `until`.
    pub(super) fn faults_during(&self, attempt: &Attempt, until: Micros) -> impl Iterator<Item = Kind> {
        self.windows_during(attempt, until).map(|window| window.kind)
    }

    /// Like [`Self::faults_during`], for a store that was slow when the attempt ended. A settlement can take as long as
    /// two calls, because it waits for the previous one.
    pub(super) fn faults_during_slow_settlement(&self, attempt: &Attempt, until: Micros) -> impl Iterator<Item = Kind> {
        let known = attempt.end.map_or(until, |(at, _)| until.min(at + 2 * self.latency_at(at)));
        self.windows_until(attempt, known).map(|window| window.kind)
    }

    /// Returns true if a deployment may have stopped an attempt that was repeating its completion. The ledger has its
    /// end before the first commit.
    pub(super) fn was_stopped_while_completing(&self, attempt: &Attempt, until: Micros) -> bool {
        self.windows_until(attempt, until).any(|window| window.kind == Kind::Deploy)
            && self.events().any(|event| matches!(event, Event::Completing { token, .. } if *token == attempt.token))
    }

    /// Returns the duration of the slowest enqueue that was in progress at this time, and that no fault has delayed.
    fn latency_at(&self, time: Micros) -> Micros {
        // A killed worker holds no lock, so it delays nobody.
        let delays = || self.windows.iter().filter(|window| window.kind != Kind::Kill);
        let is_delayed = |from, to| delays().any(|window| window.from <= to && from <= window.to);
        let calls = self.accepted.iter().map(|task| task.between);
        let in_progress = calls.filter(|&(from, to)| (from..=to).contains(&time) && !is_delayed(from, to));
        in_progress.map(|(from, to)| to - from).max().unwrap_or(0)
    }

    fn windows_during(&self, attempt: &Attempt, until: Micros) -> impl Iterator<Item = &Window> {
        self.windows_until(attempt, attempt.end.map_or(until, |(at, _)| until.min(at + SETTLEMENT)))
    }

    fn windows_until(&self, attempt: &Attempt, known: Micros) -> impl Iterator<Item = &Window> {
        let aftermath = self.aftermath();
        let affects = move |window: &&Window| {
            attempt.token.starts_with(&window.reach) && window.from <= known && attempt.began <= window.to + aftermath
        };
        self.windows.iter().filter(|window| window.kind.may_end_a_lease(self.plan.store)).filter(affects)
    }

    /// Returns a fault that may have undone a write between these times.
    pub(super) fn rollback_between(&self, from: Micros, to: Micros) -> Option<Kind> {
        let undoes = |window: &&Window| window.kind.rolls_back() && window.from <= to && from <= window.to;
        self.windows.iter().find(undoes).map(|window| window.kind)
    }

    /// Returns the earliest time at which an attempt may have been claimed. A fault can delay its handler.
    pub(super) fn earliest_claim(&self, attempt: &Attempt) -> Micros {
        let faults = self.windows_during(attempt, attempt.began).map(|window| window.from);
        faults.fold(attempt.began, Micros::min).saturating_sub(SETTLEMENT)
    }

    /// Returns a rollback between the enqueue of an item and the start of its last attempt. `key` may be that of a
    /// step.
    pub(super) fn rollback_during(&self, key: &str) -> Option<Kind> {
        let item = item_of(key);
        let attempts = || self.attempts_for(item).iter().chain(self.attempts_of_steps(item));
        let enqueues = self.accepted.iter().filter(|task| item_of(&task.key) == item).map(|task| task.between.0);
        let from = enqueues.chain(attempts().map(|attempt| self.earliest_claim(attempt))).min()?;
        // A call that was repeated after the rollback may have been applied before it, too.
        self.rollback_between(from.saturating_sub(self.aftermath()), attempts().map(|attempt| attempt.began).max()?)
    }

    /// Returns how long the effects of a fault last: the time limit of a call, and the longest pause before its
    /// repetition.
    fn aftermath(&self) -> Micros {
        if self.plan.defaults { 15 * SECOND } else { 3 * SECOND }
    }

    pub(super) fn is_undisturbed(&self, attempt: &Attempt, until: Micros) -> bool {
        self.faults_during(attempt, until).next().is_none()
    }
}

fn item_of(key: &str) -> &str {
    key.split_once('/').map_or(key, |(item, _)| item)
}

/// Returns true if the store may have lost a write that it confirmed between these times.
pub(super) fn may_be_lost(plan: &Plan, windows: &[Window], (sent, confirmed): (Micros, Micros)) -> bool {
    let loses = |window: &Window| window.kind.rolls_back() && window.from <= confirmed && sent <= window.to;
    plan.may_lose_accepted() && windows.iter().any(loses)
}

impl Snapshot {
    async fn read(Run { client, plan, ledger, followed_events, .. }: &Run) -> anyhow::Result<Self> {
        let accepted = ledger.select(|event| if let Event::Accepted(task) = event { Some(task.clone()) } else { None });
        let mut listed = client.tasks().meta(ROUND, plan.round.to_string()).list(usize::MAX).await?;
        listed.extend(client.tasks().status(Status::DeadLettered).list(usize::MAX).await?);
        let ids: BTreeSet<_> = listed.iter().map(|task| &task.id).chain(accepted.iter().map(|task| &task.id)).collect();

        let mut snapshot = Self { followed: followed_events.lock().await.clone(), ..Self::default() };
        for ids in Vec::from_iter(ids).chunks(64) {
            let records = try_join_all(ids.iter().map(|id| client.get(id))).await?;
            snapshot.records.extend(records.into_iter().flatten().map(|record| (record.id.clone(), record)));
        }
        for Accepted { id, .. } in accepted.iter().filter(|task| matches!(task.promise, Promise::Workflow(_))) {
            let history = client.history(id).await?;
            let steps = history.events.iter().filter(|event| event.kind.is_step()).map(|step| Step {
                // A compensation has the name of its task, which all steps share. The only one is the refund.
                name: if step.undoes.is_some() { "refund".to_owned() } else { step.name.clone() },
                task: step.task.clone(),
                is_done: step.state == HistoryEventState::Done,
            });
            snapshot.steps.insert(id.clone(), steps.collect());
        }
        for queue in plan.queues() {
            read_events(client, queue, &mut EventCursor::start(), &mut snapshot.changes).await?;
        }
        ensure!(!snapshot.changes.is_empty(), "the store has no events");
        snapshot.writes = Database::take_writes().await?;
        Ok(snapshot)
    }
}

/// Reads the event logs until it is dropped, because in a soak test they do not hold a whole round.
pub(crate) async fn follow_events(run: &Run) -> ! {
    run.followed_events.lock().await.clear();
    let mut cursors = Vec::from_iter(run.plan.queues().into_iter().map(|queue| (queue, EventCursor::start())));
    loop {
        let mut changes = Vec::new();
        for (queue, after) in &mut cursors {
            // During a fault, a later call continues at the same event.
            let _ = read_events(&run.client, queue, after, &mut changes).await;
        }
        run.followed_events.lock().await.extend(changes);
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

/// Appends the events of a queue that follow a cursor, and advances it.
async fn read_events(
    client: &Client,
    queue: &str,
    after: &mut EventCursor,
    changes: &mut Vec<Change>,
) -> anyhow::Result<()> {
    loop {
        let page = client.events(EventQuery::new(vec![QueueName::new(queue)?], after.clone())).await?;
        // Schedules keep adding events, so a slow reader may never get an empty page.
        let is_last = page.events.len() < 100;
        *after = page.next;
        let change = |event: dtq::types::event::Event| {
            Some(Change { task: event.task?, kind: event.kind, at: event.at.as_millis() })
        };
        changes.extend(page.events.into_iter().filter_map(change));
        if is_last {
            return Ok(());
        }
    }
}
