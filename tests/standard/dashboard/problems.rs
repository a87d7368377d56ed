//! The problems that the overview reports.

use dtq::store::Transition;
use dtq::store::sampling::sample_queues;
use dtq::types::limits::{LimitChanges, Rate};
use dtq::types::worker::RunningTask;
use dtq::types::{ErrorKind, Failure, OnDeadLetter, Status};
use dtq_tests::{every, info, on_all_stores, task, with};

use super::*;

/// Moves the clock to the start of the next minute, and returns that minute.
pub(super) fn next_minute(w: &World) -> String {
    w.advance(MINUTE - Duration::from_millis(w.now().as_millis() as u64 % 60_000));
    w.now().to_string()[11..16].to_owned()
}

async fn minutes(w: &World, count: usize, succeeded: u64, failed: u64, error: &str) {
    for _ in 0..count {
        count_attempts(w, "default", succeeded, failed).await;
        report(w, "charge", "", succeeded, &[(failed, error)]).await;
        next_minute(w);
    }
}

/// Returns the levels and the headlines of the findings on the overview, after checking that `doctor` has the same in
/// the same order, and that the metrics count the same problems.
pub(super) async fn findings(w: &World) -> Vec<(&'static str, String)> {
    let page = open(w, "/overview?problems=all").await;
    let headings = between(&page.html, "<h1 class=\"", "</h1>").chain(between(&page.html, "<h2 class=\"", "</h2>"));
    let level = |colour| [("bad", "problem"), ("warn", "warning"), ("", "note")].into_iter().find(|it| it.0 == colour);
    let headings = headings.map(|html| html.split_once("\">").unwrap());
    let mut found = Vec::from_iter(headings.map(|(colour, html)| (level(colour).unwrap().1, text(html))));
    found.retain(|(_, headline)| !["No problems.", "No tasks yet."].contains(&headline.as_str()));

    let doctor: serde_json::Value = serde_json::from_str(&open(w, "/api/v1/doctor").await.html).unwrap();
    let results = doctor["items"].as_array().unwrap().iter();
    let results = results.filter(|result| result["remedy"].is_string() || result["check"] == "handled");
    let results = results.map(|result| (result["level"].as_str().unwrap(), result["message"].as_str().unwrap().into()));
    // The dashboard reads fewer tasks.
    let exact = found.iter().map(|(level, headline)| (*level, headline.trim_start_matches("At least ").to_owned()));
    assert_eq!(Vec::from_iter(exact), Vec::from_iter(results));

    let metrics = open(w, "/metrics/fleet").await.html;
    let counts = metrics.lines().filter(|line| line.starts_with("dtq_problems{"));
    let count: usize = counts.map(|line| line.rsplit_once(' ').unwrap().1.parse::<usize>().unwrap()).sum();
    assert_eq!(count, found.iter().filter(|(level, _)| *level == "problem").count(), "{metrics}");
    found
}

/// Returns the headlines of the problems and the warnings.
pub(super) async fn problems(w: &World) -> Vec<String> {
    findings(w).await.into_iter().filter(|(level, _)| *level != "note").map(|(_, headline)| headline).collect()
}

/// Moves the clock to the start of a five-minute interval, and returns that minute.
fn next_interval(w: &World) -> String {
    std::iter::repeat_with(|| next_minute(w)).find(|minute| minute.ends_with(['0', '5'])).unwrap()
}

async fn an_incident_is_followed_from_its_start_to_the_requeue(w: &World) {
    fail_many(w, 1, || task("charge"), "timed out after 90 s").await;
    w.advance(9 * HOUR);
    fail_many(w, 3, || task("charge"), "not of this incident").await;
    minutes(w, 5, 50, 1, "declined").await;
    w.heartbeat(with!(info("w1"), version = "1.8.0".into()), ALIVE).await;
    minutes(w, 3, 50, 1, "declined").await;
    assert_eq!(problems(w).await, [""; 0]);

    let start = next_interval(w);
    fail_many(w, 2, || task("refund"), "timed out after 30 s").await;
    fail_many(w, 6, || task("charge"), "timed out after 60 s").await;
    minutes(w, 8, 5, 50, "timed out after 60 s").await;
    let latest = fail_many(w, 1, || task("charge"), "timed out after 60 s").await.remove(0);
    fail_many(w, 1, || task("charge"), "declined").await;
    assert_eq!(problems(w).await, ["Several tasks are failing in default."]);
    let page = open(w, "/").await;
    page.has("Dead letters", "9").has("Error", "timed out after 60 s").has("Task", "charge and refund");
    page.has("First seen", &start);
    assert!(!page.html.contains("roll back"), "no other version ever ran");
    page.follow(&latest.to_string()).await.shows("charge failed permanently.");

    next_minute(w);
    succeed(w, 7, || task("charge")).await;
    assert_eq!(problems(w).await, ["9 dead letters are left in default."]);
    w.advance(3 * HOUR);
    open(w, "/").await.press("Requeue one", &[]).await.shows("charge is queued.");
    assert_eq!(open(w, "/").await.press("Requeue 8", &[]).await.headline(), "8 requeued.");
    let later = w.claim_one().await;
    w.fail(&later).await;
    assert_eq!(problems(w).await, [""; 0]);
    open(w, "/failures").await.shows("old in defaultErrortimed out after 90 s");
}

