//! Rates, by the store's clock, and 429 answers.

use dtq::Handle;
use dtq::types::{ErrorKind, Timestamp};
use dtq_tests::World;

use super::tasks::{Act, at_a_slow_rate, at_two_rates, one_per_tenant};
use super::*;

/// The times at which the failed attempts of these tasks were claimed, in order.
async fn claim_times(tasks: &[Handle<()>]) -> Vec<Timestamp> {
    let mut times = Vec::new();
    for task in tasks {
        times.extend(task.record().await.unwrap().unwrap().attempts.iter().map(|attempt| attempt.started_at));
    }
    times.sort_unstable();
    times
}

/// Asserts that no time span has more starts than a burst, and one for each interval.
fn assert_rate(times: &[Timestamp], interval_ms: u64, burst: usize) {
    for (first, from) in times.iter().enumerate() {
        for (intervals, to) in (1..).zip(times.iter().skip(first + burst)) {
            assert!(to.since(*from) >= Duration::from_millis(intervals * interval_ms), "{from} to {to} in {times:?}");
        }
    }
}

async fn eight_workers_start_no_more_than_the_rates_permit(w: &World) {
    let fixture = ProgramFixture::new(w);
    let _workers = workers(&fixture, 8).await;
    // The rate of the task limits the first starts. Then only tenant 0 is left, with the rate of its group.
    let tasks = at_two_rates::enqueue_many([0; 12].into_iter().chain(1..=12)).on(&fixture.client).await.unwrap();
    first_starts(&fixture, 48).await;
    all_end(&fixture).await;
    let all = claim_times(&tasks).await;
    assert_eq!(all.len(), 48);
    assert_rate(&all, 20, 3);
    assert_rate(&claim_times(&tasks[..12]).await, 50, 3);
}

async fn a_group_continues_at_its_rate_after_all_workers_restart(w: &World) {
    let fixture = ProgramFixture::new(w);
    let tasks = at_a_slow_rate::enqueue_many([1; 3]).on(&fixture.client).await.unwrap();
    // The first workers die while the rate and the limit refuse the group. The next ones reclaim their task.
    let killed = workers_with(&fixture, 2, SHORT_LEASE / 3).await;
    let running = first_starts(&fixture, 1).await;
    killed.into_iter().for_each(Program::kill);
    fixture.release();
    let _workers = workers_with(&fixture, 2, SHORT_LEASE / 3).await;
    first_starts(&fixture, 3).await;
    all_end(&fixture).await;
    let lost = fixture.client.get(&running[0]).await.unwrap().unwrap();
    assert_eq!(lost.attempts[0].failure.kind, ErrorKind::WorkerLost);
    // Redis only estimates when a lost attempt was claimed, so the intervals count from the enqueue.
    for (intervals, time) in (0..).zip(claim_times(&tasks).await) {
        let passed = time.since(lost.enqueued_at);
        assert!(passed >= intervals * Duration::from_secs(2), "start {intervals} after {passed:?}");
    }
}

async fn a_429_answer_pauses_only_its_group_and_uses_no_attempt(w: &World) {
    let fixture = ProgramFixture::new(w);
    let _workers = workers(&fixture, 3).await;
    let calls = [(1, Act::RefuseUntilRelease), (1, Act::Succeed)];
    let paused = one_per_tenant::enqueue_many(calls).on(&fixture.client).await.unwrap();
    fixture.reported("started 1").await;
    groups_wait(&fixture, &[("1", 2)]).await;
    one_per_tenant::enqueue(2, Act::Succeed).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.reports(), ["started 1", "started 2", "ended 2"]);
    fixture.release();
    fixture.client.queue(QUEUE).resume("the service is back").await.unwrap();
    assert_eq!(paused[0].result(TIMEOUT).await.unwrap(), 1);
    all_end(&fixture).await;
}

on_all_stores! {
    eight_workers_start_no_more_than_the_rates_permit,
    a_group_continues_at_its_rate_after_all_workers_restart,
    a_429_answer_pauses_only_its_group_and_uses_no_attempt,
}
