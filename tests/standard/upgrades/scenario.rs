//! Steps that leave data in a store for later steps. The store's clock stands still during a step, so
//! ids and times repeat exactly.

use std::time::Duration;

use dtq::Client;
use dtq::store::{
    AdvanceRequest, AuditQuery, BeginOnceRequest, CancelMode, CancelStepsRequest, Claim, ClaimKind, DeclaredLimits,
    EndOnceRequest, HistoryCursor, ManifestPart, Measurement, OnceState, QueueManifest, Replacement, Report,
    SignalOutcome, SignalRequest, Suspension, Transition,
};
use dtq::types::limits::{GroupLimits, Rate};
use dtq::types::metrics::{AttemptCounts, SeriesSpan};
use dtq::types::{Delivery, Fraction, NewTask, Status, TaskId, TaskSummary, Timestamp, WorkflowStep};
use dtq_tests::workflow_requests::{first_advance, json};
use dtq_tests::{DEFAULT, NIGHTLY, TaskBuilder, World, claim_request, due_run, every, info, queue, task, with, worker};
use futures_util::future::LocalBoxFuture;

/// The name of a step, and a function that returns what it has read.
type Step = (&'static str, fn(&World) -> LocalBoxFuture<'_, String>);

macro_rules! steps {
    ($($step:ident)+) => { &[$((stringify!($step), |w| Box::pin($step(w)))),+] };
}

pub(super) const STEPS: &[Step] = steps! {
    declare enqueue first_attempts start_workflow start_groups pause
    read operate later_attempts end_workflow end_groups read
};

/// The number of steps after which the store has every kind of data.
pub(super) const HALF: usize = 6;

/// The time from one step to the next.
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const GROUPS: &str = "groups";
const FLOWS: &str = "flows";

/// The time of a step. It is in 2096, because the clocks of tests only move forward.
pub(super) fn time_of(step: usize) -> Timestamp {
    Timestamp::from_millis(4_000_000_000_000).plus(MINUTE * step as u32)
}

/// Claims all tasks that can start, which must have these names, with a lease of two steps.
async fn claim<const N: usize>(w: &World, from: &str, claimant: &str, names: [&str; N]) -> [Delivery; N] {
    let claim =
        Claim { queue: queue(from), worker: worker(claimant), lease: 2 * MINUTE, sweep: true, ..claim_request(20) };
    let mut deliveries = w.drain(claim).await;
    deliveries.sort_by_key(|delivery| names.iter().position(|name| delivery.task == *name));
    assert_eq!(deliveries.iter().map(|delivery| delivery.task.to_string()).collect::<Vec<_>>(), names);
    deliveries.try_into().unwrap()
}

async fn list(w: &World, from: &str) -> Vec<TaskSummary> {
    let tasks = Client::with_store(w.store()).queue(from).tasks();
    dtq_tests::all_pages(&Status::ALL.into_iter().fold(tasks, dtq::admin::Tasks::status), 100).await
}

async fn id_of(w: &World, from: &str, key: &str) -> TaskId {
    w.store().find_by_key(&queue(from), key).await.unwrap().idempotent.into_values().next().unwrap()
}

async fn begin_once(w: &World, held: &Delivery) -> OnceState {
    w.store()
        .begin_once(BeginOnceRequest { lease: held.lease.clone(), key: "mail".into(), aliases: Vec::new(), run: 1 })
        .await
        .unwrap()
}

async fn declare(w: &World) -> String {
    w.heartbeat(info("w1"), HOUR).await;
    w.declare_part(ManifestPart::Definitions([("plain".into(), "{}".into())].into())).await;
    let groups = Some(GroupLimits::new(Some(1), Some(Rate::per_second(5))));
    let tasks = vec![("call".into(), DeclaredLimits { concurrency: Some(3), groups, ..DeclaredLimits::default() })];
    w.declare_part(ManifestPart::Queue(QueueManifest { limits: tasks, ..QueueManifest::new(queue(GROUPS)) })).await;
    w.planned(every(300, NIGHTLY), 5 * MINUTE).await.to_string()
}

