//! The store's operations for checks: on the default queue, by worker `w1`, panicking on errors.

use std::time::Duration;

use bytes::Bytes;
use dtq::types::event::{Event, EventCursor, EventKind};
use dtq::types::worker::WorkerInfo;
use dtq_core::store::{
    ActionOutcome, ActionRequest, Claim, ClaimReply, EnqueueOutcome, EventQuery, Heartbeat, Member, RenewOutcome,
    Renewal, RequeueFrom, SettleOutcome, Settlement, Target, TaskAction, TaskQuery, Transition,
};
use dtq_core::types::{
    Actor, Delivery, ErrorKind, Failure, Lease, NewTask, QueueName, QueueStats, Record, Status, TaskId, TaskSummary,
    Timestamp,
};

use crate::{DEFAULT, LEASE, TaskBuilder, World, claim_request, failure, queue, worker};

/// The visible state of a task and its queue. Compare two snapshots to check that nothing changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The task's record.
    pub record: Option<Record>,
    /// Its queue's counts.
    pub stats: QueueStats,
    /// Its queue's dead letters.
    pub dead_letters: Vec<TaskSummary>,
}

/// Each panics when the store answers with an error.
#[allow(clippy::missing_panics_doc, reason = "said once above")]
impl World {
    /// Enqueues a new task.
    pub async fn enqueue(&self, task: TaskBuilder) -> TaskId {
        self.enqueue_new(vec![task.build()]).await.remove(0)
    }

    /// Enqueues a task whose key may have a task already, or whose queue may be full.
    pub async fn enqueue_again(&self, task: TaskBuilder) -> EnqueueOutcome {
        self.enqueue_all(vec![task.build()]).await.remove(0)
    }

    /// Sends a heartbeat.
    pub async fn heartbeat(&self, worker: WorkerInfo, ttl: Duration) {
        self.store().heartbeat(Heartbeat::new(Member::Worker(worker), ttl)).await.expect("heartbeat");
    }

    /// Enqueues a batch.
    pub async fn enqueue_all(&self, tasks: Vec<NewTask>) -> Vec<EnqueueOutcome> {
        let sent = tasks.len();
        let replies = self.store().enqueue(tasks).await.expect("enqueue");
        assert_eq!(replies.len(), sent, "{replies:?}");
        replies
    }

    /// Enqueues a batch of tasks, which must all be new.
    pub async fn enqueue_new(&self, tasks: Vec<NewTask>) -> Vec<TaskId> {
        let new = |reply| if let EnqueueOutcome::New(id) = reply { id } else { panic!("no new task: {reply:?}") };
        self.enqueue_all(tasks).await.into_iter().map(new).collect()
    }

    /// Enqueues a batch of `count` similar tasks with the payloads `0`, `1`, ….
    pub async fn enqueue_many(&self, count: usize, like: impl Fn() -> TaskBuilder) -> Vec<TaskId> {
        self.enqueue_new((0..count).map(|n| like().payload(n.to_string()).build()).collect()).await
    }

    /// Claims up to `max` tasks of the default queue for worker `w1`.
    pub async fn claim(&self, max: usize) -> Vec<Delivery> {
        self.claim_with(claim_request(max)).await.deliveries
    }

    /// Claims tasks.
    pub async fn claim_with(&self, claim: Claim) -> ClaimReply {
        let max = claim.max;
        let claimed = self.store().claim(claim).await.expect("claim");
        assert!(claimed.deliveries.len() <= max, "{} delivered, {max} wanted", claimed.deliveries.len());
        claimed
    }

    /// Claims the one task that is ready in the default queue.
    pub async fn claim_one(&self) -> Delivery {
        self.claim_one_of(DEFAULT).await
    }

    /// Claims the one task that is ready in a queue.
    pub async fn claim_one_of(&self, name: &str) -> Delivery {
        let mut claimed = self.claim_with(Claim { queue: queue(name), ..claim_request(1) }).await;
        assert_eq!(claimed.deliveries.len(), 1, "no task was delivered from queue {name}");
        claimed.deliveries.remove(0)
    }

    /// Claims for worker `w2`, and reclaims tasks whose lease has ended.
    pub async fn sweep(&self, max: usize) -> Vec<Delivery> {
        self.claim_with(Claim { worker: worker("w2"), sweep: true, ..claim_request(max) }).await.deliveries
    }

    /// Enqueues a task and claims it.
    pub async fn running(&self, task: TaskBuilder) -> Delivery {
        let id = self.enqueue(task).await;
        let delivery = self.claim_one_of(id.queue().as_str()).await;
        assert_eq!(delivery.lease.task_id, id);
        delivery
    }

