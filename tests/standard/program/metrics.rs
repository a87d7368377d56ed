//! What Prometheus and autoscalers read, and the files in `examples/deploy`.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use dtq::store::{Claim, ClaimKind, Heartbeat, Measurement, Member, Suspension, Transition};
use dtq::types::Status;
use dtq::types::limits::{LimitChanges, Rate};
use dtq::types::metrics::AttemptCounts;
use dtq::types::outbox::{Backlog, RelayInfo};
use dtq::{Client, NewSchedule, Recurrence};
use dtq_tests::workflow_requests::first_advance;
use dtq_tests::{
    DEFAULT, Program, ProgramFixture, RedisServer, TIMEOUT, World, claim_request, eventually, http, on_all_stores,
    queue, task, with,
};
use serde_json::{Value, json};

const ALERTS: &str = include_str!("../../../examples/deploy/alerts.yml");
const CONFIG: &str = include_str!("../../../examples/deploy/prometheus.yml");
const GRAFANA: &str = include_str!("../../../examples/deploy/grafana.json");
const MINUTE: Duration = Duration::from_secs(60);
const LISTEN: [&str; 2] = ["--listen", "127.0.0.1:0"];

async fn get(address: &str, path: &str) -> Value {
    let response = http::get(address, path, &[]).await;
    assert_eq!(response.status, 200, "{path}: {response:?}");
    response.body
}

async fn scrape(address: &str, path: &str) -> String {
    get(address, path).await.as_str().unwrap().to_owned()
}

/// The sum of the values whose line starts with this text.
fn sum(metrics: &str, start: &str) -> u64 {
    let lines = metrics.lines().filter(|line| line.starts_with(start));
    let values = lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap());
    values.reduce(|sum, value| sum + value).unwrap_or_else(|| panic!("no {start} in {metrics}")) as u64
}

/// The names of metrics in a text.
fn names(text: &str) -> BTreeSet<&str> {
    text.split(|char: char| !char.is_alphanumeric() && char != '_').filter(|word| word.starts_with("dtq_")).collect()
}

async fn every_ten_minutes(client: &Client, name: &str) {
    let recurrence = Recurrence::cron("*/10 * * * *", "UTC").unwrap();
    client
        .schedules()
        .add(NewSchedule::from_task("often", recurrence, task("a").queue(name).build()).unwrap())
        .await
        .unwrap();
}