async fn enqueue(w: &World) -> String {
    let call = |group| task("call").queue(GROUPS).group(group);
    let tasks = [
        task("plain"),
        task("retried").priority(7).max_attempts(9).timeout(HOUR).retention(2 * HOUR),
        task("dead").key("dead"),
        task("failed").no_dead_letter(),
        task("lost"),
        task("cancelled").key("cancelled"),
        task("released").unique("one"),
        task("delayed").delay(5 * MINUTE),
        task("expired").delay(2 * MINUTE).ttl(3 * MINUTE),
        task("workflow").queue(FLOWS).key("workflow"),
        task("cancelled_workflow").queue(FLOWS).key("cancelled_workflow"),
        call("ann"),
        call("ann"),
        call("bob"),
    ];
    format!("{:#?}", w.enqueue_new(tasks.map(TaskBuilder::build).into()).await)
}

async fn first_attempts(w: &World) -> String {
    let all = claim(w, DEFAULT, "w1", ["plain", "retried", "dead", "failed", "released", "lost", "cancelled"]).await;
    let [plain, retried, dead, failed, released, ..] = &all;
    let lease = retried.lease.clone();
    let checkpoint = Some("7".into());
    begin_once(w, retried).await;
    let end = EndOnceRequest { lease: lease.clone(), key: "mail".into(), run: 1, done: Some(("1".into(), HOUR)) };
    w.store().end_once(end).await.unwrap();
    let progress = Some((Fraction::new(0.5), "half".into()));
    let lines = vec!["a line".into()];
    w.store()
        .report(vec![Report { lease, progress, lines, offset: 0, continues_log: false, checkpoint }])
        .await
        .unwrap();
    w.renew(&[&all[6].lease]).await;
    w.succeed(plain).await;
    w.retry(retried, MINUTE).await;
    w.fail(dead).await;
    w.fail(failed).await;
    w.release(released).await;
    let counts = [("plain".into(), with!(AttemptCounts::default(), succeeded = 1, failed = 2))];
    w.store().add_to_series(&queue(DEFAULT), Measurement::Counts(counts.into())).await.unwrap();
    format!("{all:#?}")
}

async fn claim_resumptions(w: &World) -> Vec<Delivery> {
    w.drain(Claim { kind: ClaimKind::Resumptions, queue: queue(FLOWS), worker: worker("w2"), ..claim_request(20) })
        .await
}

/// Both workflows call a step with the same key. The second has another step, and a timer.
async fn start_workflow(w: &World) -> String {
    let all = claim(w, FLOWS, "w1", ["workflow", "cancelled_workflow"]).await;
    for (held, has_more) in all.iter().zip([false, true]) {
        let step = |task: TaskBuilder, number| {
            let step = Some(WorkflowStep::new(held.lease.task_id.clone(), number));
            dtq_core::build!(NewTask { step, ..task.queue(FLOWS).build() })
        };
        let mut steps = vec![step(task("step").key("step"), 0)];
        steps.extend(has_more.then(|| step(task("late_step").delay(HOUR), 1)));
        assert!(w.store().advance(first_advance(&held.lease, steps)).await.unwrap());
        let until = has_more.then(|| time_of(60));
        let suspension = Suspension { until, writes: 1, waits_for: "step".into(), ..Suspension::default() };
        w.settle_to(held, Transition::Suspend(suspension), Status::Waiting).await;
    }
    format!("{all:#?}")
}

async fn start_groups(w: &World) -> String {
    format!("{:#?}", claim(w, GROUPS, "w1", ["call"; 2]).await)
}

async fn pause(w: &World) -> String {
    w.pause(DEFAULT).await;
    format!("{:#?}", w.cancel(&id_of(w, DEFAULT, "cancelled").await).await)
}