    /// Claims until no task is delivered and none is ready.
    pub async fn drain(&self, claim: Claim) -> Vec<Delivery> {
        let mut all = Vec::new();
        for _ in 0..1000 {
            let claimed = self.claim_with(claim.clone()).await;
            let done = claimed.deliveries.is_empty() && !claimed.more;
            all.extend(claimed.deliveries);
            if done {
                return all;
            }
        }
        panic!("claiming does not end; {} were delivered", all.len());
    }

    /// Settles one delivery.
    pub async fn settle(&self, delivery: &Delivery, transition: Transition) -> SettleOutcome {
        let settlements = vec![Settlement { delivery: delivery.clone(), transition }];
        self.store().settle(settlements).await.expect("settle").remove(0)
    }

    /// Settles one delivery whose lease must be valid.
    pub async fn settle_to(&self, delivery: &Delivery, transition: Transition, status: Status) {
        assert_eq!(self.settle(delivery, transition).await, SettleOutcome::Applied(status));
    }

    /// Settles it as rate limited, which starts a cooldown of this length.
    pub async fn rate_limit(&self, delivery: &Delivery, delay: Duration) {
        let failure = Failure::new(ErrorKind::RateLimited, "429");
        self.settle_to(delivery, Transition::RateLimited { delay, failure }, Status::Queued).await;
    }

    /// Settles it as succeeded, with the result `"done"`.
    pub async fn succeed(&self, delivery: &Delivery) {
        self.settle_to(delivery, done(), Status::Succeeded).await;
    }

    /// Settles it as failed permanently.
    pub async fn fail(&self, delivery: &Delivery) {
        let status = if delivery.policy.dead_letter { Status::DeadLettered } else { Status::Failed };
        self.settle_to(delivery, Transition::Failed { failure: failure("no way") }, status).await;
    }

    /// Schedules another attempt.
    pub async fn retry(&self, delivery: &Delivery, delay: Duration) {
        self.settle_to(delivery, Transition::Retry { delay, failure: failure("not yet") }, Status::Retrying).await;
    }

    /// Snoozes it.
    pub async fn snooze(&self, delivery: &Delivery, delay: Duration) {
        self.settle_to(delivery, Transition::Snooze { delay }, Status::Delayed).await;
    }

    /// Releases it.
    pub async fn release(&self, delivery: &Delivery) {
        self.settle_to(delivery, Transition::Release, Status::Queued).await;
    }

    /// Settles it as dropped by its handler.
    pub async fn drop_task(&self, delivery: &Delivery) {
        self.settle_to(delivery, Transition::Cancelled { reason: "not needed".into() }, Status::Cancelled).await;
    }

    /// Renews leases of worker `w1`.
    pub async fn renew(&self, leases: &[&Lease]) -> Vec<RenewOutcome> {
        self.renew_as("w1", leases).await
    }

    /// Renews leases of a worker.
    pub async fn renew_as(&self, name: &str, leases: &[&Lease]) -> Vec<RenewOutcome> {
        let leases = leases.iter().map(|&lease| lease.clone()).collect();
        self.store().renew(Renewal { worker: worker(name), leases, lease: LEASE }).await.expect("renew")
    }

    /// Cancels a task with the reason `"withdrawn"`.
    pub async fn cancel(&self, id: &TaskId) -> ActionOutcome {
        let request = ActionRequest::cancel(id, false, Actor::new("tests", "withdrawn"));
        request.send_one(&*self.store()).await.expect("cancel")
    }

    /// The first task with an idempotency key in the default queue.
    pub async fn find_by_key(&self, key: &str) -> Option<TaskId> {
        self.store().find_by_key(&queue(DEFAULT), key).await.expect("find_by_key").idempotent.into_values().next()
    }

    /// Runs a manual action on tasks of one queue, as `tests`, with the reason `"by hand"`.
    pub async fn act(&self, targets: Vec<Target>, action: TaskAction) -> Vec<ActionOutcome> {
        let Some(first) = targets.first() else { return Vec::new() };
        let queue = first.id.queue().clone();
        let description = format!("{} targets", targets.len());
        let request = ActionRequest {
            queue,
            targets,
            action,
            description,
            actor: Actor::new("tests", "by hand"),
            dry_run: false,
        };
        self.store().act(request).await.expect("act")
    }

    /// The same for one task.
    pub async fn act_on(&self, id: &TaskId, action: TaskAction) -> ActionOutcome {
        self.act(vec![id.clone().into()], action).await.remove(0)
    }

    /// Requeues a task that did not succeed.
    pub async fn requeue(&self, id: &TaskId) {
        assert_eq!(self.try_requeue(id).await, ActionOutcome::Done);
    }

