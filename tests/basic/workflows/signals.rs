//! Signals, and workflows that continue as new.

use dtq::SignalError;

use super::*;

#[dtq::task]
async fn flow_approval(flow: &Flow) -> Result<String, TaskError> {
    dtq::select! {
        name = flow.signal(APPROVED) => Ok(format!("approved by {name}")),
        () = flow.sleep(HOUR) => Ok("too late".into()),
    }
}

async fn a_signal_or_a_time_resumes(w: &World) {
    let fixture = WorkerFixture::new(w);
    let early = flow_approval::enqueue().on(&fixture.client).await.unwrap();
    early.signal(APPROVED, "ann".into()).await.unwrap();
    let worker = fixture.worker().await;
    assert_eq!(early.result(TIMEOUT).await.unwrap(), "approved by ann");
    let refused = early.signal(APPROVED, "ann".into()).await.unwrap_err();
    assert!(matches!(refused, SignalError::Finished { status: Status::Succeeded, .. }), "{refused}");

    let asked = flow_approval::enqueue().on(&fixture.client).await.unwrap();
    let late = flow_approval::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&asked, Status::Waiting).await;
    fixture.reaches(&late, Status::Waiting).await;
    let record = asked.record().await.unwrap().unwrap();
    assert_eq!((record.waits_for.as_deref(), record.due_at.is_some()), (Some("signal approved"), true));
    let listed = fixture.client.queue("default").tasks().status(Status::Waiting).list(10).await.unwrap();
    assert!(listed.len() == 2 && listed.iter().all(|task| task.waits_for == record.waits_for), "{listed:?}");
    asked.signal(Signal::new("approved"), 17).await.unwrap();
    asked.signal(APPROVED, "bob".into()).await.unwrap();
    assert_eq!(asked.result(TIMEOUT).await.unwrap(), "approved by bob");
    assert!(log(&asked).await[0].starts_with("skipped the signal \"approved\""));
    w.advance(HOUR);
    assert_eq!(late.result(TIMEOUT).await.unwrap(), "too late");
    worker.stop().await;
}

/// A signal before the first start, and a limit.
#[dtq::task(queue = "limited")]
async fn flow_early(flow: &Flow) -> Result<(), TaskError> {
    flow.signal(GO).await;
    Ok(flow.run(step_wait::enqueue()).await?)
}

async fn an_early_signal_and_a_limit_keep_the_history(w: &World) {
    let fixture = WorkerFixture::new(w);
    let limits = dtq::types::limits::LimitChanges::new().concurrency(3);
    fixture.client.queue("limited").set_limits(limits, "").await.unwrap();
    let handle = flow_early::enqueue().on(&fixture.client).await.unwrap();
    handle.signal(GO, ()).await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().queues(["default", "limited"].map(queue))).await;
    fixture.probe.wait_for("waits", 1).await;
    fixture.reaches(&handle, Status::Waiting).await;
    handle.cancel("").await.unwrap();
    fixture.probe.wait_for("cancelled", 1).await;
    fixture.reaches(&handle, Status::Cancelled).await;
    worker.stop().await;
}

const APPROVED: Signal<String> = Signal::new("approved");
const NUMBER: Signal<u32> = Signal::new("number");

async fn the_earlier_of_a_signal_and_a_timer_wins_without_a_worker(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let in_time = flow_approval::enqueue().on(&fixture.client).await.unwrap();
    let late = flow_approval::enqueue().on(&fixture.client).await.unwrap();
    waits_for(&in_time, "signal approved").await;
    waits_for(&late, "signal approved").await;
    worker.stop().await;

    in_time.signal(APPROVED, "ann".into()).await.unwrap();
    w.advance(2 * HOUR);
    late.signal(APPROVED, "bob".into()).await.unwrap();
    let worker = fixture.worker().await;
    assert_eq!(in_time.result(TIMEOUT).await.unwrap(), "approved by ann");
    assert_eq!(late.result(TIMEOUT).await.unwrap(), "too late");
    worker.stop().await;
}

#[dtq::task(idempotency_key = "{user}")]
async fn flow_monthly(flow: &Flow, user: u32, month: u32) -> Result<u32, TaskError> {
    flow.run(step_note::enqueue("bill".into())).await?;
    if month == 60 { Ok(month) } else { flow.continue_as_new(flow_monthly::enqueue(user, month + 1)).await }
}

