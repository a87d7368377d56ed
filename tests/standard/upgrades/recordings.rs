//! Everything that a release has stored is still there, and its work gets done exactly once.

use std::time::Duration;

use dtq_tests::upgrades::{Kind, Site, recorded_commits, todays_program};
use dtq_tests::{drains, eventually};
use futures_util::future::join_all;

use super::{assert_same_lines, for_each_kind};

/// The ledger once nothing waits for the clock. The entries of one line must have that order.
const AT_ONCE: &str = "\
    finished | finished and kept | running | queued | committed | requeued | relayed | in the outbox
    alert about dead > dead
    once > resumed from Some(7) with the result of once
    unique 1, version 3 | unique 2, version 1
    batched 1 | batched 2 | batched 3 | batched 4
    small key | large key | secret of a finished task | paused
    ordered 1 > ordered 2 > ordered 3
    held 1 > held 2 > held 3
    busy tenant 1 | busy tenant 2 | busy tenant 3 | paused tenant 1 | paused tenant 2 | paused tenant 3
    sleeper: before | child: before | fan-out: Succeeds | fan-out: Hangs
    cancelled sleeper: before > cancelled sleeper: final step
    early: heard a word, patched true | unstarted: heard a word, patched true | late: heard a late word, patched true
    round 1 > round 2 > round 3
    pivot > after the pivot
    inline Succeeds: first > inline Succeeds: second, with the result of inline Succeeds: first
    inline Hangs: first > inline Hangs: second, with the result of inline Hangs: first
    inline Retries: first";

/// What the ledger gains when the clock has passed every delay.
const LATER: &str = "\
    retrying | secret of a delayed task | debounced 1, version 3
    delayed with priority 0 | delayed with priority 1 | delayed with priority 5 | delayed with priority 9
    declared schedule | added schedule | paused schedule
    sleeper: woke with the result of sleeper: before > sleeper: final step
    child: woke with the result of child: before > child: final step > parent: after the child
    timeout: undone | lonely: heard nothing, patched true | fan-out: detached
    fan-out: Retries > fan-out: has 3 results
    inline Retries: second, with the result of inline Retries: first";

fn sequences(text: &str) -> Vec<Vec<String>> {
    text.split(['\n', '|']).map(|sequence| sequence.split('>').map(|entry| entry.trim().to_owned()).collect()).collect()
}

/// Runs a worker until the ledger has these sequences, and checks that it has nothing else.
async fn work_until(site: &Site, sequences: &[Vec<String>], is_done: impl Fn() -> bool) {
    let worker = site.start(&todays_program(), None);
    let mut expected = sequences.concat();
    let missing = || {
        let ledger = site.ledger();
        Vec::from_iter(expected.iter().filter(|entry| !ledger.contains(entry)))
    };
    let on_failure = Reminder(|| eprintln!("the ledger lacks {:?}", missing()));
    drains("entries of the ledger", async || missing().len() as u64).await;
    eventually("the store has no more work", async || is_done().then_some(())).await;
    worker.logs("worker started", 1).await;
    worker.signal("TERM");
    assert_eq!(worker.exits().await.0, Some(0));
    drop(on_failure);

    let mut ledger = site.ledger();
    for sequence in sequences {
        assert!(ledger.iter().filter(|entry| sequence.contains(entry)).eq(sequence), "{sequence:?} in {ledger:#?}");
    }
    ledger.sort();
    expected.sort();
    assert_eq!(ledger, expected);
}

/// Calls a function if the test fails.
struct Reminder<F: Fn()>(F);

impl<F: Fn()> Drop for Reminder<F> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0();
        }
    }
}

/// Does all the work in a recorded store.
pub(super) async fn finish(site: &Site) {
    let mut expected = sequences(AT_ONCE);
    for saga in ["undone", "running", "compensating", "unfinished"] {
        let steps = ["reserve", "charge", "check", "refund", "release"];
        expected.push(steps.map(|step| format!("{saga} saga: {step}")).into());
    }
    site.run(&todays_program(), "release");
    work_until(site, &expected, || true).await;

    site.set_clock(Duration::from_secs(4 * 3600));
    expected.extend(sequences(LATER));
    let is_empty = || {
        let described = site.run(&todays_program(), "describe");
        let mut counts = described.lines().filter(|line| line.starts_with("queued="));
        counts.all(|line| line.starts_with("queued=0 delayed=0 retrying=0 waiting=0 running=0 "))
    };
    work_until(site, &expected, is_empty).await;
}

/// Checks that today's program reads what the program of the commit has read.
pub(super) fn assert_whole(site: &Site, kind: Kind, commit: &str) {
    assert_same_lines(&site.run(&todays_program(), "describe"), &kind.described_by(commit), commit);
}

async fn each_store_opens_whole_and_its_work_gets_done(kind: Kind) {
    // A new worker waits for one lease before it takes over a task, so the commits wait together.
    let checks = recorded_commits().into_iter().map(async |commit| {
        let site = Site::recorded(kind, &commit);
        assert_whole(&site, kind, &commit);
        finish(&site).await;
    });
    join_all(checks).await;
}

for_each_kind!(each_store_opens_whole_and_its_work_gets_done);
