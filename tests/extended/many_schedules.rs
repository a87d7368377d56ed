//! A schedule for each of 100,000 users, all due at once.

use std::time::{Duration, Instant};

use dtq::{NewSchedule, Recurrence};
use dtq_tests::{DEFAULT, TIMEOUT, WorkerFixture, World, drains, on_all_stores, queue};
use futures_util::{StreamExt, stream};

const USERS: u64 = 100_000;
const HOUR: Duration = Duration::from_secs(3600);

#[dtq::task(priority = 3, retention = "0s")]
async fn send_digest(_user: u64) {}

#[dtq::task]
async fn answer_request() {}

/// Prints how long the runs took, and the longest wait of another task in their queue.
async fn each_of_100_000_schedules_runs_once(w: &World) {
    let fixture = WorkerFixture::new(w);
    let client = &fixture.client;
    let add = async |user| {
        let daily = Recurrence::every(24 * HOUR).unwrap();
        let schedule = NewSchedule::new(&format!("user-{user}"), daily, &send_digest::enqueue(user)).unwrap();
        client.schedules().add(schedule).await.unwrap();
    };
    stream::iter(0..USERS).for_each_concurrent(16, add).await;
    w.advance(24 * HOUR);

    let began = Instant::now();
    let mut app = fixture.app();
    app.only_registered().register::<send_digest>().register::<answer_request>();
    let config = WorkerFixture::defaults().queues([queue(DEFAULT)]);
    let worker = dtq::Worker::new(client.clone(), app, config).unwrap().start().await.unwrap();
    let waits = std::cell::RefCell::new(Vec::new());
    drains("runs", async || {
        let asked = Instant::now();
        answer_request::enqueue().on(client).await.unwrap().result(TIMEOUT).await.unwrap();
        waits.borrow_mut().push(asked.elapsed());
        let requests = waits.borrow().len() as u64;
        (USERS + requests).saturating_sub(w.stats().await.succeeded)
    })
    .await;
    worker.stop().await;
    eprintln!("{USERS} runs in {:?}; another task took up to {:?}", began.elapsed(), waits.borrow().iter().max());

    let all = client.schedules().list().await.unwrap();
    assert_eq!(all.len() as u64, USERS);
    assert!(all.iter().all(|info| (info.schedule.enqueued, info.schedule.skipped) == (1, 0)));
}

on_all_stores! {
    each_of_100_000_schedules_runs_once,
}
