//! Queues on the nodes of a cluster.

use std::time::Duration;

use dtq::Client;
use dtq::store::Claim;
use dtq::types::Status;
use dtq_tests::{
    Cluster, Probe, ProgramFixture, ServerConfig, TIMEOUT, Topology, World, claim_request, eventually, http, lasting,
    queue, task,
};

use super::{QUEUES, config, enqueue, fails_with, gated_anywhere, store, store_within, warnings, worker};
use crate::installed;

const SHORT_LEASE: Duration = Duration::from_secs(4);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slot_that_moves_key_by_key_stops_only_its_queue_and_loses_nothing() {
    let cluster = Cluster::start(3).unwrap();
    let producer = store(&cluster.url());
    let idle = Client::with_store(store(&cluster.url()));
    let kept = enqueue(&producer, "b").await.unwrap();
    let cancelled = enqueue(&producer, "b").await.unwrap();
    idle.cancel(&cancelled, "").await.unwrap();
    let moving = cluster.begin_move("{b}", 1).unwrap();
    loop {
        let error = enqueue(&producer, "b").await.unwrap_err();
        assert!(
            error.to_string().contains("being migrated") && error.is_transient() && !error.may_be_applied(),
            "{error}"
        );
        producer.claim(Claim { queue: queue("b"), ..claim_request(1) }).await.unwrap_err();
        enqueue(&producer, "c").await.unwrap();
        if moving.move_keys(1).unwrap() == 0 {
            break;
        }
    }
    moving.finish().unwrap();
    let later = enqueue(&producer, "b").await.unwrap();
    let claimed = producer.claim(Claim { queue: queue("b"), ..claim_request(9) }).await.unwrap().deliveries;
    assert!(claimed.into_iter().map(|task| task.lease.task_id).eq([kept, later]));
    // This client still has the old slots.
    assert_eq!(idle.queue("b").tasks().status(Status::Cancelled).list(9).await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_worker_does_not_reclaim_running_tasks_after_the_outage_of_their_queue() {
    let cluster = Cluster::start(2).unwrap();
    let probe = Probe::default();
    let client = Client::with_store(store(&cluster.url()));
    let config = config(&["b"]).lease(SHORT_LEASE);
    let owner = worker(store(&cluster.url()), &probe, config.clone()).await;
    let handle = gated_anywhere::enqueue("task".into()).queue("b").on(&client).await.unwrap();
    probe.wait_for("task", 1).await;
    let mut workers = vec![owner];
    for _ in 0..5 {
        workers.push(worker(store(&cluster.url()), &probe, config.clone()).await);
    }
    let moving = cluster.begin_move("{b}", 1).unwrap();
    // The heartbeats continue, because the list of workers is in another slot.
    lasting(SHORT_LEASE * 3 / 2).await;
    moving.finish().unwrap();
    let later = gated_anywhere::enqueue("later".into()).queue("b").on(&client).await.unwrap();
    probe.wait_for("later", 1).await;
    probe.open(9);
    assert_eq!(handle.result(TIMEOUT).await.unwrap() + &later.result(TIMEOUT).await.unwrap(), "tasklater");
    assert_eq!(probe.count("task"), 1);
    futures_util::future::join_all(workers.into_iter().map(dtq::RunningWorker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_of_a_dead_worker_are_reclaimed_on_a_node_whose_clock_is_ahead() {
    let w = World::cluster().await;
    let probe = Probe::default();
    let name = QUEUES.into_iter().find(|name| w.server_of(name).port() != w.server_of("@fleet").port()).unwrap();
    gated_anywhere::enqueue("task".into()).queue(name).on(&Client::with_store(w.store())).await.unwrap();
    w.claim_one_of(name).await;
    w.server_of(name).advance(Duration::from_secs(3600));
    probe.open(1);
    let worker = worker(w.store(), &probe, config(&[name])).await;
    probe.wait_for("task", 1).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_does_not_reply_stops_only_its_queues() {
    let w = World::cluster().await;
    let probe = Probe::default();
    let [stopped, working] = [true, false].map(|same| {
        QUEUES.into_iter().find(|name| (w.server_of(name).port() == w.server_of("@fleet").port()) == same).unwrap()
    });
    let client = Client::with_store(w.store());
    let impatient = store_within(&w.place(), Duration::from_secs(2));
    let worker = worker(impatient.clone(), &probe, config(&QUEUES)).await;
    let call = |name: &str| gated_anywhere::enqueue(name.into()).queue(name).on(&client);
    let held = call(stopped).await.unwrap();
    let first = call(working).await.unwrap();
    probe.wait_for(stopped, 1).await;
    probe.wait_for(working, 1).await;
    let node = w.server_of(stopped);
    let name = queue(stopped);
    node.pause();
    probe.open(100);
    probe.wait_for(&format!("{stopped} passed"), 1).await;
    // The worker cannot send the log line of that task, and the list of workers is on the same node.
    let error = fails_with("the node is not responding", || impatient.queue_status(&name)).await;
    assert!(error.to_string().contains(&format!("(node 127.0.0.1:{})", node.port())), "{error}");
    assert_eq!(error.node(), Some(&*format!("127.0.0.1:{}", node.port())));
    for handle in [first, call(working).await.unwrap()] {
        eventually("a task of another node succeeds", || async {
            (w.status(handle.id()).await == Status::Succeeded).then_some(())
        })
        .await;
    }
    node.resume();
    assert_eq!(held.result(TIMEOUT).await.unwrap(), stopped);
    assert_eq!(probe.count(stopped), 1);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_does_not_reply_does_not_delay_renewals_on_other_nodes() {
    let w = World::cluster().await;
    let probe = Probe::default();
    let stopped = QUEUES[0];
    let working = QUEUES.into_iter().find(|name| w.server_of(name).port() != w.server_of(stopped).port()).unwrap();
    let client = Client::with_store(w.store());
    let patient = store_within(&w.place(), TIMEOUT);
    let worker = worker(patient, &probe, config(&[stopped, working]).lease(SHORT_LEASE)).await;
    for name in [stopped, working] {
        gated_anywhere::enqueue(name.into()).queue(name).on(&client).await.unwrap();
        probe.wait_for(name, 1).await;
    }
    let node = w.server_of(stopped);
    node.pause();
    lasting(SHORT_LEASE * 2).await;
    let claimed = w.store().claim(Claim { queue: queue(working), ..claim_request(1) }).await;
    node.resume();
    assert_eq!(claimed.unwrap().deliveries.len(), 0);
    probe.open(9);
    worker.stop().await;
}

#[dtq::task]
async fn gated_without_reports(#[state] probe: &Probe) {
    probe.inside(probe.gate()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attempts_that_cannot_be_settled_leave_their_capacity_to_other_queues() {
    let cluster = Cluster::start(2).unwrap();
    let probe = Probe::default();
    let client = Client::with_store(store(&cluster.url()));
    // With one slot, a worker has capacity for three unsettled tasks.
    let worker = worker(store(&cluster.url()), &probe, config(&["a", "b", "c", "f"]).concurrency(1)).await;
    let running =
        async |count| eventually("running tasks", || async { (probe.now_inside() == count).then_some(()) }).await;
    let mut moves = Vec::new();
    for name in ["b", "c", "f"] {
        gated_without_reports::enqueue().queue(name).on(&client).await.unwrap();
        running(1).await;
        moves.push(cluster.begin_move(name, 1).unwrap());
        probe.open(1);
        running(0).await;
    }
    probe.open(1);
    gated_without_reports::enqueue().queue("a").on(&client).await.unwrap().result(TIMEOUT).await.unwrap();
    moves.into_iter().for_each(|moving| moving.finish().unwrap());
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_finds_the_successor_of_the_only_node_in_its_url() {
    let mut cluster = Cluster::with_replicas(2).unwrap();
    let store = store(&format!("redis+cluster://127.0.0.1:{}", cluster.nodes()[0].port()));
    assert!(warnings(&store).await.contains("min-replicas-to-write is 0"));
    let id = enqueue(&store, "b").await.unwrap();
    cluster.await_replicas().unwrap();
    cluster.kill(0).unwrap();
    assert!(warnings(&store).await.contains("cannot be reached"));
    cluster.fail_over(0).unwrap();
    assert!(eventually("the queue is back", || async { store.get(&id).await.ok() }).await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_leaves_a_former_primary_that_denies_its_calls() {
    let cluster = Cluster::start(2).unwrap();
    let store = store(&cluster.url());
    enqueue(&store, "b").await.unwrap();
    cluster.move_slot("{b}", 1).unwrap();
    cluster.nodes()[0].query::<()>("ACL SETUSER default resetkeys").unwrap();
    assert!(
        eventually("the new node replies", || async { store.queue_status(&queue("b")).await.ok() }).await.stats.queued
            == 1
    );
}

#[tokio::test]
async fn missing_replicas_and_required_coverage_are_reported() {
    const COVERAGE: &str = "cluster-require-full-coverage";
    let cluster = Cluster::start(2).unwrap();
    let store = store(&cluster.url());
    for setting in ["yes", "no"] {
        for node in cluster.nodes() {
            node.command::<()>(&["CONFIG", "SET", COVERAGE, setting]);
        }
        let found = store.probe().await.unwrap();
        assert!(found.iter().any(|warning| warning.message.contains("has no replica")), "{found:?}");
        assert_eq!(
            found.iter().any(|warning| warning.message.contains("all queues stop")),
            setting == "yes",
            "{found:?}"
        );
        assert_eq!(found.iter().any(|warning| warning.remedy.contains(COVERAGE)), setting == "yes", "{found:?}");
    }
}

#[tokio::test]
async fn the_settings_of_each_node_are_checked() {
    let w = World::cluster().await;
    let connected = w.store();
    connected.probe().await.unwrap();
    let node = w.server_of("c");
    let host = format!("127.0.0.1:{}", w.server_of("c").port());
    node.command::<()>(&["CONFIG", "SET", "maxmemory", "1gb", "maxmemory-policy", "allkeys-lru"]);
    let error = connected.probe().await.unwrap_err().to_string();
    assert!(error.contains(&format!("(node {host})")) && error.contains("allkeys-lru"), "{error}");
    assert!(connected.describe().await.unwrap().settings.contains(&("fullest_node", host)));
    let error = store(&node.url()).probe().await.unwrap_err().to_string();
    assert!(error.contains("write redis+cluster://"), "{error}");
    assert!(w.store().broker().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slot_that_moves_at_once_keeps_its_running_tasks() {
    let valkey = ServerConfig::for_tests().program(installed::path("valkey-9.1/bin/valkey-server"));
    let w = World::on(Topology::Cluster(Cluster::launch(&valkey, 3, 0).unwrap())).await;
    enqueue(&w.store(), "b").await.unwrap();
    let running = w.claim_one_of("b").await;
    let from = w.server_of("b");
    let to = w.server_of("c");
    // With the endless timeout of these nodes, Valkey never connects them to each other.
    for node in [from, to] {
        node.command::<()>(&["CONFIG", "SET", "cluster-node-timeout", "60000"]);
        let is_connected = || !node.command::<String>(&["CLUSTER", "NODES"]).contains("disconnected");
        eventually("the nodes are connected", || async { is_connected().then_some(()) }).await;
    }
    let slot = from.command::<u16>(&["CLUSTER", "KEYSLOT", "b"]).to_string();
    let target: String = to.command(&["CLUSTER", "MYID"]);
    from.command::<()>(&["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &slot, &slot, "NODE", &target]);
    eventually("the slot has moved", || async { from.try_command::<i64>(&["EXISTS", "b"]).err() }).await;
    w.succeed(&running).await;
}

#[tokio::test]
async fn a_queue_whose_node_is_down_is_named_and_hides_no_other() {
    let w = &World::cluster().await;
    let others = ["default", "@fleet"].map(|name| w.server_of(name).port());
    let lost = ["a", "b", "c"].into_iter().find(|name| !others.contains(&w.server_of(name).port())).unwrap();
    w.enqueue(task("charge")).await;
    w.enqueue(task("charge").queue(lost)).await;
    w.server_of(lost).try_command::<()>(&["SHUTDOWN", "NOSAVE"]).unwrap_err();

    let address = http::serve(Client::with_store(w.store())).await;
    for (path, expected) in [
        ("/overview", format!("{lost} cannot be read.").as_str()),
        ("/overview", "No worker is serving default."),
        ("/failures", &format!("cannot be read and are missing from this page: {lost}")),
        ("/schedules", &format!("cannot be read and are missing from this page: {lost}")),
        ("/activity", &format!("cannot be read and are missing from this page: {lost}")),
        ("/metrics/fleet", "dtq_queues_unreadable 1"),
    ] {
        let text = http::without_tags(&http::get(&address, path, &[]).await.text);
        assert!(text.contains(expected), "{expected:?} is not on {path}: {text}");
    }
}

/// Returns a cluster in which the node of one queue is down, with that queue and a queue of another node. Each has a
/// queued task and a dead letter.
async fn with_a_dead_node(has_fleet: bool) -> (World, [&'static str; 2]) {
    let w = World::cluster().await;
    let is_with_fleet = |name| w.server_of(name).port() == w.server_of("@fleet").port();
    let names =
        [has_fleet, !has_fleet].map(|same| QUEUES.into_iter().find(|name| is_with_fleet(name) == same).unwrap());
    for name in names {
        w.create_as(Status::DeadLettered, task("charge").queue(name)).await;
        w.enqueue(task("charge").queue(name)).await;
    }
    w.server_of(names[0]).try_command::<()>(&["SHUTDOWN", "NOSAVE"]).unwrap_err();
    (w, names)
}

#[tokio::test]
async fn listings_return_the_other_queues_and_name_the_missing_ones() {
    for has_fleet in [false, true] {
        let (w, [lost, working]) = with_a_dead_node(has_fleet).await;
        let fixture = ProgramFixture::new(&w);
        for command in [&["list"][..], &["dlq", "list"], &["failures"], &["queue", "list"], &["status"]] {
            let ended = fixture.dtq(&[command, &["--json"]].concat());
            assert!(ended.code == Some(1) && ended.out.contains(&format!(r#""{working}""#)), "{command:?}: {ended:?}");
            let missing = if has_fleet { "the list of queues".into() } else { format!("queue {lost} is missing") };
            assert!(ended.err.contains(&missing) || command == ["status"], "{command:?}: {ended:?}");
        }

        let address = http::serve(Client::with_store(w.store())).await;
        let missing = format!(r#""unavailable":["{}"]"#, if has_fleet { "@fleet" } else { lost });
        for path in ["/status", "/queues", "/audit", "/tasks", "/dead-letters"] {
            let mut pages = String::new();
            let mut query = Some(String::new());
            while let Some(after) = query {
                let page = http::get(&address, &format!("/api/v1{path}{after}"), &[]).await;
                assert_eq!(page.status, 200, "{path}: {}", page.text);
                let next = serde_json::from_str::<serde_json::Value>(&page.text).unwrap()["next"].take();
                query = next.as_str().map(|next| format!("?after={}", next.replace(' ', "%20")));
                pages += &page.text;
            }
            assert!(pages.contains(&missing), "{path}: {pages}");
            assert!(pages.contains(&format!(r#""{working}""#)) || path == "/audit", "{path}: {pages}");
        }
        let overview = http::without_tags(&http::get(&address, "/overview", &[]).await.text);
        assert!(
            overview.contains("cannot be read.") && !(has_fleet && overview.contains("No worker is serving")),
            "{overview}"
        );
    }
}

#[tokio::test]
async fn commands_on_a_healthy_queue_do_not_need_the_node_of_the_fleet() {
    let (w, [_, name]) = with_a_dead_node(true).await;
    let fixture = ProgramFixture::new(&w);
    let id = enqueue(&store(&w.place()), name).await.unwrap().to_string();
    for command in [
        &["get", &id][..],
        &["list", "--queue", name],
        &["queue", "list", name],
        &["queue", "pause", name],
        &["queue", "resume", name],
        &["queue", "limits", name, "--concurrency", "3"],
        &["dlq", "requeue", "--queue", name, "--yes"],
        &["schedule", "list", "--queue", name],
        &["audit", "--queue", name],
        &["cancel", &id, "--yes"],
        &["requeue", &id],
        &["queue", "prune", name, "--yes"],
        &["queue", "purge", name, "--yes"],
    ] {
        let ended = fixture.dtq(command);
        assert_eq!(ended.code, Some(0), "{command:?}: {ended:?}");
    }
}