    /// Like [`Self::requeue`], but the store may refuse.
    pub async fn try_requeue(&self, id: &TaskId) -> ActionOutcome {
        let action = TaskAction::requeue(RequeueFrom::Unsuccessful);
        self.act_on(id, action).await
    }

    /// All tasks that a query returns, read in pages.
    pub async fn list(&self, mut query: TaskQuery) -> Vec<TaskSummary> {
        let mut all = Vec::new();
        for _ in 0..1000 {
            let page = self.store().list(query.clone()).await.expect("list");
            assert!(page.tasks.len() <= query.limit, "{} listed, {} wanted", page.tasks.len(), query.limit);
            all.extend(page.tasks);
            query.after = page.next;
            if query.after.is_none() {
                return all;
            }
        }
        panic!("the listing does not come to an end");
    }

    /// A task's record, if there is one.
    pub async fn get(&self, id: &TaskId) -> Option<Record> {
        self.store().get(id).await.expect("get")
    }

    /// A task's record.
    pub async fn record(&self, id: &TaskId) -> Record {
        self.get(id).await.unwrap_or_else(|| panic!("{id} has no record"))
    }

    /// A task's status.
    pub async fn status(&self, id: &TaskId) -> Status {
        self.record(id).await.status
    }

    /// The counts of the default queue.
    pub async fn stats(&self) -> QueueStats {
        self.stats_of(DEFAULT).await
    }

    /// The counts of a queue.
    pub async fn stats_of(&self, name: &str) -> QueueStats {
        self.store().queue_status(&queue(name)).await.expect("stats").stats
    }

    /// The dead letters of the default queue.
    pub async fn dead_letters(&self) -> Vec<TaskSummary> {
        self.dead_letters_of(&queue(DEFAULT)).await
    }

    /// The dead letters of a queue.
    pub async fn dead_letters_of(&self, queue: &QueueName) -> Vec<TaskSummary> {
        self.list(TaskQuery::new(queue.clone(), Status::DeadLettered, 1000)).await
    }

    /// Everything in the event log of some queues, oldest first.
    pub async fn events(&self, queues: &[QueueName]) -> Vec<Event> {
        let mut all = Vec::new();
        let mut after = EventCursor::start();
        for _ in 0..1000 {
            let query = EventQuery::new(queues.to_vec(), after).limit(500);
            let page = self.store().events(query).await.expect("events");
            if page.events.is_empty() {
                return all;
            }
            all.extend(page.events);
            after = page.next;
        }
        panic!("the event log does not come to an end");
    }

    /// The events of one task, in full.
    pub async fn full_events_of(&self, id: &TaskId) -> Vec<Event> {
        let mut events = self.events(std::slice::from_ref(id.queue())).await;
        events.retain(|event| event.task.as_ref() == Some(id));
        events
    }

    /// The kinds of events of one task, in order.
    pub async fn events_of(&self, id: &TaskId) -> Vec<EventKind> {
        self.full_events_of(id).await.into_iter().map(|event| event.kind).collect()
    }

    /// The visible state of a task.
    pub async fn snapshot(&self, id: &TaskId) -> Snapshot {
        Snapshot {
            // On Redis, the first renewal of a lease may move the start by a millisecond.
            record: self.get(id).await.map(|mut record| {
                record.started_at.take_if(|_| record.status == Status::Running);
                record
            }),
            stats: self.stats_of(id.queue().as_str()).await,
            dead_letters: self.dead_letters_of(id.queue()).await,
        }
    }

    /// Asserts a remaining time, which may be shorter because real time passes.
    pub fn assert_left(&self, left: Option<Duration>, expected: Duration) {
        let left = left.expect("something is due later");
        let fits = left <= expected && left + self.slack() >= expected;
        assert!(fits, "{left:?} left, expected {expected:?}");
    }

    /// Asserts that two instants are from one step: equal, or apart by the run time of the step.
    pub fn assert_same_step(&self, one: Timestamp, other: Timestamp) {
        let apart = one.since(other).max(other.since(one));
        assert!(apart <= self.slack() / 100, "{one} and {other} are {apart:?} apart");
    }

    /// Asserts an elapsed time of the store's clock, which may be longer because real time passes.
    pub fn assert_passed(&self, passed: Duration, expected: Duration) {
        let fits = passed >= expected && passed <= expected + self.slack();
        assert!(fits, "{passed:?} passed, expected {expected:?}");
    }
}

/// The transition of a handler that returned `"done"`.
fn done() -> Transition {
    Transition::Succeeded { result: Some(Bytes::from_static(b"\"done\"")) }
}
