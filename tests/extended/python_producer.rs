//! The `subscribers` example: a Python producer that uses only redis-py, and a dtq worker.

use dtq_tests::{Program, RedisServer, eventually, example, stdout_of, workspace_dir};

use crate::installed::python;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_and_list_of_a_python_program_are_acked_and_what_is_wrong_is_a_dead_letter() {
    let server = RedisServer::start();
    let mut command = Program::command_of(example("subscribers"), &[]);
    let worker = Program::start(command.env("DTQ_SUBSCRIBE_URL", server.url()));
    worker.logs(" ready: ", 1).await;
    let producer = workspace_dir().join("examples/subscribers/producer.py");
    stdout_of(python("redis-py").arg(producer).args([&server.url(), "10"]));
    worker.logs("order received", 10).await;
    worker.logs("receipt sent", 10).await;
    worker.logs("printed", 11).await;
    worker.logs("message dead-lettered", 2).await;
    assert_eq!(worker.lines("source=\"producer.py\"").len(), 10, "{}", worker.log());
    assert!(worker.lines("paper jam")[0].contains("attempt=2"), "{}", worker.log());
    let pending = || async {
        let (count, _, _, _): (i64, redis::Value, redis::Value, redis::Value) =
            server.command(&["XPENDING", "orders", "billing"]);
        (count == 0).then_some(())
    };
    eventually("nothing is pending", pending).await;
    let dead: Vec<(String, Vec<String>)> = server.command(&["XRANGE", "orders.dead", "-", "+"]);
    let dead: Vec<_> = dead.into_iter().map(|(_, fields)| fields.join(" ")).collect();
    assert!(
        dead.iter().any(|fields| fields.contains("this is not JSON") && fields.contains("h:dtq-kind undecodable")),
        "{dead:?}"
    );
    assert!(dead.iter().any(|fields| fields.contains("order 0 costs nothing")), "{dead:?}");
    // The orders of each customer are in order.
    let taken = worker.lines("order received");
    for customer in 0..3 {
        let of: Vec<u32> = taken
            .iter()
            .filter(|line| line.contains(&format!("customer-{customer}")))
            .map(|line| order(line))
            .collect();
        assert!(of.len() >= 3 && of.is_sorted(), "{of:?}");
    }
    worker.signal("TERM");
    assert_eq!(worker.exits().await.0, Some(0));
}

/// The order number in a log line.
fn order(line: &str) -> u32 {
    let (_, rest) = line.split_once("order=").unwrap();
    rest.split(' ').next().unwrap().parse().unwrap()
}