async fn occasional_dead_letters_are_no_problem(w: &World) {
    w.heartbeat(info("w1"), ALIVE).await;
    fail_many(w, 9, || task("charge"), "declined").await;
    report(w, "charge", "", 300, &[]).await;
    assert_eq!(problems(w).await, [""; 0]);
    open(w, "/failures").await.shows("minor in default").has("Dead letters", "9");
}

async fn the_axis_contains_the_start_of_a_long_incident(w: &World) {
    w.heartbeat(info("w1"), ALIVE).await;
    let start = next_minute(w);
    retry_many(w, 5, || task("charge"), ALIVE).await;
    w.advance(90 * MINUTE);
    let page = open(w, "/").await;
    page.has("First seen", &start).has("Error", "not yet").has("To be retried", "5");
    assert!(page.html.contains("aria-current=\"true\">8 h"));
    fail_many(w, 1, || task("other"), "unrelated").await;
    open(w, "/").await.has("Error", "not yet").has("To be retried", "5");
}

async fn a_growing_backlog_is_a_problem_and_a_shrinking_one_is_not(w: &World) {
    w.heartbeat(with!(info("w1"), running = 1), ALIVE).await;
    for _ in 0..7 {
        next_minute(w);
        w.enqueue_many(10, || task("charge")).await;
        sample_queues(&*w.store()).await.unwrap();
    }
    assert_eq!(problems(w).await, ["default is falling behind."]);
    open(w, "/queue?name=default").await.shows("10 more every minute");
    for _ in 0..6 {
        next_minute(w);
        for delivery in w.claim(5).await {
            w.succeed(&delivery).await;
        }
        sample_queues(&*w.store()).await.unwrap();
    }
    open(w, "/queue?name=default").await.shows("default is catching up.").has("Time left", "8 min");
}

async fn a_backlog_that_grew_during_a_pause_is_no_problem(w: &World) {
    let grow = || async {
        for _ in 0..7 {
            next_minute(w);
            w.enqueue_many(10, || task("charge")).await;
            sample_queues(&*w.store()).await.unwrap();
        }
    };
    w.heartbeat(with!(info("w1"), running = 1), ALIVE).await;
    client(w).queue("default").pause("maintenance").await.unwrap();
    grow().await;
    client(w).queue("default").resume("done").await.unwrap();
    assert_eq!(problems(w).await, [""; 0]);
    next_minute(w);
    grow().await;
    assert_eq!(problems(w).await, ["default is falling behind."]);
}

async fn problems_come_in_the_order_of_their_urgency(w: &World) {
    let id = w.create_as(Status::Running, task("charge")).await.id;
    let longest = vec![dtq_core::build!(RunningTask { id, task: "charge".into(), since: w.now() })];
    let worker = |name: &str| with!(info(name), version = name.into(), tasks = vec!["charge".into()]);
    count_attempts(w, "default", 20, 0).await;
    w.heartbeat(with!(worker("1"), longest_running = longest), ALIVE).await;
    w.heartbeat(worker("2"), ALIVE).await;
    w.planned(every(3600, "default:nightly"), MINUTE).await;
    w.enqueue(task("charge_v2")).await;
    w.enqueue(task("report").queue("reports")).await;
    let since = next_minute(w);
    client(w).queue("mails").pause("provider is down").await.unwrap();
    w.advance(2 * HOUR + 10 * MINUTE);
    let expected = [
        "No worker is serving reports.",
        "No worker can run charge_v2 in default.",
        "The schedule nightly is 2 h late.",
        "mails is paused.",
        "charge is slow in default.",
        "A deployment has not finished.",
    ];
    assert_eq!(problems(w).await, expected);
    open(w, "/").await.has("Since", &format!("{since} by ben: “provider is down”")).shows(" more");
}