async fn a_workflow_with_a_key_continues_as_new(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_monthly::enqueue(7, 1).on(&fixture.client).await.unwrap();
    for months in 1..=60 {
        fixture.probe.wait_for("bill", months).await;
    }
    assert_eq!(flow_monthly::by_key("7").on(&fixture.client).result(TIMEOUT).await.unwrap(), 60);
    assert_eq!(fixture.probe.count("bill"), 60);

    let history = fixture.client.history(handle.id()).await.unwrap();
    assert_eq!((history.round, history.events.len()), (59, 1));
    assert_eq!(handle.record().await.unwrap().unwrap().payload, r#"{"user":7,"month":60}"#);
    worker.stop().await;
}

#[dtq::task(idempotency_key = "{user}")]
async fn flow_enqueues_itself(flow: &Flow, user: u32, month: u32) {
    flow.enqueue(flow_enqueues_itself::enqueue(user, month + 1));
}

#[dtq::task]
async fn flow_continues_as_another(flow: &Flow) -> Result<(), TaskError> {
    flow.continue_as_new(flow_chain::enqueue("a".into())).await
}

#[dtq::task]
async fn flow_continues_with_options(flow: &Flow) -> Result<(), TaskError> {
    flow.continue_as_new(flow_continues_with_options::enqueue().priority(9)).await
}

async fn wrong_ways_to_continue_are_errors(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_enqueues_itself::enqueue(7, 1).on(&fixture.client).await.unwrap();
    assert!(
        dead_letter(&fixture, &handle).await.contains("write `flow.continue_as_new(flow_enqueues_itself::enqueue(..))")
    );
    let handle = flow_continues_as_another::enqueue().on(&fixture.client).await.unwrap();
    assert!(dead_letter(&fixture, &handle).await.contains("not of `flow_chain`"));
    let handle = flow_continues_with_options::enqueue().on(&fixture.client).await.unwrap();
    assert!(dead_letter(&fixture, &handle).await.contains("keeps the options of the workflow"));
    worker.stop().await;
}

/// Handles two signals in each round.
#[dtq::task(idempotency_key = "{wanted}")]
async fn flow_collector(flow: &Flow, mut seen: Vec<u32>, wanted: usize) -> Vec<u32> {
    for _ in 0..2 {
        seen.push(flow.signal(NUMBER).await);
        if seen.len() == wanted {
            return seen;
        }
    }
    flow.continue_as_new(flow_collector::enqueue(seen, wanted)).await
}

async fn unread_signals_survive_continue_as_new(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = flow_collector::enqueue(Vec::new(), 45).on(&fixture.client).await.unwrap();
    let send = |n| flow_collector::by_key("45").on(&fixture.client).signal(NUMBER, n);
    for n in 0..5 {
        send(n).await.unwrap();
    }
    // The others arrive while it continues as new.
    let worker = fixture.worker().await;
    for n in 5..45 {
        send(n).await.unwrap();
    }
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), Vec::from_iter(0..45));
    worker.stop().await;
}

#[dtq::task]
async fn flow_subscription(flow: &Flow) -> Result<u32, TaskError> {
    flow.run(step_gated::enqueue(1)).await?;
    Ok(flow.signal(NUMBER).await)
}

async fn a_dead_letter_keeps_signals_for_its_requeue(w: &World) {
    for restart in [false, true] {
        let fixture = WorkerFixture::new(w);
        let worker = fixture.worker().await;
        let handle = flow_subscription::enqueue().on(&fixture.client).await.unwrap();
        dead_letter(&fixture, &handle).await;
        handle.signal(NUMBER, 17).await.unwrap();

        fixture.probe.note("opened");
        let requeue = fixture.client.requeue([handle.id().clone()]);
        if restart { requeue.restart().force() } else { requeue }.send("").await.unwrap();
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), 17);
        worker.stop().await;
    }
}

#[dtq::task]
async fn flow_reader(flow: &Flow) {
    loop {
        flow.signal(NUMBER).await;
    }
}

async fn an_ordinary_task_refuses_signals(w: &World) {
    let fixture = WorkerFixture::new(w);
    let task = step_note::enqueue("later".into()).delay(HOUR).on(&fixture.client).await.unwrap();
    assert!(matches!(task.clone().signal(GO, ()).await, Err(SignalError::NotAWorkflow { .. })));

    let worker = fixture.worker().await;
    eventually("its definition", async || w.store().definitions(Some("step_note")).await.unwrap().pop_first()).await;
    assert!(matches!(fixture.client.signal(task.id(), GO, ()).await, Err(SignalError::NotAWorkflow { .. })));
    // This caller does not know that it enqueues a workflow.
    let workflow = w.enqueue(dtq_tests::task("flow_approval").payload("{}").delay(HOUR)).await;
    fixture.client.signal(&workflow, GO, ()).await.unwrap();
    worker.stop().await;
}

