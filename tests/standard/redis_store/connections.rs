//! Connections of a worker process to a Redis server.

use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, eventually};

#[dtq::task]
async fn occupies_a_connection(#[state] probe: &Probe, n: u32) -> u32 {
    probe.gate().await;
    n
}

/// The latest command of each connection, except those of this test. The server may not have closed the previous one
/// yet.
fn connected(w: &World) -> Vec<String> {
    let clients: String = w.server().command(&["CLIENT", "LIST"]);
    let commands = clients.lines().filter_map(|client| client.split(' ').find_map(|word| word.strip_prefix("cmd=")));
    let mut commands: Vec<_> =
        commands.filter(|command| !["client|list", "info"].contains(command)).map(ToOwned::to_owned).collect();
    commands.sort();
    commands
}

/// The total number of connections to the server.
fn taken(w: &World) -> u64 {
    let about: String = w.server().command(&["INFO", "stats"]);
    let count = about.lines().find_map(|line| line.strip_prefix("total_connections_received:"));
    count.unwrap().trim().parse().unwrap()
}

/// The worker and the client share three connections: one for all commands, one that waits for tasks, and one that
/// waits for workflows to resume. The thread that renews leases has two more, because a handler can block the main
/// runtime: one for commands, and one that waits for cancellations.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_share_one_connection_and_waits_another_on_each_runtime() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    let worker = fixture.worker().await;
    // While it runs a task, it uses all its connections.
    let first = occupies_a_connection::enqueue(0).on(&fixture.client).await.unwrap();
    let all = |connected: &[String]| {
        let blocked = |command: &str| connected.iter().filter(|client| *client == command).count();
        blocked("bzpopmin") == 2 && blocked("xread") == 1 && connected.len() >= 5
    };
    eventually("all connections are open", || async { all(&connected(&w)).then_some(()) }).await;
    let before = taken(&w);
    fixture.probe.open(101);
    let calls = (1..=100).map(|n| {
        let client = fixture.client.clone();
        tokio::spawn(async move { occupies_a_connection::enqueue(n).on(&client).await.unwrap() })
    });
    let calls: Vec<_> = calls.collect();
    for call in calls {
        let id = call.await.unwrap().id().clone();
        eventually("it has ended", || async {
            fixture.client.get(&id).await.unwrap().filter(|record| record.status.is_terminal())
        })
        .await;
    }
    assert_eq!(taken(&w), before + 1, "only this test has opened one meanwhile");
    let connected = connected(&w);
    assert_eq!(connected.len(), 5, "{connected:?}");
    assert_eq!(first.result(TIMEOUT).await.unwrap(), 0);
    worker.stop().await;
    eventually("the worker's own connections are closed", || async { (self::connected(&w).len() <= 4).then_some(()) })
        .await;
}
