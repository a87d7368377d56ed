//! Prometheus accepts the metrics, and its files in `examples/deploy`.

use std::fs;
use std::time::Duration;

use dtq::store::outcomes::{CountedFailure, OutcomeReport};
use dtq::store::{Transition, version_hash};
use dtq::types::Status;
use dtq::{Client, NewSchedule, Recurrence};
use dtq_tests::{
    ProgramFixture, TIMEOUT, World, claim_request, eventually, failure, http, info, on_all_stores, stdout_of, task,
    temp_dir, with,
};
use serde_json::{Value, json};

use crate::installed::tool;

const HOUR: Duration = Duration::from_secs(3600);

const ALERTS: &str = include_str!("../../../examples/deploy/alerts.yml");
const CONFIG: &str = include_str!("../../../examples/deploy/prometheus.yml");
const GRAFANA: &str = include_str!("../../../examples/deploy/grafana.json");

/// Runs `promtool` in a folder with these files. The first one is its input.
fn promtool(arguments: &[&str], files: &[(&str, &str)]) {
    let dir = temp_dir();
    files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
    let input = fs::File::open(dir.path().join(files[0].0)).unwrap();
    stdout_of(tool("promtool/usr/bin/promtool").args(arguments).current_dir(dir.path()).stdin(input));
}

#[test]
fn prometheus_accepts_the_configuration_the_alerts_and_the_queries_of_the_dashboard() {
    promtool(
        &["check", "config", "config.yml"],
        &[("config.yml", CONFIG), ("alerts.yml", ALERTS), ("dtq.key", "dtq_0")],
    );
    let dashboard: Value = serde_json::from_str(&GRAFANA.replace("$__rate_interval", "5m")).unwrap();
    let targets = dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let rules: Value =
        targets.zip(0..).map(|(it, n)| json!({ "record": format!("q{n}"), "expr": it["expr"] })).collect();
    let rules = json!({ "groups": [{ "name": "dashboard", "rules": rules }] }).to_string();
    promtool(&["check", "rules", "rules.yml"], &[("rules.yml", &rules)]);
}

/// Returns the metrics. On a busy machine, the store may miss the time limit of a scrape.
async fn scrape(address: &str, path: &str) -> String {
    eventually("the store replies in time", || async {
        Some(http::get(address, path, &[]).await.text).filter(|metrics| !metrics.contains("dtq_store_up 0"))
    })
    .await
}

async fn assert_accepted(address: &str, path: &str, sample: &str) {
    let metrics = scrape(address, path).await;
    assert!(metrics.contains(sample), "{metrics}");
    promtool(&["check", "metrics"], &[("input", &metrics)]);
}

async fn prometheus_accepts_the_metrics_of_a_worker(w: &World) {
    let fixture = ProgramFixture::new(w);
    let worker = fixture.worker(&["--listen", "127.0.0.1:0"]).await;
    let address = worker.http_address().await;
    http::await_status(&address, "/readyz", 200).await;
    fixture.quick(1).await.result(TIMEOUT).await.unwrap();
    assert_accepted(&address, "/metrics", "dtq_attempts_total{").await;
}

async fn prometheus_accepts_the_metrics_of_a_store_with_many_queues(w: &World) {
    let client = Client::with_store(w.store());
    w.create_as(Status::DeadLettered, task("a")).await;
    w.enqueue_new((0..205).map(|n| task("a").queue(&format!("q{n:03}")).build()).collect()).await;
    let recurrence = Recurrence::cron("*/10 * * * *", "UTC").unwrap();
    client.schedules().add(NewSchedule::from_task("often", recurrence, task("a").build()).unwrap()).await.unwrap();
    w.pause("q000").await;
    w.advance(Duration::from_secs(1800));
    assert_accepted(&http::serve(client).await, "/metrics/fleet", r#"queue="other""#).await;
}

/// Checks that exactly these kinds of problems fire an alert if the metrics stay as they are for some minutes.
async fn assert_firing(w: &World, minutes: u32, alerts: &[&str]) {
    let metrics = scrape(&http::serve(w.client()).await, "/metrics/fleet").await;
    let samples = metrics.lines().filter(|line| !line.starts_with('#')).map(|line| line.rsplit_once(' ').unwrap());
    let input: Value =
        samples.map(|(series, value)| json!({ "series": series, "values": format!("{value}+0x{minutes}") })).collect();
    let expected: Value =
        alerts.iter().map(|name| json!({ "labels": format!("{{kind={name:?}}}"), "value": 1 })).collect();

    let firing = r#"count by (kind) (ALERTS{alertstate="firing"})"#;
    let test = json!({ "rule_files": ["alerts.yml"], "tests": [{
        "interval": "1m",
        "input_series": input,
        "promql_expr_test": [{ "expr": firing, "eval_time": format!("{minutes}m"), "exp_samples": expected }],
    }] });
    promtool(&["test", "rules", "test.yml"], &[("test.yml", &test.to_string()), ("alerts.yml", ALERTS)]);
}

async fn a_long_failure_fires_its_alert(w: &World) {
    w.heartbeat(info("w1"), 3 * HOUR).await;
    for _ in 0..5 {
        w.retry(&w.running(task("a")).await, 2 * HOUR).await;
    }
    w.advance(HOUR);
    assert_firing(w, 10, &["failing"]).await;
}

async fn only_a_problem_fires_an_alert(w: &World) {
    w.enqueue_many(5, || task("charge")).await;
    assert_firing(w, 2, &["no worker"]).await;

    // The attempts run on `w1`.
    for (worker, version) in [("w0", "1.0"), ("w1", "2.0")] {
        w.heartbeat(with!(info(worker), version = version.into()), HOUR).await;
        w.advance(Duration::from_secs(1));
    }
    // Workers report these counts, from which the verdicts follow.
    let mut outcomes = OutcomeReport::default();
    outcomes.add_successes("charge", &version_hash("1.0"), 100);
    outcomes.add_successes("hook", &version_hash("2.0"), 1);
    w.enqueue_many(5, || task("hook").group("acme")).await;
    for delivery in w.drain(claim_request(10)).await {
        let failure = failure(&format!("{} is broken", delivery.task));
        outcomes.add_failure(CountedFailure::new(&delivery.task, &version_hash("2.0"), &failure));
        w.settle_to(&delivery, Transition::Retry { delay: HOUR, failure }, Status::Retrying).await;
    }
    w.succeed(&w.running(task("hook").group("globex")).await).await;
    outcomes.send(&*w.store(), &dtq_tests::queue("default")).await.unwrap();
    assert_firing(w, 2, &["bad version"]).await;

    // A group that fails while the others succeed fires none.
    w.client().queue("default").tasks().task("charge").cancel("").await.unwrap();
    w.advance(HOUR / 2);
    assert_firing(w, 60, &[]).await;
}

on_all_stores! {
    a_long_failure_fires_its_alert,
    only_a_problem_fires_an_alert,
    prometheus_accepts_the_metrics_of_a_worker,
    prometheus_accepts_the_metrics_of_a_store_with_many_queues,
}
