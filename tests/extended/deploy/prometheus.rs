//! Prometheus accepts the metrics, and its files in `examples/deploy`.

use std::fs;
use std::time::Duration;

use dtq::types::Status;
use dtq::{Client, NewSchedule, Recurrence};
use dtq_tests::{ProgramFixture, TIMEOUT, World, eventually, http, on_all_stores, stdout_of, task, temp_dir};
use serde_json::{Value, json};

use crate::installed::tool;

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

async fn a_long_failure_fires_its_alert(w: &World) {
    let hour = Duration::from_secs(3600);
    w.retry(&w.running(task("a")).await, 2 * hour).await;
    w.advance(hour);
    let metrics = scrape(&http::serve(w.client()).await, "/metrics/fleet").await;
    let sample = metrics.lines().find(|line| line.starts_with("dtq_queue_oldest_failing_seconds")).unwrap();
    let (series, seconds) = sample.rsplit_once(' ').unwrap();

    let firing = r#"count(ALERTS{alertname="DtqTasksFailingForLong", alertstate="firing", queue="default"})"#;
    let test = json!({ "rule_files": ["alerts.yml"], "tests": [{
        "interval": "1m",
        "input_series": [{ "series": series, "values": format!("{seconds}+60x10") }],
        "promql_expr_test": [{ "expr": firing, "eval_time": "10m", "exp_samples": [{ "labels": "{}", "value": 1 }] }],
    }] });
    promtool(&["test", "rules", "test.yml"], &[("test.yml", &test.to_string()), ("alerts.yml", ALERTS)]);
}

on_all_stores! {
    a_long_failure_fires_its_alert,
    prometheus_accepts_the_metrics_of_a_worker,
    prometheus_accepts_the_metrics_of_a_store_with_many_queues,
}
