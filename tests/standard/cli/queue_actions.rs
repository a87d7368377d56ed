//! `queue pause`, `resume`, `purge` and `limits`.

use std::time::Duration;

use dtq::store::{DeclaredLimits, Transition};
use dtq::types::limits::GroupLimits;
use dtq::types::{ErrorKind, Failure, Status};
use dtq_tests::{queue, task};

use super::*;

async fn queues_are_paused_and_continue(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.enqueue(task("a").queue("high")).await;
    let paused = "high: paused: running tasks will finish, but no new tasks will start\n";
    assert_eq!(fixture.stdout(&["queue", "pause", "high", "--reason", "the bank is down"]), paused);
    let again = fixture.json(&["queue", "pause", "high"]).remove(0);
    assert_eq!((&again["queue"], &again["paused"], &again["changed"]), (&"high".into(), &true.into(), &false.into()));
    let found = fixture.dtq(&["doctor"]);
    assert_eq!(found.code, Some(0), "{found:?}");
    assert!(found.out.contains("the bank is down") && found.out.contains("-> run `dtq queue resume high"), "{found:?}");
    assert!(!found.out.contains(" healthy"), "{found:?}");
    for look in [&["status"][..], &["queue", "list"]] {
        let shown = tidy(&fixture.stdout(look));
        let shown_limits =
            shown.lines().find(|line| line.contains("paused")).unwrap_or_else(|| panic!("{look:?}: {shown}"));
        assert!(shown_limits.starts_with("\"high\" has been paused since AT (SPAN ago) by "), "{shown_limits}");
        assert!(shown_limits.ends_with(": the bank is down"), "{shown_limits}");
    }
    assert!(w.claim_with(dtq::store::Claim { queue: queue("high"), ..dtq_tests::claim_request(1) }).await.paused);
    assert_eq!(fixture.stdout(&["queue", "resume", "high"]), "high: resumed\n");
    assert_eq!(fixture.stdout(&["queue", "resume", "high"]), "high: nothing to do: it is not paused\n");
    let actions: Vec<_> =
        fixture.json(&["audit"]).iter().map(|entry| entry["action"].as_str().unwrap().to_owned()).collect();
    assert_eq!(actions, ["resume", "pause"]);
}

async fn a_queue_that_was_never_used_is_doubted(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.enqueue(task("a").queue("billing")).await;
    let ended = fixture.dtq(&["queue", "pause", "biling"]);
    let said = "no task has ever been enqueued in queue \"biling\"; did you mean \"billing\"?\n";
    assert_eq!((ended.code, ended.err.as_str()), (Some(0), said));
    assert_eq!(fixture.dtq(&["queue", "purge", "nothing", "--yes"]).code, Some(2), "what is not there is not purged");
}

async fn a_queue_is_purged_after_a_question(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.enqueue_many(3, || task("charge").queue("high")).await;
    let other = w.enqueue(task("report").queue("high")).await;
    let running = w.create_as(Status::Running, task("charge").queue("busy")).await.id;
    let arguments = ["queue", "purge", "high", "--task", "charge"];
    assert_eq!(fixture.stdout(&[&arguments[..], &["--dry-run"]].concat()), "3 would be purged\n");
    let ended = fixture.dtq(&arguments);
    assert_eq!((ended.code, ended.out.as_str()), (Some(2), ""), "{ended:?}");
    assert!(
        ended
            .err
            .starts_with("dtq: 3 tasks will be purged (queue:high status:waiting,retrying,delayed,queued task:charge)"),
        "{ended:?}"
    );
    assert_eq!(fixture.stdout(&[&arguments[..], &["--yes"]].concat()), "3 purged\n");
    assert_eq!(w.status(&other).await, Status::Queued);
    let report = fixture.json(&["queue", "purge", "busy", "--include-running", "--yes"]).remove(0);
    assert_eq!((&report["done"], &report["requested"]), (&0.into(), &1.into()));
    assert!(w.record(&running).await.cancel_requested);
    let ended = fixture.dtq(&["queue", "purge", "busy"]);
    let none = "no matching tasks\n";
    assert_eq!((ended.code, ended.err.as_str()), (Some(0), none), "nothing to ask: {ended:?}");
}

