//! `queue pause`, `resume` and `limits` for one group, and `queue overrides`.

use dtq::store::{Declaration, ManifestPart, QueueManifest};
use dtq::types::limits::{DeclaredQueueLimits, GroupLimits};
use dtq_tests::{queue, task, with};
use serde_json::json;

use super::*;

async fn one_group_is_paused_reported_and_resumed(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.enqueue_many(2, || task("a").group("a b")).await;
    w.enqueue(task("a").group("other")).await;
    let paused = fixture.dtq(&["queue", "pause", "default", "--group", "a b", "--reason", "it is down"]);
    assert!(paused.out.starts_with("default, group \"a b\" (2 queued tasks): paused: "), "{paused:?}");
    assert!(!paused.err.contains("check its name"), "{paused:?}");
    assert_eq!(w.claim(9).await.len(), 1);

    assert!(fixture.stdout(&["status"]).contains("default: 1 group is paused"));
    assert!(fixture.dtq(&["queue", "resume", "default"]).err.contains("1 group is paused"));
    let doctor = fixture.dtq(&["doctor"]).out;
    assert!(
        doctor.contains("it is down") && doctor.contains("-> run `dtq queue resume default --group 'a b'"),
        "{doctor}"
    );

    assert_eq!(
        fixture.json(&["queue", "resume", "default", "--group", "a b"]),
        [json!({ "queue": "default", "group": "a b", "paused": false, "changed": true, "queued": 2 })]
    );
    // On SQLite, the command has used its own clock, which may be ahead.
    w.advance(std::time::Duration::from_secs(60));
    assert_eq!(w.claim(9).await.len(), 2);
}

async fn a_group_without_tasks_gets_a_warning_and_an_empty_name_is_refused(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.enqueue(task("a").group("acme")).await;
    let mistyped = fixture.dtq(&["queue", "pause", "default", "--group", "amce"]);
    assert!(mistyped.code == Some(0) && mistyped.err.contains("\"amce\" has no queued tasks"), "{mistyped:?}");
    assert_eq!(fixture.dtq(&["queue", "pause", "default", "--group", ""]).code, Some(2));
    assert_eq!(w.claim(9).await.len(), 1);
}

async fn the_limits_of_a_group_are_set_shown_and_reset(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.enqueue(task("a").group("7")).await;
    let limits = |flags: &[&str]| fixture.dtq(&[&["queue", "limits", "default", "--group", "7"], flags].concat());
    limits(&["--concurrency", "5", "--rate", "none", "--task-concurrency", "a=0", "--rate", "a=1/m"]);
    let all = "concurrency 5, no rate limit, concurrency 0 for a, rate 1/m for a";
    assert!(limits(&[]).out.contains(all));
    assert!(fixture.stdout(&["queue", "limits", "default"]).contains(all));
    assert_eq!(w.limits().await.concurrency, None);
    let doctor = fixture.dtq(&["doctor"]).out;
    assert!(doctor.contains("-> run `dtq queue limits default --group 7 --task-concurrency a=declared"), "{doctor}");

    let depth = limits(&["--max-depth", "9"]);
    assert!(depth.code == Some(2) && depth.err.contains("a group has no depth limit"), "{depth:?}");
    assert!(limits(&["--reset"]).out.contains("as declared"));
    assert_eq!(w.limits().await.overridden_group_count, 0);
}

async fn overrides_are_listed_in_pages(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.enqueue(task("a")).await;
    for n in 0..22 {
        w.client().queue("default").group(format!("g{n:02}")).pause("").await.unwrap();
    }
    let first = fixture.dtq(&["queue", "limits", "default"]);
    assert!(first.out.contains("22 groups are overridden") && first.out.contains("g19"), "{first:?}");
    assert!(!first.out.contains("g20") && first.err.contains("dtq queue overrides default --after g19"), "{first:?}");
    let rest = fixture.json(&["queue", "overrides", "default", "--after", "g19", "--limit", "2"]);
    assert_eq!(Vec::from_iter(rest.iter().map(|own| &own["group"])), ["g20", "g21"]);
}

async fn a_group_name_cannot_control_the_terminal(w: &World) {
    let fixture = ProgramFixture::new(w);
    let group = "\u{1b}[2J";
    w.enqueue(task("a").group(group)).await;
    for command in [
        &["queue", "pause", "default", "--group", group][..],
        &["queue", "limits", "default", "--group", group],
        &["queue", "overrides", "default"],
        &["doctor"],
        &["audit"],
    ] {
        let shown = fixture.dtq(command).out;
        assert!(shown.contains(r"\u{1b}[2J") && !shown.contains('\u{1b}'), "{command:?}: {shown:?}");
    }
}

