//! The tasks that a drain runs, and its report.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use dtq::prelude::*;
use dtq::types::{ErrorKind, NewTask, Status};

use super::{charge, order, shout, with_rates};

#[dtq::test]
async fn a_drain_runs_what_is_ready_and_what_that_enqueues(t: &TestApp) {
    with_rates(t);
    // Its handler waits for the task that it enqueues.
    order::enqueue(17).await.unwrap();
    shout::enqueue("a".into()).await.unwrap();
    let drained = t.drain().await;
    drained.assert_all_succeeded().assert_ran::<order>(1).assert_ran::<charge>(1);
    assert_eq!(drained.results::<order>(), [19]);
    assert_eq!(drained.results::<shout>(), ["A"]);
    let call = t.assert_enqueued::<charge>(|a| a.order == 17);
    assert_eq!((call.cents, call.id.queue().as_str()), (1, "testing"));
    t.drain().await.assert_nothing_ran();
}

#[dtq::test]
async fn a_drain_runs_more_tasks_of_several_queues_than_it_has_slots(t: &TestApp) {
    for (queue, count) in [("first", 33), ("second", 32), ("third", 70)] {
        shout::enqueue_many(vec![String::new(); count]).queue(queue).await.unwrap();
    }
    t.drain().await.assert_all_succeeded().assert_ran::<shout>(135);
}

#[dtq::task(name = "testing_naps")]
async fn naps(flow: &Flow) {
    flow.sleep(Duration::from_secs(60)).await;
}

#[dtq::task(name = "testing_joins")]
async fn joins(workflow: TaskId) -> Result<(), TaskError> {
    Ok(Client::current()?.handle(workflow).result(Duration::from_secs(30)).await?)
}

#[dtq::test]
async fn a_workflow_resumes_while_all_slots_are_taken(t: &TestApp) {
    let workflow = naps::enqueue().await.unwrap();
    let _ = t.drain().await;
    joins::enqueue_many(vec![workflow.id().clone(); 64]).await.unwrap();
    t.advance("1m").await;
    t.drain().await.assert_all_succeeded().assert_ran::<joins>(64);
}

#[dtq::test]
async fn a_report_holds_every_attempt(t: &TestApp) {
    with_rates(t);
    let handle = charge::enqueue(1, 13).await.unwrap();
    let drained = t.run_to_end().await;
    let attempts: Vec<_> = drained.attempts_of::<charge>().iter().map(|ran| (ran.attempt, ran.status)).collect();
    assert_eq!(attempts, [(1, Status::Retrying), (2, Status::Retrying), (3, Status::DeadLettered)]);
    let last = &drained.attempts()[2];
    assert_eq!((&last.id, last.max_attempts.unwrap()), (handle.id(), 3));
    let failure = last.failure.clone().unwrap();
    assert_eq!((failure.kind, failure.message.as_str()), (ErrorKind::Error, "declined at attempt 3"));
    assert_eq!(drained.attempts()[0].due_in, Some(Duration::from_secs(10)));
    assert_eq!(handle.status().await.unwrap(), Some(Status::DeadLettered));
    assert_eq!(drained.next_due(), None);
}

static HAS_STARTED: AtomicBool = AtomicBool::new(false);

/// Waits until it is cancelled.
#[dtq::task(name = "testing_stays")]
async fn stays(ctx: &Context) {
    HAS_STARTED.store(true, Ordering::Relaxed);
    ctx.cancelled().await;
}

#[dtq::test]
async fn a_task_can_be_cancelled_while_it_runs(t: &TestApp) {
    let handle = stays::enqueue().await.unwrap();
    let cancel = async {
        // A task that is cancelled between its claim and its start does not run.
        while !HAS_STARTED.load(Ordering::Relaxed) {
            tokio::task::yield_now().await;
        }
        handle.cancel("enough").await.unwrap();
    };
    let (drained, ()) = tokio::join!(t.drain(), cancel);
    assert_eq!(drained.attempts()[0].status, Status::Succeeded, "a finish wins over a cancellation");
}

