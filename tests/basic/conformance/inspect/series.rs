//! Time series: counts of attempts, and samples.

use std::time::Duration;

use dtq::Client;
use dtq::store::outcomes::CountedFailure;
use dtq::store::outcomes::{self, OutcomeReport, Outcomes};
use dtq::store::{Claim, Measurement, sampling};
use dtq::types::ErrorKind;
use dtq::types::metrics::{AttemptCounts, QueueSample, SeriesPoint, SeriesSpan};
use dtq_tests::{DEFAULT, LEASE, World, claim_request, failure, on_all_stores, queue, task, with, worker};

const MINUTE: Duration = Duration::from_secs(60);

/// Moves the clock to the start of an interval of every span.
fn align(w: &World) {
    let interval = SeriesSpan::Week.interval().as_millis() as u64;
    w.advance(Duration::from_millis(interval - w.now().as_millis() as u64 % interval));
}

/// Counts in which all numbers differ. The sum of the waits has more digits than Lua writes.
fn counts(times: u64) -> AttemptCounts {
    let mut counts =
        with!(AttemptCounts::default(), succeeded = times, retried = 2 * times, failed = 3 * times, other = 4 * times);
    for _ in 0..times {
        counts.waits.record(Duration::from_secs(1_000_000_000));
        counts.durations.record(Duration::from_micros(70));
    }
    counts
}

async fn add(w: &World, tasks: &[(&str, u64)]) {
    let tasks = tasks.iter().map(|&(task, times)| (task.to_owned(), counts(times))).collect();
    w.store().add_to_series(&queue(DEFAULT), Measurement::Counts(tasks)).await.unwrap();
}

async fn read(w: &World, name: &str, span: SeriesSpan) -> Vec<SeriesPoint> {
    Client::with_store(w.store()).queue(name).series(span).await.unwrap()
}

/// The points with attempts: how many intervals ago, and how many succeeded.
fn active(points: &[SeriesPoint]) -> Vec<(usize, u64)> {
    points.iter().rev().map(|point| point.counts.succeeded).enumerate().filter(|(_, count)| *count > 0).collect()
}

async fn a_queue_without_data_has_all_its_points(w: &World) {
    align(w);
    add(w, &[("a", 1)]).await;
    for &span in SeriesSpan::ALL {
        let points = read(w, "never", span).await;
        assert_eq!((points.len(), active(&points)), (span.points(), vec![]));
        assert!(points.windows(2).all(|pair| pair[1].at.since(pair[0].at) == span.interval()));
        let now = w.now().as_millis();
        let interval = span.interval().as_millis() as i64;
        assert_eq!(points.last().unwrap().at.as_millis(), now - now % interval);
    }
}

async fn counts_add_up_within_the_intervals_of_each_span(w: &World) {
    align(w);
    add(w, &[("a", 1), ("b", 2)]).await;
    add(w, &[("a", 4)]).await;
    w.advance(MINUTE * 6);
    add(w, &[("b", 8)]).await;
    assert_eq!(active(&read(w, DEFAULT, SeriesSpan::Hour).await), [(0, 8), (6, 7)]);
    assert_eq!(active(&read(w, DEFAULT, SeriesSpan::EightHours).await), [(0, 8), (1, 7)]);
    for span in [SeriesSpan::Day, SeriesSpan::Week] {
        let last = read(w, DEFAULT, span).await.pop().unwrap();
        assert_eq!((last.counts, last.sample), (counts(15), None));
    }
}

async fn a_point_leaves_its_span_and_does_not_return(w: &World) {
    align(w);
    add(w, &[("a", 1)]).await;
    w.advance(MINUTE * 59);
    add(w, &[("a", 2)]).await;
    assert_eq!(active(&read(w, DEFAULT, SeriesSpan::Hour).await), [(0, 2), (59, 1)]);
    w.advance(MINUTE);
    assert_eq!(active(&read(w, DEFAULT, SeriesSpan::Hour).await), [(1, 2)]);
    add(w, &[("a", 4)]).await;
    assert_eq!(active(&read(w, DEFAULT, SeriesSpan::Hour).await), [(0, 4), (1, 2)]);
}

async fn task_names_are_counted_apart(w: &World) {
    let default = Client::with_store(w.store()).queue(DEFAULT);
    align(w);
    add(w, &[("old", 1), ("a", 1)]).await;
    w.advance(MINUTE * 5);
    add(w, &[("a", 2), ("a::b", 4)]).await;
    w.advance(MINUTE * 12);
    add(w, &[("a", 8)]).await;
    let (covered, tasks) = default.task_counts().await.unwrap();
    assert_eq!((covered.as_secs() / 60, tasks), (12, [("a".into(), counts(10)), ("a::b".into(), counts(4))].into()));
    let hour = default.task_series("a", SeriesSpan::Hour).await.unwrap();
    assert_eq!((hour.len(), active(&hour)), (12, vec![(0, 8), (2, 2), (3, 1)]));
    assert_eq!(active(&default.task_series("a", SeriesSpan::Day).await.unwrap()), [(0, 11)]);
}