async fn a_queue_that_a_paused_group_has_filled_is_reported(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.enqueue(task("a").group("ctl ")).await;
    fixture.dtq(&["queue", "pause", "default", "--group", "ctl "]);
    assert!(fixture.stdout(&["queue", "overrides", "default"]).contains("\"ctl \""));
    assert!(fixture.stdout(&["get", &id.to_string()]).contains("queued, its group is paused"));

    for (limit, is_full) in [("2", false), ("1", true)] {
        fixture.dtq(&["queue", "limits", "default", "--max-depth", limit]);
        assert_eq!(fixture.stdout(&["status"]).contains("default is full"), is_full);
        let doctor = fixture.dtq(&["doctor"]).out;
        assert_eq!(doctor.contains("Largest group: \"ctl \" (paused), with 1 queued task"), is_full, "{doctor}");
    }
}

async fn a_group_is_shown_with_everything_that_limits_it(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.enqueue(task("a").group("7")).await;
    fixture.dtq(&["queue", "pause", "default"]);
    fixture.dtq(&["queue", "limits", "default", "--concurrency", "2", "--rate", "9/s"]);
    let shown = fixture.dtq(&["queue", "limits", "default", "--group", "7", "--concurrency", "5", "--rate", "1/s"]).out;
    let shown = Vec::from_iter(shown.split_whitespace()).join(" ");
    for expected in ["queue paused: since", "a 5 no limit 1/s no limit", "queue's lower concurrency limit of 2"] {
        assert!(shown.contains(expected), "{expected}: {shown}");
    }
    assert!(!shown.contains("lower rate limit"), "{shown}");
    assert!(fixture.stdout(&["status"]).contains("default: 1 group is overridden"));
    let json = fixture.json(&["queue", "limits", "default", "--group", "7"]);
    assert_eq!(json[0]["effective"], json!([{ "task": "a", "concurrency": 5, "rate": "1/s" }]));

    assert!(fixture.stdout(&["get", &id.to_string()]).contains("queued, its queue is paused"));
    fixture.dtq(&["queue", "resume", "default"]);
    let shown = fixture.stdout(&["get", &id.to_string()]);
    assert!(shown.contains("queued, its group is limited to concurrency 5 and rate 1/s"), "{shown}");
}

async fn a_queued_task_names_its_cooldown(w: &World) {
    for (new, subject) in [(task("a").group("7"), "its group"), (task("charge"), "charge")] {
        let delivery = w.running(new).await;
        w.rate_limit(&delivery, std::time::Duration::from_secs(3600)).await;
        let id = delivery.lease.task_id.to_string();
        let expected = format!("{subject} is in a cooldown until");
        let shown = ProgramFixture::new(w).stdout(&["get", &id]);
        assert!(shown.contains(&expected), "{shown}");
        crate::dashboard::open(w, &format!("/task?id={id}")).await.shows(&expected);
    }
}

async fn an_earlier_override_for_one_task_does_not_count_once_the_queue_has_group_limits(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.enqueue(task("quick").group("7")).await;
    let command = ["queue", "limits", "default", "--group", "7"];
    fixture.dtq(&[&command[..], &["--concurrency", "0", "--task-concurrency", "quick=5"]].concat());
    let limits = with!(DeclaredQueueLimits::default(), groups = GroupLimits::new(None, "9/s".parse().ok()));
    let part =
        ManifestPart::Queue(QueueManifest { queue_limits: Some(limits), ..QueueManifest::new(queue("default")) });
    w.store().declare(Declaration { manifest: "shared".into(), part, stamp: None }).await.unwrap();

    assert_eq!(fixture.json(&command)[0]["effective"], json!([{ "task": null, "concurrency": 0, "rate": "9/s" }]));
    let doctor = fixture.dtq(&["doctor"]).out;
    assert!(doctor.contains("--group 7 --concurrency declared"), "{doctor}");

    let folder = dtq_tests::temp_dir();
    let config = folder.path().join("dtq.toml");
    std::fs::write(&config, "[queue-limits.default]\ngroup_rate = \"9/s\"").unwrap();
    let mut command = Program::command(&["--until-idle", "--queues", "default"]);
    let worker = Program::start(command.env("DTQ_URL", &fixture.url).env("DTQ_CONFIG", config));
    assert_eq!(worker.exits().await.0, Some(0), "{}", worker.log());
    assert_eq!(w.stats().await.queued, 1);
}

on_all_stores! {
    a_queued_task_names_its_cooldown,
    an_earlier_override_for_one_task_does_not_count_once_the_queue_has_group_limits,
    one_group_is_paused_reported_and_resumed,
    a_group_without_tasks_gets_a_warning_and_an_empty_name_is_refused,
    the_limits_of_a_group_are_set_shown_and_reset,
    overrides_are_listed_in_pages,
    a_group_name_cannot_control_the_terminal,
    a_queue_that_a_paused_group_has_filled_is_reported,
    a_group_is_shown_with_everything_that_limits_it,
}