async fn an_awaited_signal_is_accepted_behind_a_thousand_others(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = flow_approval::enqueue().on(&fixture.client).await.unwrap();
    let misspelled = || handle.signal(Signal::new("approve"), "ann");
    futures_util::future::try_join_all((0..1000).map(|_| misspelled())).await.unwrap();
    let worker = fixture.worker().await;
    waits_for(&handle, "signal approved").await;
    assert!(matches!(misspelled().await, Err(SignalError::TooManyUnread { .. })));
    handle.signal(APPROVED, "bob".into()).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "approved by bob");
    worker.stop().await;
}

async fn signals_are_bounded_and_errors_say_why(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = flow_reader::enqueue().on(&fixture.client).await.unwrap();
    futures_util::future::try_join_all((0..1000).map(|n| handle.signal(NUMBER, n))).await.unwrap();
    assert!(matches!(handle.signal(NUMBER, 0).await, Err(SignalError::TooManyUnread { .. })));
    assert!(matches!(handle.signal(APPROVED, "x".repeat(70_000)).await, Err(SignalError::Invalid { .. })));
    let unknown = "default:5-1796025140123-77".parse().unwrap();
    assert!(matches!(fixture.client.signal(&unknown, GO, ()).await, Err(SignalError::NotFound { .. })));
    let by_key = flow_collector::by_key("nobody").on(&fixture.client).signal(NUMBER, 1).await.unwrap_err();
    assert!(by_key.to_string().contains("`flow_collector` with the key \"nobody\""), "{by_key}");

    let worker = fixture.worker().await;
    waits_for(&handle, "signal number").await;
    handle.signal(NUMBER, 0).await.unwrap();
    worker.stop().await;
}

#[dtq::task(unique = "draft")]
async fn flow_draft(flow: &Flow, version: u32) -> (u32, String) {
    (version, flow.signal(APPROVED).await)
}

async fn a_signal_does_not_keep_a_queued_workflow_from_being_replaced(w: &World) {
    let fixture = WorkerFixture::new(w);
    let first = flow_draft::enqueue(1).on(&fixture.client).await.unwrap();
    first.signal(APPROVED, "ann".into()).await.unwrap();
    assert_eq!(flow_draft::enqueue(2).on(&fixture.client).await.unwrap().id(), first.id());

    let worker = fixture.worker().await;
    assert_eq!(first.result(TIMEOUT).await.unwrap(), (2, "ann".into()));
    worker.stop().await;
}

async fn a_signal_by_key_reaches_the_running_workflow_before_its_successor(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let running = flow_draft::enqueue(1).on(&fixture.client).await.unwrap();
    fixture.reaches(&running, Status::Waiting).await;
    let successor = flow_draft::enqueue(2).on(&fixture.client).await.unwrap();
    for (handle, version, name) in [(running, 1, "ann"), (successor, 2, "bob")] {
        assert_eq!(flow_draft::by_key("draft").on(&fixture.client).await.unwrap().unwrap().id(), handle.id());
        flow_draft::by_key("draft").on(&fixture.client).signal(APPROVED, name.into()).await.unwrap();
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), (version, name.into()));
    }
    worker.stop().await;
}

async fn a_signal_by_key_skips_a_workflow_that_is_being_cancelled(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let cancelled = flow_draft::enqueue(1).on(&fixture.client).await.unwrap();
    fixture.reaches(&cancelled, Status::Waiting).await;
    worker.stop().await;
    cancelled.cancel("outdated").await.unwrap();
    let successor = flow_draft::enqueue(2).on(&fixture.client).await.unwrap();
    flow_draft::by_key("draft").on(&fixture.client).signal(APPROVED, "bob".into()).await.unwrap();

    let worker = fixture.worker().await;
    assert_eq!(successor.result(TIMEOUT).await.unwrap(), (2, "bob".into()));
    worker.stop().await;
}

#[dtq::task]
async fn flow_drain(flow: &Flow) -> Vec<u32> {
    flow.finally(step_wait::enqueue());
    let mut numbers = Vec::new();
    while let Some(number) = flow.try_signal(NUMBER).await {
        numbers.push(number);
    }
    numbers
}

