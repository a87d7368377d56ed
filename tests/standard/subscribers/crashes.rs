//! Programs that are killed between two commands of a settlement: messages can repeat, but none is lost.

use std::time::Duration;

use dtq::clock::Clock;
use dtq_tests::{Program, RedisServer, drains, eventually, sized};

use super::GROUP;

const JOBS: &str = "jobs";

/// Starts the program on a server with a fail point. The program has one message of each subscriber, because a blocked
/// one reads no more.
async fn program(server: &RedisServer, fail_point: Option<&str>) -> Program {
    program_with(server, fail_point, "1").await
}

async fn program_with(server: &RedisServer, fail_point: Option<&str>, concurrency: &str) -> Program {
    let arguments = ["--subscribe-url", &server.url(), "--concurrency", concurrency];
    let mut command = Program::command_of(env!("CARGO_BIN_EXE_e2e_subscriber"), &arguments);
    if let Some(point) = fail_point {
        command.env("DTQ_FAIL_POINT", point);
    }
    let program = Program::start(&mut command);
    program.logs(" ready: ", 1).await;
    program
}

async fn reports(program: &Program, line: &str) {
    let reported = || async { program.file("reports").lines().any(|reported| reported == line).then_some(()) };
    eventually(&format!("it reports {line:?}\n{}", program.log()), reported).await;
}

fn pending(server: &RedisServer) -> i64 {
    let (count, _, _, _): (i64, redis::Value, redis::Value, redis::Value) =
        server.command(&["XPENDING", "orders", GROUP]);
    count
}