async fn one_failing_task_is_found_in_a_busy_queue(w: &World) {
    w.heartbeat(info("w1"), ALIVE).await;
    fail_many(w, 9, || task("resize"), "no such format").await;
    count_attempts(w, "default", 300, 0).await;
    let failed = Measurement::Counts([("resize".into(), with!(AttemptCounts::default(), failed = 9))].into());
    w.store().add_to_series(&queue("default"), failed).await.unwrap();
    assert_eq!(problems(w).await, ["resize is failing in default."]);
    open(w, "/").await.has("Error", "no such format");
}

async fn expiring_tasks_are_a_problem(w: &World) {
    w.heartbeat(info("w1"), ALIVE).await;
    w.enqueue_many(9, || task("alert").ttl(MINUTE)).await;
    sample_queues(&*w.store()).await.unwrap();
    w.advance(2 * MINUTE);
    assert!(w.claim(9).await.is_empty());
    assert_eq!(problems(w).await, ["Tasks are expiring in default."]);
    w.advance(5 * MINUTE);
    assert_eq!(problems(w).await, [""; 0]);
}

async fn tasks_that_wait_beside_idle_workers_are_a_problem(w: &World) {
    w.enqueue(task("a")).await;
    w.heartbeat(info("w1"), ALIVE).await;
    assert_eq!(problems(w).await, [""; 0]);

    w.advance(2 * MINUTE);
    assert_eq!(problems(w).await, ["Tasks in default are not starting."]);
    open(w, "/").await.has("Idle worker", "w1");

    w.heartbeat(with!(info("w1"), running = 1), ALIVE).await;
    assert_eq!(problems(w).await, [""; 0], "the worker is busy with another queue");
    w.heartbeat(info("w1"), ALIVE).await;
    w.set_limits(LimitChanges::new().task_rate("a", Rate::per_minute(1))).await;
    assert_eq!(problems(w).await, [""; 0], "a rate explains the wait");
}

async fn a_held_group_is_a_problem_until_its_dead_letter_is_requeued(w: &World) {
    w.heartbeat(info("w1"), ALIVE).await;
    let ids = w.enqueue_many(3, || task("hook").ordered("acme", OnDeadLetter::Hold)).await;
    w.fail(&w.claim_one().await).await;
    assert_eq!(problems(w).await, ["1 ordered group is held in default."]);
    let dead_letter = ids[0].to_string();
    let overview = open(w, "/").await;
    overview.has("Tasks behind it", "2").follow(&dead_letter).await.shows("hook failed permanently.");
    open(w, "/queue?name=default").await.shows("Held group").follow("acme").await.shows(&dead_letter);
    open(w, &format!("/task?id={}", ids[1])).await.shows("the earlier tasks of its group");

    w.client().requeue([ids[0].clone()]).send("the endpoint is back").await.unwrap();
    assert_eq!(problems(w).await, [""; 0]);
}

async fn tasks_without_their_key_are_a_problem(w: &World) {
    w.heartbeat(info("w1"), ALIVE).await;
    let failure = Failure::new(ErrorKind::MissingKey, "no key with the id 2026");
    w.settle_to(
        &w.running(task("hook")).await,
        Transition::Postpone { delay: Duration::from_secs(10), failure },
        Status::Delayed,
    )
    .await;
    assert_eq!(problems(w).await, ["1 task is waiting for an encryption key in default."]);
    open(w, "/").await.shows("no key with the id 2026").follow("Open tasks").await.shows("hook");
}

async fn deploy(w: &World, worker: &str, version: &str) {
    w.heartbeat(with!(info(worker), version = version.into()), ALIVE).await;
}

async fn a_version_is_named_although_its_first_dead_letters_are_not_read(w: &World) {
    deploy(w, "w0", "v1").await;
    report(w, "charge", "v1", 50, &[]).await;
    w.store().deregister("w0").await.unwrap();
    next_interval(w);
    deploy(w, "w1", "v2").await;
    fail_many(w, 5, || task("charge"), "panicked").await;
    w.advance(30 * MINUTE);
    fail_many(w, 1000, || task("charge"), "panicked").await;
    open(w, "/").await.shows("Version v2 is failing").has("Version", "only v2");
}

async fn an_outage_is_over_when_calls_succeed_and_not_when_it_is_silent(w: &World) {
    w.heartbeat(info("w1"), ALIVE).await;
    retry_many(w, 10, || task("charge"), HOUR).await;
    w.advance(10 * MINUTE);
    open(w, "/").await.shows("charge is failing").has("Last seen", "10 min ago");

    succeed(w, 1, || task("charge")).await;
    assert_eq!(problems(w).await, ["charge is failing in default."]);
    succeed(w, 4, || task("charge")).await;
    assert_eq!(problems(w).await, ["10 tasks are still waiting for a retry in default."]);
}

