//! The store contract on Redis. Each operation builds a call of its function in `lua/operations/` and parses the reply.

mod actions;
mod audit;
mod calls;
mod cancellations;
mod claim;
mod definitions;
pub(super) mod enqueue;
mod events;
mod inspect;
mod listing;
mod may_start;
mod once;
mod outbox;
mod probe;
mod pruning;
mod queues;
mod renew;
mod reports;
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
    CancellationQuery, Cancellations, Claim, ClaimReply, ClusterStore, DeclareReply, EndOnceRequest, EnqueueOutcome,
    EventQuery, Heartbeat, HeartbeatScope, History, HistoryCursor, KeptStep, LimitsDeclaration, LimitsRequest,
    ListedTasks, Measurement, OnceState, OutboxRow, OutboxStore, PauseRequest, PruneReport, PruneRequest, RelayOutcome,
    RenewOutcome, Renewal, Report, Result, RunOutcome, ScheduleDeclaration, ScheduleOutcome, ScheduleRequest,
    ScheduleRun, ScheduleStore, Schedules, SeriesQuery, SessionId, SessionStore, SettleOutcome, Settlement,
    SignalOutcome, SignalRequest, Store, StoreInfo, StoreWarning, StoredPoints, TaskQuery, TaskStore, TelemetryStore,
    WaitRequest, WorkQuery, WorkerStore, WorkflowStore,
};
use dtq_core::types::{
    AuditEntry, Delivery, EventPage, NewTask, ProgramVersion, QueueLimits, QueueName, QueueStats, Record, RelayInfo,
    Status, TaskId, Timestamp, WorkerId, WorkerInfo,
};
use tokio::runtime::Handle;

use super::RedisStore;

#[async_trait]
impl ClusterStore for RedisStore {
    async fn reachable_queues(&self) -> Result<Vec<QueueName>> {
        inspect::reachable_queues(self).await
    }
}

#[async_trait]
impl Store for RedisStore {
    fn address(&self) -> &str {
        self.router.url().address.as_str()
    }

    fn location(&self) -> String {
        format!("{} with the prefix {}", self.address(), self.router.options().prefix)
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

    fn cluster(&self) -> Option<&dyn ClusterStore> {
        self.router.is_cluster().then_some(self)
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

    async fn find_by_key(&self, queue: &QueueName, key: &str) -> Result<BTreeMap<String, TaskId>> {
        inspect::find_by_key(self, queue, key).await
    }

    async fn claim(&self, claim: Claim) -> Result<ClaimReply> {
        claim::claim(self, &claim).await
    }

    async fn may_start(&self, deliveries: Vec<Delivery>) -> Result<Vec<bool>> {
        may_start::may_start(self, &deliveries).await
    }

    async fn settle(&self, settlements: Vec<Settlement>) -> Result<Vec<SettleOutcome>> {
        settle::settle(self, settlements).await
    }

    async fn renew(&self, renewal: Renewal) -> Result<Vec<RenewOutcome>> {
        renew::renew(self, &renewal).await
    }

    async fn next_work(&self, query: WorkQuery) -> Result<Vec<Option<Duration>>> {
        claim::next_work(self, &query).await
    }

    async fn wait(&self, wait: WaitRequest) -> Result<Vec<QueueName>> {
        self.waiting.wait(wait).await
    }

    async fn cancellations(&self, query: CancellationQuery) -> Result<Cancellations> {
        cancellations::cancellations(self, &query).await
    }

    async fn report(&self, reports: Vec<Report>) -> Result<Vec<bool>> {
        reports::report(self, &reports).await
    }

    async fn begin_once(&self, request: BeginOnceRequest) -> Result<OnceState> {
        once::begin(self, &request).await
    }

    async fn end_once(&self, end: EndOnceRequest) -> Result<bool> {
        once::end(self, &end).await
    }

    async fn get(&self, id: &TaskId) -> Result<Option<Record>> {
        inspect::get(self, id).await
    }

    async fn next_due(&self, queue: &QueueName) -> Result<Option<Duration>> {
        inspect::next_due(self, queue).await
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
    async fn declare_schedules(&self, declaration: ScheduleDeclaration) -> Result<DeclareReply> {
        schedules::declare(self, &declaration).await
    }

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

    async fn identity(&self, proposed: &str) -> Result<String> {
        outbox::identity(self, proposed).await
    }

    async fn report_relay(&self, id: &str, info: Option<RelayInfo>) -> Result<()> {
        outbox::report(self, id, info.as_ref()).await
    }

    async fn relays(&self) -> Result<Vec<RelayInfo>> {
        outbox::relays(self).await
    }
}

#[async_trait]
impl WorkerStore for RedisStore {
    fn heartbeat_scopes(&self, queues: &[QueueName]) -> Vec<HeartbeatScope> {
        workers::heartbeat_scopes(self, queues)
    }

    async fn heartbeat(&self, heartbeat: Heartbeat) -> Result<Timestamp> {
        workers::heartbeat(self, &heartbeat).await
    }

    async fn deregister_worker(&self, worker: &WorkerId) -> Result<()> {
        workers::deregister_worker(self, worker).await
    }

    async fn workers(&self) -> Result<Vec<WorkerInfo>> {
        workers::workers(self).await
    }

    async fn versions(&self) -> Result<Vec<ProgramVersion>> {
        workers::versions(self).await
    }

    async fn store_definitions(&self, definitions: BTreeMap<String, String>) -> Result<()> {
        definitions::define(self, &definitions).await
    }

    async fn definitions(&self, name: Option<&str>) -> Result<BTreeMap<String, String>> {
        definitions::read(self, name).await
    }

    async fn declare_limits(&self, declaration: LimitsDeclaration) -> Result<()> {
        queues::declare_limits(self, &declaration).await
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

    fn has_index(&self, status: Status) -> bool {
        listing::has_index(status)
    }

    async fn act(&self, request: ActionRequest) -> Result<Vec<ActionOutcome>> {
        actions::act(self, &request).await
    }

    async fn pause(&self, request: PauseRequest) -> Result<bool> {
        queues::pause(self, &request).await
    }

    async fn set_limits(&self, request: LimitsRequest) -> Result<()> {
        queues::set_limits(self, &request).await
    }

    async fn limits(&self, queue: &QueueName) -> Result<QueueLimits> {
        queues::limits(self, queue).await
    }

    async fn prune(&self, request: PruneRequest) -> Result<PruneReport> {
        pruning::prune(self, &request).await
    }

    async fn default_retention_size(&self, queue: &QueueName) -> Result<u64> {
        pruning::default_retention_size(self, queue).await
    }

    async fn audit(&self, query: AuditQuery) -> Result<Vec<AuditEntry>> {
        audit::audit(self, &query).await
    }
}

#[async_trait]
impl SessionStore for RedisStore {
    async fn start_session(&self, session: &SessionId, ttl: Duration) -> Result<()> {
        sessions::start(self, session, ttl).await
    }

    async fn has_session(&self, session: &SessionId) -> Result<bool> {
        sessions::exists(self, session).await
    }

    async fn end_session(&self, session: &SessionId) -> Result<()> {
        sessions::end(self, session).await
    }
}

#[async_trait]
impl TelemetryStore for RedisStore {
    async fn stats(&self, queue: &QueueName) -> Result<QueueStats> {
        inspect::stats(self, queue).await
    }

    async fn oldest_ready(&self, queue: &QueueName) -> Result<Option<Timestamp>> {
        inspect::oldest_ready(self, queue).await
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