#[dtq::test]
async fn names_that_no_task_has_end_as_in_a_worker(t: &TestApp) {
    let task = NewTask::new(QueueName::default(), "testing_unknown", "{}");
    t.client().enqueue_raw(vec![task]).await.unwrap();
    let drained = t.drain().await;
    let ran = &drained.attempts()[0];
    assert_eq!((ran.status, ran.failure.as_ref().unwrap().kind), (Status::DeadLettered, ErrorKind::UnknownTask));
    assert!(ran.to_string().contains("no task named \"testing_unknown\""), "{ran}");
}

#[dtq::task(name = "testing_echo")]
async fn echo(text: String) -> String {
    text
}

#[dtq::test]
async fn priority_comes_first(t: &TestApp) {
    for (text, priority) in [("low", 1), ("high", 9), ("normal", 5)] {
        echo::enqueue(text.into()).priority(priority).await.unwrap();
    }
    let texts: Vec<String> = t.enqueued::<echo>().into_iter().map(|call| call.args.text).collect();
    assert_eq!(texts, ["low", "high", "normal"], "the calls are reported in that order");
    assert_eq!(t.drain().await.results::<echo>(), ["high", "normal", "low"]);
}

#[dtq::test]
async fn more_than_a_worker_runs_at_once_runs_all_the_same(t: &TestApp) {
    echo::enqueue_many((0..1_000).map(|n| n.to_string())).await.unwrap();
    t.drain().await.assert_all_succeeded().assert_ran::<echo>(1_000);
}

#[dtq::test]
async fn the_same_unique_key_twice_is_one_call(t: &TestApp) {
    for _ in 0..2 {
        shout::enqueue("a".into()).unique("k").await.unwrap();
    }
    assert_eq!(t.enqueued::<shout>().len(), 1);
    t.drain().await.assert_ran::<shout>(1);
}

#[dtq::test]
async fn once_holds_from_attempt_to_attempt(t: &TestApp) {
    pays::enqueue().await.unwrap();
    let drained = t.run_to_end().await;
    assert_eq!(drained.assert_all_succeeded().results::<pays>(), [1], "the receipt of the first attempt");
}

#[dtq::task(name = "testing_pays")]
async fn pays(ctx: &Context) -> Result<u32, TaskError> {
    let work = || async { Ok::<_, TaskError>(ctx.attempt()) };
    let receipt = ctx.once("pay", Duration::from_secs(60), work).await?;
    if ctx.attempt() < 2 { Err(TaskError::new("later")) } else { Ok(receipt) }
}

/// Still runs after its attempt has ended.
#[dtq::task(name = "testing_hangs", max_attempts = 1, timeout = "20ms")]
fn hangs(#[state] end: &Mutex<mpsc::Receiver<()>>) {
    let _ = end.lock().unwrap().recv();
}

#[dtq::test]
async fn a_plain_function_that_hangs_fails_at_its_timeout_and_holds_nothing_up(t: &TestApp) {
    let (_end, when_ended) = mpsc::channel::<()>();
    t.state(Mutex::new(when_ended));
    hangs::enqueue().await.unwrap();
    echo::enqueue("a".into()).await.unwrap();
    let drained = t.drain().await;
    assert_eq!(drained.attempts_of::<hangs>()[0].failure.as_ref().unwrap().kind, ErrorKind::Timeout);
    assert_eq!(drained.results::<echo>(), ["a"]);
}

#[dtq::test]
async fn tasks_can_run_one_by_one(t: &TestApp) {
    with_rates(t);
    charge::enqueue(1, 13).await.unwrap();
    shout::enqueue("low".into()).await.unwrap();
    shout::enqueue("high".into()).priority(9).await.unwrap();

    assert_eq!(t.run_next().await.unwrap().result::<String>(), "HIGH");
    assert_eq!(shout::tasks().status(Status::Queued).count().await.unwrap(), 1);
    assert_eq!(t.run_next().await.unwrap().result::<String>(), "LOW");
    assert_eq!(t.run_next().await.unwrap().status, Status::Retrying);
    assert!(t.run_next().await.is_none());
}