async fn queues_with_unfinished_tasks_are_sampled_once_a_minute(w: &World) {
    let last = async |name, span| {
        let QueueSample { queued: ready, running, oldest, .. } = read(w, name, span).await.pop().unwrap().sample?;
        Some((ready, running, (oldest + MINUTE / 2).as_secs() / 60))
    };
    w.succeed(&w.running(task("a").queue("empty")).await).await;
    align(w);
    let running = w.running(task("a")).await;
    w.enqueue_many(3, || task("a")).await;
    w.pause(DEFAULT).await;
    w.advance(MINUTE * 2);
    sampling::sample_queues(&*w.store()).await.unwrap();
    w.succeed(&running).await;
    w.enqueue(task("a")).await;
    add(w, &[("a", 1)]).await;
    sampling::sample_queues(&*w.second_store().await).await.unwrap();
    assert_eq!((last(DEFAULT, SeriesSpan::Hour).await, last("empty", SeriesSpan::Hour).await), (Some((3, 1, 2)), None));
    w.advance(MINUTE);
    sampling::sample_queues(&*w.store()).await.unwrap();
    assert_eq!(last(DEFAULT, SeriesSpan::Hour).await, Some((4, 0, 3)));
    assert_eq!(last(DEFAULT, SeriesSpan::Day).await, Some((4, 1, 3)), "the maximum of each number");
    assert_eq!(active(&read(w, DEFAULT, SeriesSpan::Day).await), [(0, 1)]);
}

/// The number of stored points and names.
fn stored(w: &World) -> i64 {
    if !w.is_redis() {
        return w.tables().numbers("SELECT count(*) FROM series")[0];
    }
    let length =
        |key: &String| w.server().command::<i64>(&[if key.contains("counted") { "ZCARD" } else { "HLEN" }, key]);
    w.server().keys().iter().map(length).sum()
}

async fn series_do_not_grow_in_a_month(w: &World) {
    let mut sizes = Vec::new();
    for day in 0..30 {
        align(w);
        for _ in 0..4 {
            add(w, &[("always", 1), (&format!("of_day_{day}"), 1)]).await;
            w.advance(MINUTE * 359);
        }
        sizes.push(stored(w));
    }
    assert!(sizes[0] < sizes[14] && sizes[14] == sizes[29], "{sizes:?}");
}

async fn outcomes_are_read_once_for_a_week_by_task_version_and_error(w: &World) {
    align(w);
    let mut report = OutcomeReport::default();
    report.add_successes("a", "0001", 5);
    report.add_failure(CountedFailure::new("a", "0001", &failure("order 17 was declined")));
    report.add_failure(CountedFailure::new("a", "0002", &failure("timed out")));
    for other in ["ab", "a b", "A", "%"] {
        report.add_successes(other, "0001", 100);
    }
    report.send(&*w.store(), &queue(DEFAULT)).await.unwrap();

    let declines = Outcomes::failures_with(ErrorKind::Error, "order # was declined");
    let read = async || {
        let points = outcomes::read(&*w.store(), &queue(DEFAULT), "a", w.now()).await.unwrap();
        let mut numbers = Vec::from_iter(points.into_iter().map(|point| {
            (point.version_hash, point.outcomes.attempts(), point.outcomes.failures(), declines(&point.outcomes))
        }));
        numbers.sort();
        numbers
    };
    // The points pass through each resolution, and over its borders.
    for minutes in [0, 19, 5, 5, 5, 440, 120, 120, 120, 6 * 24 * 60] {
        w.advance(minutes * MINUTE);
        assert_eq!(read().await, [("0001".into(), 6, 1, 1), ("0002".into(), 1, 1, 0)], "{minutes}");
    }
    w.advance(24 * 60 * MINUTE);
    assert_eq!(read().await, []);
}

async fn a_lost_attempt_names_the_worker_for_whose_version_it_counts(w: &World) {
    w.running(task("a")).await;
    w.advance(2 * LEASE);
    let reply = w.claim_with(Claim { worker: worker("w2"), sweep: true, ..claim_request(1) }).await;
    assert_eq!(reply.lost[0].worker, Some(claim_request(1).worker));
}

on_all_stores! {
    outcomes_are_read_once_for_a_week_by_task_version_and_error,
    a_lost_attempt_names_the_worker_for_whose_version_it_counts,
    a_queue_without_data_has_all_its_points,
    counts_add_up_within_the_intervals_of_each_span,
    a_point_leaves_its_span_and_does_not_return,
    task_names_are_counted_apart,
    queues_with_unfinished_tasks_are_sampled_once_a_minute,
    series_do_not_grow_in_a_month,
}