async fn a_task_with_rare_retries_becomes_a_problem(w: &World) {
    w.heartbeat(info("w1"), ALIVE).await;
    w.retry(&w.running(task("charge")).await, 3 * HOUR).await;
    assert_eq!(problems(w).await, [""; 0]);
    w.advance(2 * HOUR + MINUTE);
    assert_eq!(problems(w).await, ["charge is failing in default."]);
}

on_all_stores!(
    an_outage_is_over_when_calls_succeed_and_not_when_it_is_silent,
    occasional_dead_letters_are_no_problem,
    a_version_is_named_although_its_first_dead_letters_are_not_read,
    a_task_with_rare_retries_becomes_a_problem,
    a_held_group_is_a_problem_until_its_dead_letter_is_requeued,
    tasks_without_their_key_are_a_problem,
    one_failing_task_is_found_in_a_busy_queue,
    expiring_tasks_are_a_problem,
    an_incident_is_followed_from_its_start_to_the_requeue,
    the_axis_contains_the_start_of_a_long_incident,
    a_growing_backlog_is_a_problem_and_a_shrinking_one_is_not,
    a_backlog_that_grew_during_a_pause_is_no_problem,
    problems_come_in_the_order_of_their_urgency,
    tasks_that_wait_beside_idle_workers_are_a_problem,
);

#[tokio::test]
async fn a_store_without_problems_has_a_summary() {
    let w = &World::sqlite().await;
    w.heartbeat(info("w1"), ALIVE).await;
    open(w, "/").await.shows("No tasks yet.").has("Workers", "1");
    w.enqueue(task("charge")).await;
    minutes(w, 2, 600, 0, "").await;
    open(w, "/").await.shows("No problems.").has("Succeeded in the last hour", "1,200");
}

#[tokio::test]
async fn a_nearly_full_server_is_reported() {
    let w = &World::redis_with(&["--maxmemory", "100mb"]).await;
    w.server().command::<()>(&["SETRANGE", "large", "97000000", "x"]);
    assert!(open(w, "/").await.headline().starts_with("Redis is using 9"));
}

#[tokio::test]
async fn a_queue_can_be_paused_on_a_full_server() {
    let w = World::redis().await;
    w.enqueue(task("charge")).await;
    let w = &w.reopened().await;
    w.server().command::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
    open(w, "/queue?name=default").await.press("Pause default", &[]).await.shows("default is paused.");
}

#[tokio::test]
async fn a_server_with_too_few_replicas_is_reported() {
    let w = &World::redis_with(&["--min-replicas-to-write", "1"]).await;
    open(w, "/").await.shows("The store rejects writes").shows("too few replicas");
}

#[tokio::test]
async fn a_user_that_may_only_read_causes_no_alarm() {
    let w = &World::redis_with(&["--appendonly", "yes"]).await;
    w.create_as(Status::Succeeded, task("charge")).await;
    w.server().command::<()>(&["ACL", "SETUSER", "dtq", "-@write"]);
    open(w, "/").await.shows("No problems.");
}

#[tokio::test]
async fn damaged_data_hides_only_its_part_of_a_page() {
    let w = &World::redis().await;
    for (queue, key) in [("damaged", "counters"), ("default", "audit")] {
        w.enqueue(task("charge").queue(queue)).await;
        w.server().command::<()>(&["SET", &format!("dtq:{{{queue}}}:{key}"), "text"]);
    }
    w.server().command::<()>(&["SET", "dtq:{default}:series:1h", "no series"]);
    open(w, "/tasks").await.press("Cancel all", &[]).await.shows("damaged cannot be read; nothing was changed");
    open(w, "/").await.shows("damaged cannot be read.").shows("No worker is serving default.");
    open(w, "/queue?name=default").await.shows("Manual actions cannot be shown").shows("Time in queue");
    assert!(!get(&site(w, Role::Read), "/").await.html.contains("127.0.0.1"));
}

#[tokio::test]
async fn a_store_that_is_away_gives_a_sentence_and_the_page_tries_again() {
    let page = get(&http::public_router(Client::connect("redis://me:secret@127.0.0.1:1").unwrap()), "/").await;
    assert_eq!((page.status, page.headline().as_str()), (503, "The store is not responding."));
    assert!(page.html.contains("<main data-live>"));
}