async fn limits_are_shown_and_changed(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.enqueue(task("charge").queue("high")).await;
    let none = lines(
        "
        queue:    high
        paused:   no
        depth:    1, no limit
        running:  0, no limit
        ",
    );
    assert_eq!(fixture.stdout(&["queue", "limits", "high"]), none);
    let changes = [
        "--max-depth",
        "100",
        "--concurrency",
        "5",
        "--task-concurrency",
        "charge=2",
        "--rate",
        "charge=100/m",
        "--reason",
        "careful",
    ];
    let shown = lines(
        "
        queue:    high
        paused:   no
        depth:    1 of 100
        running:  0 of 5

        task    running  limit  declared  override   rate  throttled
        charge        0      2                   2  100/m          0
        ",
    );
    assert_eq!(fixture.stdout(&[&["queue", "limits", "high"], &changes[..]].concat()), shown);
    let shown_limits = fixture.json(&["queue", "limits", "high", "--concurrency", "none"]).remove(0);
    assert_eq!((&shown_limits["max_depth"], &shown_limits["concurrency"]), (&100.into(), &Value::Null));
    assert_eq!(
        (&shown_limits["tasks"][0]["concurrency"], &shown_limits["tasks"][0]["concurrency_override"]),
        (&2.into(), &2.into())
    );
    let back = fixture
        .json(&[
            "queue",
            "limits",
            "high",
            "--max-depth=none",
            "--task-concurrency=charge=declared",
            "--rate=charge=declared",
        ])
        .remove(0);
    assert_eq!((&back["max_depth"], &back["tasks"]), (&Value::Null, &Value::Array(Vec::new())));
    for wrong in ["--max-depth=many", "--task-concurrency=charge", "--concurrency=-1", "--rate=charge=fast"] {
        assert_eq!(fixture.dtq(&["queue", "limits", "high", wrong]).code, Some(2), "{wrong}");
    }
}

async fn a_task_whose_calls_are_refused_is_shown(w: &World) {
    let fixture = ProgramFixture::new(w);
    let failure = Failure::new(ErrorKind::RateLimited, "429");
    let transition = Transition::RateLimited { delay: Duration::from_secs(3600), failure };
    w.settle_to(&w.running(task("charge")).await, transition.clone(), Status::Queued).await;
    for verb in [&["queue", "limits", "default"][..], &["queue", "list"], &["status"]] {
        let shown = fixture.stdout(verb);
        assert!(shown.contains("charge in \"default\" is rate limited for another "), "{shown}");
    }
    fixture.stdout(&["queue", "resume", "default"]);
    assert!(!fixture.stdout(&["queue", "list"]).contains("rate limited"));

    w.cancel_backlog().await;
    w.declare_limits(
        "sync",
        DeclaredLimits { groups: Some(GroupLimits::new(None, None)), ..DeclaredLimits::default() },
    )
    .await;
    w.settle_to(&w.running(task("sync").group("a").priority(9)).await, transition, Status::Queued).await;
    assert!(fixture.stdout(&["status"]).contains("groups of sync in \"default\" are rate limited"));
}

async fn prune_deletes_the_records_of_succeeded_tasks_after_a_confirmation(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.create_as(Status::Succeeded, task("a")).await.id;
    let unconfirmed = fixture.dtq(&["queue", "prune"]);
    assert!(unconfirmed.code == Some(2) && unconfirmed.err.contains("finished tasks in default"), "{unconfirmed:?}");
    assert!(fixture.dtq(&["queue", "prune", "--keep", "much"]).err.contains("such as 100MiB"));
    assert_eq!(fixture.json(&["queue", "prune", "default", "--keep", "1MB", "--yes"])[0]["pruned"], 0);
    assert!(fixture.stdout(&["queue", "prune", "--dry-run"]).ends_with(" B can be pruned\n"));

    let answer = fixture.stdout(&["queue", "prune", "--yes"]);
    assert!(answer.starts_with("default: 1 record pruned, ") && answer.ends_with("0 B kept\n"), "{answer}");
    assert!(w.get(&id).await.is_none());
}

async fn dry_runs_work_while_the_store_refuses_writes(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.create_as(Status::Succeeded, task("a")).await;
    let dead = w.create_as(Status::DeadLettered, task("a")).await.id.to_string();
    let delayed = w.create_as(Status::Delayed, task("a")).await.id.to_string();
    let tables = (!w.is_redis()).then(|| w.tables());
    match &tables {
        None => w.server().command::<()>(&["CONFIG", "SET", "min-replicas-to-write", "1"]),
        Some(tables) if w.schema().is_some() => {
            tables.execute("BEGIN; LOCK queues, changes, tasks IN EXCLUSIVE MODE");
        }
        Some(tables) => tables.execute("BEGIN IMMEDIATE"),
    }

    let dry_run = |command: &[&str]| fixture.json(&[command, &["--dry-run"]].concat()).remove(0);
    assert!(dry_run(&["queue", "prune"])["kept_bytes"].as_u64().unwrap() > 0);
    for command in [
        &["queue", "purge", "default"][..],
        &["cancel", &delayed],
        &["run-now", &delayed],
        &["requeue", &dead],
        &["dlq", "requeue", "--queue", "default"],
        &["dlq", "discard", &dead],
        &["dlq", "purge", &dead],
    ] {
        assert_eq!(dry_run(command)["selected"], 1, "{command:?}");
    }
    match tables {
        None => w.server().command::<()>(&["CONFIG", "SET", "min-replicas-to-write", "0"]),
        Some(tables) => tables.execute("ROLLBACK"),
    }
}

on_all_stores! {
    dry_runs_work_while_the_store_refuses_writes,
    a_task_whose_calls_are_refused_is_shown,
    queues_are_paused_and_continue,
    a_queue_that_was_never_used_is_doubted,
    a_queue_is_purged_after_a_question,
    limits_are_shown_and_changed,
    prune_deletes_the_records_of_succeeded_tasks_after_a_confirmation,
}
