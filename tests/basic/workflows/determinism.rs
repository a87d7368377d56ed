//! Commands take effect in the order of the calls, and a replay takes no branch by chance.

use super::*;

#[dtq::task(queue = "ledger", group = "ledger", ordered(on_dead_letter = "release"))]
async fn step_book(#[state] probe: &Probe, entry: u32) {
    probe.note(entry.to_string());
}

#[dtq::task]
async fn flow_ledger(flow: &Flow) {
    for debit in [1, 3, 5] {
        flow.enqueue(step_book::enqueue(debit));
        flow.enqueue(step_book::enqueue(debit + 1));
    }
}

async fn calls_on_different_lines_keep_their_order(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = worker_for(&fixture, &["default", "ledger"]).await;
    flow_ledger::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("6", 1).await;
    assert_eq!(fixture.probe.notes(), ["1", "2", "3", "4", "5", "6"]);
    worker.stop().await;
}

#[dtq::task(queue = "other")]
async fn step_sync(#[state] probe: &Probe, version: u32) {
    probe.note(format!("sync {version}"));
    probe.gate().await;
}

fn sync(version: u32) -> Call<step_sync> {
    step_sync::enqueue(version).unique("page")
}

#[dtq::task]
async fn flow_sync(flow: &Flow) {
    flow.enqueue(sync(2));
    flow.enqueue(step_note::enqueue("later".into()));
}

async fn a_detached_task_follows_the_running_one_with_its_key(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = worker_for(&fixture, &["default", "other"]).await;
    sync(1).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("sync 1", 1).await;
    flow_sync::enqueue().on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.count("sync 2"), 0);
    fixture.probe.open(2);
    fixture.probe.wait_for("sync 2", 1).await;
    worker.stop().await;
}

const GOOD_CARD: &str = "4242";

/// Only the good card is ever authorized.
#[dtq::task]
async fn step_authorize(card: Secret<String>) -> Result<(), TaskError> {
    if card.expose() == GOOD_CARD { Ok(()) } else { Err(TaskError::snooze(HOUR)) }
}

/// How the two branches of a race begin.
#[derive(Clone, Copy, serde::Serialize, serde::Deserialize)]
enum Branch {
    Step,
    Timer,
    /// The name makes a replay accept either card.
    TimerAndNamedStep,
}

async fn authorize(flow: &Flow, card: &'static str, branch: Branch) -> &'static str {
    if !matches!(branch, Branch::Step) {
        flow.sleep(Duration::ZERO).await;
    }
    let step = flow.run(step_authorize::enqueue(Secret::new(card.to_owned())));
    if matches!(branch, Branch::TimerAndNamedStep) { step.named("authorize") } else { step }.await.unwrap();
    card
}

async fn race_at_random(flow: &Flow, branch: Branch) -> &'static str {
    tokio::select! {
        card = authorize(flow, "4000", branch) => card,
        card = authorize(flow, GOOD_CARD, branch) => card,
    }
}

/// Returns the cards that it would capture after 16 races.
#[dtq::task]
async fn flow_cards(flow: &Flow, branch: Branch, is_random: bool) -> Vec<String> {
    let mut winners = Vec::new();
    for _ in 0..16 {
        let winner = if is_random {
            race_at_random(flow, branch).await
        } else {
            dtq::select! {
                card = authorize(flow, "4000", branch) => card,
                card = authorize(flow, GOOD_CARD, branch) => card,
            }
        };
        winners.push(winner.to_owned());
    }
    flow.signal(GO).await;
    winners
}

async fn a_replay_takes_the_recorded_branch_or_is_blocked(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let mut handles = Vec::new();
    for (branch, is_random) in [
        (Branch::Step, true),
        (Branch::Step, false),
        (Branch::Timer, false),
        (Branch::Timer, true),
        (Branch::TimerAndNamedStep, true),
    ] {
        let handle = flow_cards::enqueue(branch, is_random).on(&fixture.client).await.unwrap();
        // On a busy machine, all races together can take longer than one wait allows.
        for races in 1..=16 {
            eventually(&format!("race {races} is decided"), || async {
                let history = fixture.client.history(handle.id()).await.unwrap();
                (history.steps().filter(|step| step.state == HistoryEventState::Done).count() >= races).then_some(())
            })
            .await;
        }
        waits_for(&handle, "signal go").await;
        handles.push(handle);
    }
    worker.stop().await;

    let worker = fixture.worker().await;
    let ambiguous = handles.split_off(3);
    for handle in handles {
        handle.signal(GO, ()).await.unwrap();
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), [GOOD_CARD; 16]);
    }
    for handle in ambiguous {
        handle.signal(GO, ()).await.unwrap();
        assert!(blocked(&handle).await.contains("with `dtq::select!`"));
    }
    worker.stop().await;
}

#[dtq::test]
#[should_panic(expected = "replace `tokio::select!` with `dtq::select!` in its helper functions")]
async fn the_test_kit_catches_a_random_select_in_a_helper(t: &TestApp) {
    flow_cards::enqueue(Branch::Step, true).await.unwrap();
    t.run_to_end().await.assert_all_succeeded();
}

on_all_stores! {
    calls_on_different_lines_keep_their_order,
    a_detached_task_follows_the_running_one_with_its_key,
    a_replay_takes_the_recorded_branch_or_is_blocked,
}
