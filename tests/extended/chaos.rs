//! Short runs of the `chaos` tool, which injects faults and checks every accepted task.

use dtq_tests::{ProcessOutput, Program, binary, run};
use serde_json::Value;

const TASKS: u64 = 400;

fn chaos(arguments: &str) -> ProcessOutput {
    let arguments: Vec<_> = arguments.split(' ').collect();
    // It starts redis-server, and sends signals.
    let inherited = std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "DTQ_TEST_SERVER");
    run(Program::command_of(binary("chaos"), &arguments).envs(inherited))
}

/// The JSON line and the exit code.
fn result(arguments: &str) -> (Value, Option<i32>) {
    let ended = chaos(&format!("{arguments} --tasks {TASKS} --seconds 6"));
    let line = serde_json::from_str(&ended.out);
    // Its summary helps when a check fails.
    eprintln!("{}", ended.err);
    (line.unwrap_or_else(|error| panic!("{error}: {ended:?}")), ended.code)
}

fn number(line: &Value, field: &str) -> u64 {
    line[field].as_u64().unwrap_or_else(|| panic!("{field} in {line}"))
}

fn sum(line: &Value, fields: &[&str]) -> u64 {
    fields.iter().map(|field| number(line, field)).sum()
}

/// Every task was accepted, and none is lost or unexplained.
fn assert_nothing_is_lost(line: &Value, code: Option<i32>) {
    assert_eq!((number(line, "lost"), number(line, "unexplained")), (0, 0), "{line}");
    assert_eq!((code, &line["drained"]), (Some(0), &Value::Bool(true)), "{line}");
    assert_eq!(number(line, "accepted"), TASKS);
    // A failover can lose the declared limits, so those runs check no turns and rates.
    let has_checked_starts = number(line, "starts_in_turn") > 0 && number(line, "starts_at_a_rate") > 0;
    assert_eq!(has_checked_starts, number(line, "failovers") == 0, "{line}");
    assert_eq!(sum(line, &["executed_once", "executed_more", "never_executed"]), TASKS);
    assert_eq!(sum(line, &["succeeded", "dead_lettered", "failed", "cancelled", "expired"]), TASKS);
    assert_eq!(sum(&line["workflows"], &["continued as new", "requeued", "shared a step"]), 21, "{line}");
    assert!(number(&line["hooks"], "ordered_starts") > 0 && number(&line["hooks"], "failures") > 0, "{line}");
    assert!(number(line, "commits") > 0, "{line}");
}

#[test]
fn a_broken_fleet_loses_nothing_on_sqlite() {
    let (line, code) = result("--store sqlite --seed 1");
    assert_nothing_is_lost(&line, code);
    assert!(number(&line, "kills") > 0 && number(&line, "stops") > 0, "{line}");
}

#[test]
fn a_broken_fleet_loses_nothing_on_redis() {
    let (line, code) = result("--store redis --persistence always --seed 1");
    assert_nothing_is_lost(&line, code);
    assert!(number(&line, "kills") > 0 && number(&line, "restarts") > 0 && number(&line, "cuts") > 0, "{line}");
}

#[test]
fn a_failover_by_sentinel_loses_no_replicated_task() {
    let (line, code) = result("--store sentinel --seed 6");
    assert_nothing_is_lost(&line, code);
    assert_eq!(number(&line, "failovers"), 1, "{line}");
}

/// Other tasks are lost here, and the tool explains that. A committed task that is missing counts as unexplained.
#[test]
fn a_failover_without_replication_loses_no_committed_task() {
    let (line, _) = result("--store sentinel --unreplicated --seed 6");
    assert_eq!((number(&line, "failovers"), number(&line, "unexplained")), (1, 0), "{line}");
    assert!(number(&line, "commits") > 0 && line["drained"] == true, "{line}");
}

#[test]
fn moving_slots_and_a_failover_lose_no_replicated_task_on_a_cluster() {
    let (line, code) = result("--store cluster --seed 6");
    assert_nothing_is_lost(&line, code);
    assert_eq!((number(&line, "failovers"), number(&line, "slot_moves")), (1, 6), "{line}");
}

/// Without failovers, the tool also checks that a race stays decided and that no step is created twice.
#[test]
fn moving_slots_change_no_decision_of_a_workflow() {
    let (line, code) = result("--store cluster --no-failovers --seed 2");
    assert_nothing_is_lost(&line, code);
    assert_eq!((number(&line, "failovers"), number(&line, "slot_moves")), (0, 6), "{line}");
}

#[test]
fn a_power_failure_takes_tasks_that_redis_had_not_synced_and_chaos_says_so() {
    let (line, code) = result("--store redis --persistence everysec --power-loss --seed 1");
    let lost = number(&line, "lost");
    let unexplained = number(&line, "unexplained");
    assert!(number(&line, "dropped_bytes") > 0, "{line}");
    assert_eq!((number(&line, "lost_with_server"), unexplained), (lost, 0), "{line}");
    assert_eq!(code, Some(if lost > 0 { 3 } else { 0 }), "{line}");
}

#[test]
fn a_seed_replays_its_plan() {
    let plan = |seed| chaos(&format!("--store redis --tasks 50 --seconds 6 --plan --seed {seed}")).out;
    let first = plan(1);
    assert!(first.contains(" Kill for ") && first.contains("Server Restart"), "{first}");
    assert_eq!(first.matches(" ms, priority ").count(), 50, "{first}");
    assert_eq!(first, plan(1));
    assert_ne!(first, plan(2));
}
