//! The store contract on Redis. Each operation builds a call of its function in `lua/operations/` and parses the reply.

mod actions;
mod attempts;
mod audit;
mod calls;
mod cancellations;
mod claim;
pub(super) mod enqueue;
mod events;
mod inspect;
mod listing;
mod manifest;
mod once;
mod outbox;
mod probe;
mod pruning;
mod queues;
mod schedules;
mod series;
mod sessions;
mod settle;
pub(super) mod transfers;
pub(super) mod wait;
mod workers;
mod workflows;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dtq_core::store::{
    ActionOutcome, ActionRequest, AdminStore, AdvanceRequest, AuditQuery, BeginOnceRequest, CancelStepsRequest,
    CancellationQuery, Cancellations, Claim, ClaimReply, Declaration, DeclareReply, EndOnceRequest, EnqueueOutcome,
    EventQuery, Fleet, Heartbeat, HeartbeatReply, History, HistoryCursor, KeptStep, KeyMatches, ListedTasks,
    Measurement, OncePage, OnceState, OutboxRow, OutboxStore, OverrideQuery, PruneReply, PruneRequest, QueueRequest,
    QueueStatus, RelayOutcome, RenewOutcome, Renewal, Report, Result, RunOutcome, ScheduleOutcome, ScheduleRequest,
    ScheduleRun, ScheduleStore, Schedules, SearchStore, SeriesQuery, SessionId, SessionStore, SettleOutcome,
    Settlement, SignalOutcome, SignalRequest, Store, StoreInfo, StoreLocation, StoreWarning, StoredPoints, TaskQuery,
    TaskStore, TelemetryStore, WaitRequest, WorkQuery, WorkerStore, WorkflowStore,
};
use dtq_core::types::{
    AuditEntry, Delivery, EventPage, GroupOverride, NewTask, QueueLimits, QueueName, Record, TaskId, Timestamp,
};
use tokio::runtime::Handle;

use super::RedisStore;

impl SearchStore for RedisStore {}

#[async_trait]
impl Store for RedisStore {
    fn location(&self) -> &StoreLocation {
        &self.location
    }

    async fn probe(&self) -> Result<Vec<StoreWarning>> {
        probe::probe(self).await
    }

    async fn describe(&self) -> Result<StoreInfo> {
        probe::describe(self).await
    }

    async fn now(&self) -> Result<Timestamp> {
        probe::now(self).await
    }

    #[cfg(feature = "subscribers")]
    fn broker(&self) -> Option<Arc<dyn dtq_core::store::messages::Broker>> {
        Some(Arc::new(super::messages::RedisBroker::on(self.router.only_server()?.clone())))
    }

    async fn dedicated(&self) -> Result<Arc<dyn Store>> {
        Ok(Arc::new(Self::on(self.router.url().clone(), self.router.options().clone(), Some(Handle::current()))))
    }
}

#[async_trait]
impl TaskStore for RedisStore {
    async fn enqueue(&self, tasks: Vec<NewTask>) -> Result<Vec<EnqueueOutcome>> {
        enqueue::enqueue(self, tasks).await
    }

    async fn find_by_key(&self, queue: &QueueName, key: &str) -> Result<KeyMatches> {
        inspect::find_by_key(self, queue, key).await
    }

    async fn claim(&self, claim: Claim) -> Result<ClaimReply> {
        claim::claim(self, &claim).await
    }

    async fn may_start(&self, deliveries: Vec<Delivery>) -> Result<Vec<bool>> {
        attempts::may_start(self, &deliveries).await
    }

    async fn settle(&self, settlements: Vec<Settlement>) -> Result<Vec<SettleOutcome>> {
        settle::settle(self, settlements).await
    }

    async fn renew(&self, renewal: Renewal) -> Result<Vec<RenewOutcome>> {
        attempts::renew(self, &renewal).await
    }

    async fn next_work(&self, query: WorkQuery) -> Result<Vec<Option<Duration>>> {
        claim::next_work(self, &query).await
    }

    async fn wait(&self, wait: WaitRequest) -> Result<Vec<QueueName>> {
        self.waiters.wait(wait).await
    }

    async fn cancellations(&self, query: CancellationQuery) -> Result<Cancellations> {
        cancellations::cancellations(self, &query).await
    }

    async fn report(&self, reports: Vec<Report>) -> Result<Vec<bool>> {
        attempts::report(self, &reports).await
    }

    async fn begin_once(&self, request: BeginOnceRequest) -> Result<OnceState> {
        once::begin(self, &request).await
    }

    async fn end_once(&self, end: EndOnceRequest) -> Result<bool> {
        once::end(self, &end).await
    }

    async fn once_results(&self, queue: &QueueName, after: Option<String>) -> Result<OncePage> {
        once::results(self, queue, after).await
    }

    async fn get(&self, id: &TaskId) -> Result<Option<Record>> {
        inspect::get(self, id).await
    }
}

#[async_trait]
impl WorkflowStore for RedisStore {
    async fn history(&self, workflow: &TaskId, after: &HistoryCursor) -> Result<History> {
        workflows::history(self, workflow, after).await
    }

    async fn advance(&self, advance: AdvanceRequest) -> Result<bool> {
        workflows::advance(self, advance).await
    }

    async fn unfinished_steps(&self, workflow: &TaskId) -> Result<Vec<(u32, TaskId)>> {
        workflows::unfinished_steps(self, workflow).await
    }