fn order(server: &RedisServer, accepted_at: u32) {
    let payload = format!(r#"{{"id":17,"accepted_at":{accepted_at}}}"#);
    server.command::<String>(&["XADD", "orders", "*", "data", &payload, "h:trace", "7f3a"]);
}

/// Appends an entry that has too many fields to be settled in one step.
fn wide_order(server: &RedisServer, payload: &str) {
    let fields: Vec<_> = (0..8000).map(|n| n.to_string()).collect();
    let mut command = vec!["XADD", "orders", "*", "payload", payload, "h:trace", "7f3a"];
    command.extend(fields.iter().map(String::as_str));
    server.command::<String>(&command);
}

fn processing(server: &RedisServer) -> Vec<String> {
    server.command(&["KEYS", "{jobs}:processing:*"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_retry_killed_between_xadd_and_xack_is_a_duplicate_and_no_loss() {
    let server = RedisServer::start();
    let killed = program(&server, Some("message.between")).await;
    wide_order(&server, r#"{"id":17,"accepted_at":2}"#);
    killed.logs("fail point message.between", 1).await;
    let copies: i64 = server.command(&["XLEN", "orders"]);
    assert_eq!((copies, pending(&server)), (2, 1), "both are there");
    killed.kill();
    let next = program(&server, None).await;
    reports(&next, "order 17 #2 trace 7f3a").await;
    server.advance(Duration::from_secs(61));
    eventually("both are acknowledged", || async { (pending(&server) == 0).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_dead_letter_killed_before_xack_is_a_duplicate_and_no_loss() {
    let server = RedisServer::start();
    let killed = program(&server, Some("message.between")).await;
    wide_order(&server, "no json");
    killed.logs("fail point message.between", 1).await;
    let dead: i64 = server.command(&["XLEN", "orders.dead"]);
    assert_eq!((dead, pending(&server)), (1, 1), "both are there");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_killed_before_its_settlement_comes_back() {
    let server = RedisServer::start();
    let killed = program(&server, Some("message.before")).await;
    server.command::<i64>(&["LPUSH", JOBS, "twice a"]);
    killed.logs("fail point message.before", 1).await;
    killed.kill();
    let next = program(&server, None).await;
    server.advance(Duration::from_secs(3));
    // The handler had started, so the attempt counts.
    reports(&next, "job twice a #2").await;
    eventually("it is settled", || async { processing(&server).is_empty().then_some(()) }).await;
}

/// `LPUSH` and `LREM` are one atomic step: after a kill, both or neither were executed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_list_retry_killed_after_lpush_has_its_lrem_too() {
    let server = RedisServer::start();
    let killed = program(&server, Some("settle message.applied")).await;
    server.command::<i64>(&["LPUSH", JOBS, "twice a"]);
    killed.logs("fail point settle message.applied", 1).await;
    killed.kill();
    assert_eq!(processing(&server), Vec::<String>::new());
    let left: Vec<String> = server.command(&["LRANGE", JOBS, "0", "-1"]);
    assert_eq!(left, ["dtq/1\ndtq-retries: 1\n\ntwice a"]);
    let next = program(&server, None).await;
    reports(&next, "job twice a #2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_claiming_and_reliable_list_are_acked_by_a_program_that_ends_at_a_signal() {
    let server = RedisServer::start();
    let program = program(&server, None).await;
    order(&server, 1);
    server.command::<String>(&["XADD", "shipments", "*", "id", "9", "weight", "2", "h:trace", "x"]);
    server.command::<i64>(&["LPUSH", JOBS, "once"]);
    for line in ["order 17 #1 trace 7f3a", "shipment 9 of 2 #1", "job once #1"] {
        reports(&program, line).await;
    }
    program.signal("TERM");
    assert_eq!(program.exits().await.0, Some(0), "{}", program.log());
    assert_eq!(pending(&server), 0);
    let consumers: Vec<redis::Value> = server.command(&["XINFO", "CONSUMERS", "orders", GROUP]);
    assert!(consumers.is_empty(), "it took leave: {consumers:?}");
    assert_eq!(program.lines("subscribed").len(), 3, "{}", program.log());
}

/// A worker that was paused for longer than `min_idle` finishes after another one has reclaimed the message. Its
/// settlement is rejected. When the other worker dies, the message is delivered once more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_ack_of_a_worker_that_was_stopped_too_long_is_refused() {
    let server = RedisServer::start();
    let stopped = program(&server, None).await;
    server.command::<String>(&["XADD", "shipments", "*", "id", "9", "slow", "yes"]);
    reports(&stopped, "shipment 9 of 2 #1").await;
    stopped.signal("STOP");
    let second = program(&server, None).await;
    server.advance(Duration::from_secs(3));
    reports(&second, "shipment 9 of 2 #2").await;
    let consumer =
        || -> Vec<(String, String, i64, i64)> { server.command(&["XPENDING", "shipments", GROUP, "-", "+", "9"]) };
    let before = consumer();
    stopped.signal("CONT");
    stopped.touch("release");
    stopped.logs("this attempt's settlement was rejected", 1).await;
    let after = consumer();
    assert_eq!((&after[0].1, after.len()), (&before[0].1, 1), "it is still the other one's");
    second.kill();
    server.advance(Duration::from_secs(3));
    reports(&stopped, "shipment 9 of 2 #3").await;
    let acked = || async { consumer().is_empty().then_some(()) };
    eventually("it is acknowledged", acked).await;
}

/// A heartbeat that arrives after the acknowledgement finds no pending entry. The worker must not cancel the handler.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claiming_ack_of_many_is_never_taken_for_a_loss() {
    let count: u64 = sized(1500, 5000);
    let server = RedisServer::start();
    // No entry becomes idle, so no lease is really lost, however slow the worker is.
    server.stop_clock(Clock::System.now());
    let program = program_with(&server, None, "64").await;
    let mut connection = redis::Client::open(server.url()).unwrap().get_connection().unwrap();
    let mut pipeline = redis::pipe();
    for n in 0..count {
        pipeline.cmd("XADD").arg("shipments").arg("*").arg("id").arg(n).ignore();
    }
    pipeline.exec(&mut connection).unwrap();
    let handled = || program.file("reports").matches("shipment ").count() as u64;
    drains("messages", async || count.saturating_sub(handled())).await;
    let acked = || async {
        let groups: Vec<Vec<redis::Value>> = server.command(&["XINFO", "GROUPS", "shipments"]);
        (groups[0][5] == redis::Value::Int(0)).then_some(())
    };
    eventually("all are acknowledged", acked).await;
    assert_eq!(program.lines("lease lost").len(), 0, "{}", program.log());
}

/// If a stream is deleted repeatedly, the program continues, and its log stays short.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_that_was_deleted_is_acked_again_and_logged_in_few_lines() {
    let server = RedisServer::start();
    let program = program(&server, None).await;
    let lines = program.log().lines().count();
    for n in 1..=3 {
        server.command::<()>(&["FLUSHALL"]);
        server.command::<String>(&["XADD", "orders", "*", "data", &format!(r#"{{"id":{n},"accepted_at":1}}"#)]);
        reports(&program, &format!("order {n} #1 trace none")).await;
    }
    let log = program.log();
    let (recreated, others): (Vec<_>, Vec<_>) =
        log.lines().skip(lines).partition(|line| line.contains("consumer group was missing and has been recreated"));
    // Two subscribers have a group, which each flush deletes.
    assert!((1..=6).contains(&recreated.len()) && others.len() <= 10, "{log}");
}