async fn each_signal_is_taken_or_shown_or_refused(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = flow_drain::enqueue().on(&fixture.client).await.unwrap();
    handle.signal(NUMBER, 1).await.unwrap();
    handle.signal(GO, ()).await.unwrap();
    handle.signal(NUMBER, 2).await.unwrap();
    let worker = fixture.worker().await;
    fixture.probe.wait_for("waits", 1).await;
    let refusal = handle.signal(NUMBER, 3).await.unwrap_err();
    assert!(refusal.to_string().ends_with("is ending"), "{refusal}");
    fixture.probe.open(1);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), [1, 2]);
    assert_eq!(log(&handle).await, ["ended with unread signals: go"]);
    assert!(states(&fixture, &handle, HistoryEventKind::Signal).await.contains(&HistoryEventState::Unread));
    worker.stop().await;

    assert_eq!(outcome(requeue_of(&fixture, &handle).include_succeeded().force()).await, ActionOutcome::Done);
    handle.signal(NUMBER, 4).await.unwrap();
}

async fn the_store_refuses_an_ending_that_has_missed_a_signal(w: &World) {
    let handle = flow_drain::enqueue().on(&Client::with_store(w.store())).await.unwrap();
    let lease = w.claim_one().await.lease;
    handle.signal(NUMBER, 1).await.unwrap();
    for (seen, is_applied) in [(0, false), (1, true)] {
        let ending = dtq::store::AdvanceRequest {
            awaited_signals: Vec::new(),
            lease: lease.clone(),
            read: Default::default(),
            writes: 0,
            handled_signals: seen,
            has_unreadable_signals: false,
            unless_cancelled: true,
            closes_after: Some(seen),
            milestone: None,
            entry: Default::default(),
            tasks: Vec::new(),
            replace: None,
        };
        assert_eq!(w.store().advance(ending).await.unwrap(), is_applied);
    }
}

on_all_stores! {
    each_signal_is_taken_or_shown_or_refused,
    the_store_refuses_an_ending_that_has_missed_a_signal,
    a_signal_by_key_reaches_the_running_workflow_before_its_successor,
    a_signal_by_key_skips_a_workflow_that_is_being_cancelled,
    a_signal_does_not_keep_a_queued_workflow_from_being_replaced,
    a_signal_or_a_time_resumes,
    an_early_signal_and_a_limit_keep_the_history,
    the_earlier_of_a_signal_and_a_timer_wins_without_a_worker,
    a_workflow_with_a_key_continues_as_new,
    wrong_ways_to_continue_are_errors,
    unread_signals_survive_continue_as_new,
    a_dead_letter_keeps_signals_for_its_requeue,
    an_ordinary_task_refuses_signals,
    signals_are_bounded_and_errors_say_why,
    an_awaited_signal_is_accepted_behind_a_thousand_others,
}

#[cfg(feature = "standard")]
mod encrypted {
    use dtq::store::ActionOutcome;

    use super::*;

    const PIN: Signal<Secret<u32>> = Signal::new("pin");

    #[dtq::task]
    async fn flow_pin(flow: &Flow) -> u32 {
        flow.signal(PIN).await.into_inner()
    }

    async fn a_signal_that_cannot_be_decrypted_is_kept_until_an_operator_drops_it(w: &World) {
        let with_key = |id, byte| w.client().with_key_ring(dtq::KeyRing::new(id, [byte; 32]).unwrap());
        let fixture = WorkerFixture { client: with_key("k", 1), ..WorkerFixture::new(w) };
        let handle = flow_pin::enqueue().on(&fixture.client).await.unwrap();
        with_key("k", 2).signal(handle.id(), PIN, Secret::new(1)).await.unwrap();
        with_key("other", 1).signal(handle.id(), PIN, Secret::new(2)).await.unwrap();
        let drop_signals = || fixture.client.drop_unreadable_signals(handle.id(), "");
        assert_eq!(drop_signals().await.unwrap(), ActionOutcome::NoUnreadableSignals);

        let worker = fixture.worker().await;
        waits_for(&handle, "signal pin").await;
        let skipped = || async {
            states(&fixture, &handle, HistoryEventKind::Signal)
                .await
                .into_iter()
                .filter(|state| *state == HistoryEventState::Skipped)
                .count()
        };
        assert_eq!(skipped().await, 2);
        assert_eq!(drop_signals().await.unwrap(), ActionOutcome::Done);
        eventually("the signals are dropped", || async { (skipped().await == 0).then_some(()) }).await;
        assert_eq!(drop_signals().await.unwrap(), ActionOutcome::NoUnreadableSignals);

        handle.signal(PIN, Secret::new(3)).await.unwrap();
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), 3);
        worker.stop().await;
    }

    on_all_stores!(a_signal_that_cannot_be_decrypted_is_kept_until_an_operator_drops_it);
}