async fn operate(w: &World) -> String {
    claim(w, DEFAULT, "w2", []).await;
    w.resume(DEFAULT).await;
    w.requeue(&id_of(w, DEFAULT, "dead").await).await;
    w.ran(due_run(&w.due_schedule().await, 1, HOUR)).await;
    let repeated = vec![task("dead").key("dead").build(), task("released").unique("one").build()];
    format!("{:#?}", w.enqueue_all(repeated).await)
}

async fn later_attempts(w: &World) -> String {
    let all = claim(w, DEFAULT, "w2", ["retried", "dead", "released", "lost", "delayed", "report"]).await;
    assert_eq!(begin_once(w, &all[0]).await, OnceState::Done("1".into()));
    for held in &all {
        w.succeed(held).await;
    }
    let [step] = claim(w, FLOWS, "w2", ["step"]).await;
    w.succeed(&step).await;
    let workflow = id_of(w, FLOWS, "workflow").await;
    let signal = SignalRequest { key: None, workflow, id: "s1".into(), name: "go".into(), value: json("1") };
    assert_eq!(w.store().signal(signal).await.unwrap(), SignalOutcome::Stored);
    w.cancel(&id_of(w, FLOWS, "cancelled_workflow").await).await;
    format!("{all:#?} {step:#?}")
}

/// The first workflow continues as new before it ends. The cancelled one cancels its other step.
async fn end_workflow(w: &World) -> String {
    let [cancelled, held] = claim_resumptions(w).await.try_into().unwrap();
    let history =
        async |held: &Delivery| w.store().history(&held.lease.task_id, &HistoryCursor::default()).await.unwrap();
    let before = history(&held).await;
    let replace = Some(Replacement { kept: before.entries[2..].to_vec(), payload: Some("2".into()) });
    let advance = AdvanceRequest { read: before.end.clone(), writes: 1, replace, ..first_advance(&held.lease, vec![]) };
    assert!(w.store().advance(advance).await.unwrap());
    w.succeed(&held).await;

    let lease = cancelled.lease.clone();
    let steps = w.store().unfinished_steps(&lease.task_id).await.unwrap();
    w.store()
        .cancel_steps(CancelStepsRequest { lease, numbers: None, reason: "moot".into(), mode: CancelMode::Normal })
        .await
        .unwrap();
    w.drop_task(&cancelled).await;
    let mut histories = [before, history(&held).await, history(&cancelled).await];
    if !w.is_redis() {
        // They are random.
        histories.iter_mut().for_each(|history| history.end.fingerprint.clear());
    }
    format!("{cancelled:#?} {held:#?} {steps:#?} {histories:#?}")
}

async fn end_groups(w: &World) -> String {
    let reclaimed = claim(w, GROUPS, "w2", ["call"; 2]).await;
    for held in &reclaimed {
        w.succeed(held).await;
    }
    format!("{reclaimed:#?} {:#?}", w.drain(Claim { queue: queue(GROUPS), ..claim_request(20) }).await)
}

async fn read(w: &World) -> String {
    let store = w.store();
    let default = queue(DEFAULT);
    let mut text = String::new();
    for name in [DEFAULT, FLOWS, GROUPS] {
        for summary in list(w, name).await {
            text += &format!("{summary:#?} {:#?}", w.record(&summary.id).await);
        }
        let limits = store.limits(&queue(name)).await.unwrap();
        text += &format!("{limits:#?} {:#?} {:#?}", w.stats_of(name).await, w.events(&[queue(name)]).await);
    }
    let rest = (
        w.dead_letters().await,
        store.schedules(&default, dtq::store::ScheduleQuery::After(String::new())).await.unwrap(),
        store.audit(AuditQuery { queue: default, before: None, limit: 100 }).await.unwrap(),
        store.fleet().await.unwrap().workers,
        store.definitions(None).await.unwrap(),
    );
    let series = Client::with_store(store).queue(DEFAULT).series(SeriesSpan::Hour).await.unwrap();
    format!("{text} {rest:#?} {series:?}")
}