async fn a_sum_over_processes_counts_nothing_twice(w: &World) {
    let fixture = ProgramFixture::new(w);
    let workers = [fixture.worker(&LISTEN).await, fixture.worker(&LISTEN).await];
    for handle in fixture.naps(0, 150, 1).await {
        handle.result(TIMEOUT).await.unwrap();
    }
    let both = || async { Some(fixture.client.workers().await.unwrap()).filter(|workers| workers.len() == 2) };
    assert_eq!(eventually("both are listed", both).await[0].version, env!("CARGO_PKG_VERSION"));
    let mut processes = String::new();
    for worker in &workers {
        let address = worker.http_address().await;
        let started =
            || async { Some(scrape(&address, "/metrics").await).filter(|page| page.contains("dtq_worker_slots")) };
        let metrics = eventually("the worker has started", started).await;
        processes += &metrics;
    }
    let relay = with!(RelayInfo::default(), backlog = Some(Backlog::default()));
    w.store().heartbeat(Heartbeat::new(Member::Relay(relay), RelayInfo::TTL)).await.unwrap();
    let path = CONFIG.lines().find_map(|line| line.trim().strip_prefix("metrics_path: ")).unwrap();
    let fleet = scrape(&workers[0].http_address().await, path).await;
    assert_eq!((sum(&processes, "dtq_attempts_total"), sum(&fleet, "dtq_queue_finished_total")), (150, 150));
    assert_eq!(sum(&processes, "dtq_worker_slots"), sum(&fleet, "dtq_fleet_slots"));
    assert!(sum(&processes, r#"dtq_store_call_duration_seconds_count{operation="settle"}"#) > 0);
    assert!(names(&processes).is_disjoint(&names(&fleet)));

    let all = processes + &fleet;
    for file in [ALERTS, GRAFANA] {
        assert_eq!(&names(file) - &names(&all), BTreeSet::new(), "these metrics do not exist");
    }
    let declared: BTreeSet<_> = all.lines().filter(|line| line.starts_with("# TYPE")).flat_map(names).collect();
    assert_eq!(names(include_str!("../../../docs/operations/metrics.md")), declared);
}

async fn invented_queues_do_not_displace_those_that_workers_serve(w: &World) {
    w.create_as(Status::Succeeded, task("a")).await;
    w.enqueue_new((0..210).map(|n| task("a").queue(&format!("a{n:03}")).build()).collect()).await;
    let address = http::serve(w.client()).await;
    assert_eq!(sum(&scrape(&address, "/metrics/fleet").await, r#"dtq_queue_finished_total{queue="default""#), 1);

    // This queue appears when all label values are taken.
    w.heartbeat(with!(dtq_tests::info("w2"), queues = vec![queue("new")]), MINUTE * 10).await;
    w.enqueue(task("a").queue("new")).await;
    let shown = || async { scrape(&address, "/metrics/fleet").await.contains(r#"{queue="new"}"#).then_some(()) };
    eventually("the new queue has its own label", shown).await;
}

async fn the_metrics_of_the_store_name_200_queues(w: &World) {
    let client = Client::with_store(w.store());
    w.create_as(Status::DeadLettered, task("a")).await;
    w.enqueue_new((0..205).map(|n| task("a").queue(&format!("q{n:03}")).build()).collect()).await;
    every_ten_minutes(&client, DEFAULT).await;
    every_ten_minutes(&client, "q000").await;
    w.pause("q000").await;
    w.advance(MINUTE * 30);
    let address = http::serve(client).await;
    // On a busy machine, a scrape of this many queues can reach its timeout of 8 s. Any other failure is an error.
    let complete = || async {
        let began = std::time::Instant::now();
        let fleet = scrape(&address, "/metrics/fleet").await;
        let is_up = sum(&fleet, "dtq_store_up") == 1;
        assert!(is_up || began.elapsed().as_secs() >= 8, "the store has failed");
        is_up.then_some(fleet)
    };
    let fleet = eventually("the store is up", complete).await;
    for (start, value) in [
        ("dtq_queue_tasks", 205),
        ("dtq_queue_desired_slots", 205),
        (r#"dtq_queue_tasks{queue="other",status="queued"}"#, 6),
        (r#"dtq_queue_dead_letters{queue="default"}"#, 1),
        (r#"dtq_queue_paused{queue="q000"}"#, 1),
        (r#"dtq_schedule_late_seconds{schedule="q000:often"}"#, 0),
    ] {
        assert_eq!(sum(&fleet, start), value, "{start}");
    }
    assert_eq!(sum(&fleet, r#"dtq_queue_oldest_queued_seconds{queue="other"}"#) / 60, 30);
    assert!(sum(&fleet, r#"dtq_schedule_late_seconds{schedule="default:often"}"#) >= 20 * 60);
}

#[tokio::test]
async fn a_process_reports_its_messages_and_a_store_that_is_down() {
    let mut server = RedisServer::start();
    let mut command = Command::new(env!("CARGO_BIN_EXE_e2e_subscriber"));
    let program = Program::start(command.args(LISTEN).env("DTQ_URL", server.url()).env_remove("RUST_LOG"));
    let address = program.http_address().await;
    let shows = async |text: &str| {
        eventually(text, || async { scrape(&address, "/metrics").await.contains(text).then_some(()) }).await;
    };
    server.command::<()>(&["LPUSH", "jobs", "twice"]);
    shows(r#"dtq_messages_total{subscriber="on_job",outcome="succeeded"} 1"#).await;
    shows(r#"dtq_messages_total{subscriber="on_job",outcome="retried"} 1"#).await;
    server.kill().unwrap();
    let fleet = scrape(&address, "/metrics/fleet").await;
    assert_eq!((names(&fleet).len(), sum(&fleet, "dtq_store_up")), (1, 0));
    shows(r#"dtq_store_errors_total{operation="queues",kind="unreachable"}"#).await;
}

#[tokio::test]
async fn only_new_tasks_count_as_enqueued() {
    let program = Program::start(&mut Program::command(&LISTEN));
    let address = program.http_address().await;
    let authorization = program.http_key().await;
    // Invented names must not take the label values of the program's own tasks.
    let invented: Vec<_> =
        (0..510).map(|n| json!({ "task": format!("t{n}"), "queue": format!("q{}", n % 210) })).collect();
    let batch = json!({ "tasks": invented }).to_string();
    assert_eq!(
        http::send(&address, "POST /api/v1/tasks/batch", &["Content-Type: application/json", &authorization], &batch)
            .await
            .status,
        202
    );
    for key in ["a", "a", "b"] {
        let headers = ["Content-Type: application/json", &authorization, &format!("Idempotency-Key: {key}")];
        http::send(&address, "POST /api/v1/tasks", &headers, r#"{"task": "quick", "payload": {"n": 1}}"#).await;
    }
    assert_eq!(sum(&scrape(&address, "/metrics").await, r#"dtq_enqueued_total{queue="default",task="quick"}"#), 2);
}

/// Reports one attempt that took so many seconds.
async fn report(w: &World, seconds: u64) {
    let mut counts = with!(AttemptCounts::default(), succeeded = 1);
    counts.durations.record(Duration::from_secs(seconds));
    w.store().add_to_series(&queue(DEFAULT), Measurement::Counts([("a".into(), counts)].into())).await.unwrap();
}

async fn wanted_slots_follow_the_backlog_and_the_limits(w: &World) {
    let address = http::serve(Client::with_store(w.store())).await;
    let wanted = async || get(&address, "/api/v1/queues/default/scale").await["desired_slots"].clone();
    assert_eq!(wanted().await, 0);
    let delayed = w.enqueue(task("a").delay(MINUTE * 10)).await;
    assert_eq!(wanted().await, 0);
    w.advance(MINUTE * 19 / 2);
    assert_eq!(wanted().await, 1);
    w.cancel(&delayed).await;
    w.enqueue_many(62, || task("a")).await;
    w.claim(2).await;
    assert_eq!(wanted().await, 2 + 2);
    report(w, 10).await;
    assert_eq!(wanted().await, 2 + 20);
    report(w, 3600).await;
    assert_eq!(wanted().await, 2 + 60);
    w.set_limits(LimitChanges::new().rate(Rate::per_second(1))).await;
    assert_eq!(wanted().await, 2 + 30);
    w.set_limits(LimitChanges::new().concurrency(5)).await;
    assert_eq!(wanted().await, 5);
    w.pause(DEFAULT).await;
    assert_eq!(wanted().await, 2);
}

async fn a_series_is_returned_for_each_span(w: &World) {
    let address = http::serve(Client::with_store(w.store())).await;
    report(w, 12).await;
    for (query, minutes, count) in [("", 1, 60), ("span=7d", 120, 84), ("task=a", 5, 12)] {
        let series = get(&address, &format!("/api/v1/queues/default/series?{query}")).await;
        let points = series["points"].as_array().unwrap();
        assert_eq!((&series["interval_ms"], points.len()), (&json!(minutes * 60_000), count));
        assert_eq!(points.iter().find(|point| point["succeeded"] == 1).unwrap()["duration_p50_ms"], 20_000);
    }
    for query in ["span=900d", "task=", "spam=1h"] {
        assert_eq!(http::get(&address, &format!("/api/v1/queues/default/series?{query}"), &[]).await.status, 422);
    }
}

async fn a_paused_queue_wants_a_slot_for_a_cancelled_workflow(w: &World) {
    let address = http::serve(Client::with_store(w.store())).await;
    let wanted = async || get(&address, "/api/v1/queues/default/scale").await["desired_slots"].clone();
    let workflow = w.enqueue(task("flow").workflow()).await;
    let started = w.claim_one().await;
    assert!(w.store().advance(first_advance(&started.lease, vec![])).await.unwrap());
    let suspension = Suspension { writes: 1, waits_for: "a signal".into(), ..Suspension::default() };
    w.settle_to(&started, Transition::Suspend(suspension), Status::Waiting).await;
    w.enqueue(task("a")).await;
    w.enqueue(task("a").delay(MINUTE / 2)).await;
    w.pause(DEFAULT).await;
    assert_eq!(wanted().await, 0);

    w.cancel(&workflow).await;
    assert_eq!(wanted().await, 1);
    let resumed = w.claim_with(Claim { kind: ClaimKind::Resumptions, ..claim_request(1) }).await;
    w.succeed(&resumed.deliveries[0]).await;
    assert_eq!(wanted().await, 0);
}

on_all_stores! {
    a_paused_queue_wants_a_slot_for_a_cancelled_workflow,
    a_sum_over_processes_counts_nothing_twice,
    invented_queues_do_not_displace_those_that_workers_serve,
    the_metrics_of_the_store_name_200_queues,
    wanted_slots_follow_the_backlog_and_the_limits,
    a_series_is_returned_for_each_span,
}