    async fn with_unreadable_signals(&self, queue: &QueueName, limit: usize) -> Result<Vec<TaskId>> {
        workflows::with_unreadable_signals(self, queue, limit).await
    }

    async fn due_kept_steps(&self, queue: &QueueName) -> Result<Vec<KeptStep>> {
        workflows::due_kept_steps(self, queue).await
    }

    async fn delete_kept_steps(&self, queue: &QueueName, steps: Vec<KeptStep>) -> Result<()> {
        workflows::delete_kept_steps(self, queue, &steps).await
    }

    async fn cancel_steps(&self, request: CancelStepsRequest) -> Result<()> {
        workflows::cancel_steps(self, &request).await
    }

    async fn signal(&self, signal: SignalRequest) -> Result<SignalOutcome> {
        workflows::signal(self, signal).await
    }
}

#[async_trait]
impl ScheduleStore for RedisStore {
    async fn change_schedule(&self, request: ScheduleRequest) -> Result<ScheduleOutcome> {
        schedules::change(self, &request).await
    }

    async fn run_schedule(&self, run: ScheduleRun) -> Result<RunOutcome> {
        schedules::run_schedule(self, &run).await
    }

    async fn schedules(&self, queue: &QueueName) -> Result<Schedules> {
        schedules::list(self, queue).await
    }
}

#[async_trait]
impl OutboxStore for RedisStore {
    async fn relay(&self, queue: &QueueName, rows: Vec<OutboxRow>) -> Result<Vec<RelayOutcome>> {
        outbox::relay(self, queue, &rows).await
    }

    async fn release_receipts(&self, queue: &QueueName, tokens: Vec<String>) -> Result<()> {
        outbox::release_receipts(self, queue, &tokens).await
    }

    async fn identity(&self, proposed: Option<&str>) -> Result<Option<String>> {
        outbox::identity(self, proposed).await
    }
}

#[async_trait]
impl WorkerStore for RedisStore {
    async fn heartbeat(&self, heartbeat: Heartbeat) -> Result<HeartbeatReply> {
        workers::heartbeat(self, &heartbeat).await
    }

    async fn deregister(&self, id: &str) -> Result<()> {
        workers::deregister(self, id).await
    }

    async fn fleet(&self) -> Result<Fleet> {
        workers::fleet(self).await
    }

    async fn declare(&self, declaration: Declaration) -> Result<DeclareReply> {
        manifest::declare(self, &declaration).await
    }

    async fn withdraw(&self, declaration: Declaration) -> Result<()> {
        manifest::withdraw(self, &declaration).await
    }

    async fn definitions(&self, name: Option<&str>) -> Result<BTreeMap<String, String>> {
        manifest::definitions(self, name).await
    }
}

#[async_trait]
impl AdminStore for RedisStore {
    async fn queues(&self) -> Result<Vec<QueueName>> {
        inspect::queues(self).await
    }

    async fn list(&self, query: TaskQuery) -> Result<ListedTasks> {
        listing::list(self, &query).await
    }

    async fn reachable_queues(&self) -> Result<Vec<QueueName>> {
        inspect::reachable_queues(self).await
    }

    async fn act(&self, request: ActionRequest) -> Result<Vec<ActionOutcome>> {
        actions::act(self, &request).await
    }

    async fn change_queue(&self, request: QueueRequest) -> Result<bool> {
        queues::change(self, &request).await
    }

    async fn group_overrides(&self, query: OverrideQuery) -> Result<Vec<GroupOverride>> {
        queues::group_overrides(self, &query).await
    }

    async fn limits(&self, queue: &QueueName) -> Result<QueueLimits> {
        queues::limits(self, queue).await
    }

    async fn prune(&self, request: PruneRequest) -> Result<PruneReply> {
        pruning::prune(self, &request).await
    }

    async fn prunable_bytes(&self, queue: &QueueName) -> Result<u64> {
        pruning::prunable_bytes(self, queue).await
    }

    async fn audit(&self, query: AuditQuery) -> Result<Vec<AuditEntry>> {
        audit::audit(self, &query).await
    }
}

#[async_trait]
impl SessionStore for RedisStore {
    async fn set_session(&self, session: &SessionId, ttl: Option<Duration>) -> Result<()> {
        sessions::set(self, session, ttl).await
    }

    async fn has_session(&self, session: &SessionId) -> Result<bool> {
        sessions::exists(self, session).await
    }
}

#[async_trait]
impl TelemetryStore for RedisStore {
    async fn queue_status(&self, queue: &QueueName) -> Result<QueueStatus> {
        inspect::queue_status(self, queue).await
    }

    async fn events(&self, query: EventQuery) -> Result<EventPage> {
        events::events(self, &query).await
    }

    async fn has_event_gap(&self, query: &EventQuery) -> Result<bool> {
        events::has_gap(self, query).await
    }

    async fn add_to_series(&self, queue: &QueueName, measurement: Measurement) -> Result<()> {
        series::add(self, queue, &measurement).await
    }

    async fn series(&self, query: SeriesQuery) -> Result<StoredPoints> {
        series::read(self, &query).await
    }

    async fn try_lock_sampling(&self) -> Result<Option<Timestamp>> {
        series::try_lock_sampling(self).await
    }
}
