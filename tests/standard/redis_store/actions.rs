//! Manual actions: their keys on the server, and their cost.

use std::time::Duration;

use dtq::store::{ActionOutcome, RequeueFrom, Settlement, TaskAction, Transition};
use dtq::types::TaskId;
use dtq_tests::{DEFAULT, Monitor, World, claim_request, failure, task};

fn requeue() -> TaskAction {
    TaskAction::requeue(RequeueFrom::Unsuccessful)
}

pub(super) async fn dead(w: &World) -> TaskId {
    let held = w.running(task("a")).await;
    w.fail(&held).await;
    held.lease.task_id
}

pub(super) fn of_task(w: &World, id: &TaskId) -> Vec<String> {
    w.server().keys().into_iter().filter(|key| key.ends_with(&id.to_string().replace("default:", ""))).collect()
}

pub(super) fn listed(w: &World) -> usize {
    w.server().command(&["XLEN", "dtq:{default}:dead"])
}

#[tokio::test]
async fn raw_keys_discarding_leaves_the_record_its_time_and_purging_leaves_nothing() {
    let w = World::redis().await;
    let discarded = dead(&w).await;
    let purged = dead(&w).await;
    w.advance(Duration::from_secs(10 * 24 * 3600));
    w.act_on(&discarded, TaskAction::Discard).await;
    w.act_on(&purged, TaskAction::Purge).await;
    let keys = of_task(&w, &discarded);
    let left: i64 = w.server().command(&["PTTL", &keys[0]]);
    let twenty_days = 20 * 24 * 3600 * 1000;
    assert!((twenty_days - 60_000..=twenty_days).contains(&left), "{left}");
    assert_eq!((of_task(&w, &purged), listed(&w)), (vec![], 0));
}

#[tokio::test]
async fn raw_keys_a_full_server_lets_dead_letters_be_dealt_with() {
    let w = World::redis().await;
    let one = dead(&w).await;
    let two = dead(&w).await;
    let three = dead(&w).await;
    let waiting = w.enqueue(task("a").delay(Duration::from_secs(60))).await;
    let _: String = w.server().command(&["CONFIG", "SET", "maxmemory", "1"]);
    assert!(w.store().enqueue(vec![task("a").build()]).await.is_err());
    for (id, action) in [(&one, TaskAction::Purge), (&two, TaskAction::Discard), (&three, requeue())] {
        assert_eq!(w.act_on(id, action).await, ActionOutcome::Done);
    }
    assert_eq!(w.act_on(&waiting, TaskAction::Cancel { statuses: vec![], force: false }).await, ActionOutcome::Done);
}

/// The keys that these commands used while `act` ran.
pub(super) async fn touched(w: &World, names: &[&str], act: impl AsyncFnOnce()) -> Vec<String> {
    let mut monitor = Monitor::start(w.server());
    act().await;
    let words = |line: &String| line.split('"').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    let seen: Vec<_> = monitor.seen(w.server()).iter().map(words).collect();
    let wanted = seen.into_iter().filter(|words| names.contains(&words[0].to_uppercase().as_str()));
    wanted.map(|words| format!("{} {}", words[0].to_uppercase(), words[1])).collect()
}

#[tokio::test]
async fn raw_keys_a_step_of_many_targets_is_one_call() {
    let w = World::redis().await;
    let ids = w.enqueue_many(128, || task("a")).await;
    let fail = |delivery| Settlement { delivery, transition: Transition::Failed { failure: failure("x") } };
    let settlements = w.drain(claim_request(128)).await.into_iter().map(fail).collect();
    w.store().settle(settlements).await.unwrap();
    let targets = ids.into_iter().map(Into::into).collect();
    let calls = touched(&w, &["FCALL"], async || drop(w.act(targets, requeue()).await)).await;
    assert!(calls.len() <= 2, "one call, or one more where the server has to load the library: {calls:?}");
    assert_eq!(w.stats_of(DEFAULT).await.queued, 128);
}
