//! `schedule` with all its commands.

use dtq::types::{Status, TaskId};

use super::same_in_a_users_program;
use super::*;

const ADD: [&str; 6] = ["schedule", "add", "nightly", "quick", r#"{"n":17}"#, "--queue=high"];

/// Runs `dtq`, which reports on standard error that it does not have the task.
fn adds(fixture: &ProgramFixture, arguments: &[&str]) -> ProcessOutput {
    fixture.dtq(&[&ADD[..], arguments].concat())
}

async fn schedules_are_added_listed_and_changed(w: &World) {
    let fixture = ProgramFixture::new(w);
    let ended = fixture.dtq(&["schedule", "list"]);
    assert_eq!((ended.code, ended.out.as_str(), ended.err.as_str()), (Some(0), "", "no schedules\n"));
    let ended = adds(&fixture, &["--cron", "30 2 * * *", "--tz", "Asia/Tokyo", "--overlap", "skip"]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(ended.out.starts_with("high:nightly: 30 2 * * * (Asia/Tokyo); next run at 2"), "{ended:?}");
    let shown = tidy(&fixture.stdout(&["schedule", "list"]));
    assert!(
        shown.starts_with(
            "schedule task next last tasks skipped origin runs\n\
             high:nightly quick AT 02:30 +09:00 (in SPAN) 0 0 client "
        ),
        "{shown}"
    );
    same_in_a_users_program(&fixture, &["schedule", "list"]);
    let listed = fixture.json(&["schedule", "list", "--queue", "high"]).remove(0);
    for (name, value) in [
        ("id", Value::from("high:nightly")),
        ("cron", "30 2 * * *".into()),
        ("tz", "Asia/Tokyo".into()),
        ("every_ms", Value::Null),
        ("missed", "once".into()),
        ("overlap", "skip".into()),
        ("origin", "client".into()),
        ("paused", false.into()),
        ("payload", serde_json::json!({ "n": 17 })),
    ] {
        assert_eq!(listed[name], value, "{name}");
    }
    for options in [["--cron=0 3 * * *", "--priority=8"], ["--cron=0 4 * * *", "--group=acme"]] {
        fixture.dtq(&[&["schedule", "change"], &ADD[2..], &options[..]].concat());
    }
    let spec = w.client().schedules().list().await.unwrap().remove(0);
    assert_eq!(spec.description, "0 4 * * * (Asia/Tokyo)");
    let spec = spec.schedule.spec;
    assert_eq!((spec.priority.level(), spec.group.as_deref(), spec.overlap.as_str()), (8, Some("acme"), "skip"));

    let change = ["schedule", "change", "nightly", "quick", r#"{"n":1}"#, "--queue=high", "--every", "15m", "--json"];
    let changed = json_lines(&fixture.dtq(&change).out).remove(0);
    assert_eq!((&changed["id"], &changed["description"]), (&"high:nightly".into(), &"every 15m".into()));
    assert_eq!(fixture.json(&["schedule", "list"])[0]["every_ms"], 900_000);
}

async fn they_are_paused_resumed_run_and_removed(w: &World) {
    let fixture = ProgramFixture::new(w);
    assert_eq!(adds(&fixture, &["--every", "1h"]).code, Some(0));
    assert_eq!(
        fixture.stdout(&["schedule", "pause", "high:nightly", "--reason", "vacation"]),
        "high:nightly: paused\n"
    );
    assert_eq!(fixture.json(&["schedule", "list"])[0]["paused"], true);
    assert_eq!(fixture.stdout(&["schedule", "resume", "high:nightly"]), "high:nightly: resumed\n");
    let id: TaskId = fixture.stdout(&["schedule", "run", "high:nightly"]).trim().parse().unwrap();
    assert_eq!((w.status(&id).await, w.record(&id).await.payload.as_ref()), (Status::Queued, &br#"{"n":17}"#[..]));
    let ended = fixture.dtq(&["schedule", "remove", "high:nightly"]);
    assert_eq!((ended.code, ended.out.as_str()), (Some(2), ""), "{ended:?}");
    assert!(ended.err.starts_with("dtq: This removes:\ndtq:   high:nightly: quick, every 1h; next "), "{ended:?}");
    assert_eq!(fixture.stdout(&["schedule", "remove", "high:nightly", "--yes"]), "high:nightly: removed\n");
    assert_eq!(fixture.json(&["schedule", "list"]).len(), 0);
    let actions: Vec<_> =
        fixture.json(&["audit"]).iter().map(|entry| entry["action"].as_str().unwrap().to_owned()).collect();
    assert_eq!(actions, ["remove_schedule", "run_schedule", "resume_schedule", "pause_schedule", "add_schedule"]);
}

async fn a_past_range_is_run_again_after_a_confirmation(w: &World) {
    let fixture = ProgramFixture::new(w);
    let app = |arguments: &[&str]| run(Program::command(arguments).env("DTQ_URL", &fixture.url));
    assert_eq!(
        app(&["schedule", "add", "daily", "exports", "--cron", "@daily", "--tz", "America/New_York"]).code,
        Some(0)
    );
    let backfill = ["schedule", "backfill", "daily", "--from", "2025-03-08", "--to", "2025-03-10"];
    let ended = fixture.dtq(&backfill);
    assert!(ended.err.contains("This runs 3 periods of default:daily."), "{ended:?}");
    assert!(ended.err.contains("2025-03-09 00:00 -05:00 to 2025-03-10 00:00 -04:00"), "{ended:?}");
    assert_eq!((ended.code, w.stats().await.unfinished()), (Some(2), 0));

    let tasks = |options: &[&str]| fixture.dtq(&[&backfill[..], options].concat()).out.lines().count();
    assert_eq!([tasks(&["--yes"]), tasks(&["--yes"]), tasks(&["--yes", "--again"])], [3, 0, 3]);
    assert_eq!(app(&["worker", "--until-idle"]).code, Some(0));
    let shown = fixture.stdout(&["schedule", "show", "daily"]);
    assert!(
        shown.lines().any(|line| line.contains("to 2025-03-11 00:00 -04:00") && line.contains("succeeded")),
        "{shown}"
    );

    // The recent runs can have both kinds.
    assert_eq!(app(&["schedule", "add", "mixed", "quick", r#"{"n":1}"#, "--every", "1h"]).code, Some(0));
    fixture.stdout(&["schedule", "run", "mixed"]);
    assert_eq!(app(&["schedule", "change", "mixed", "exports", "--every", "1h"]).code, Some(0));
    fixture.stdout(&["schedule", "run", "mixed", "--again"]);
    assert_eq!(fixture.stdout(&["schedule", "show", "mixed"]).matches("queued").count(), 2);
}

async fn a_schedule_that_owes_periods_is_resumed_after_a_confirmation(w: &World) {
    let fixture = ProgramFixture::new(w);
    let add = ["schedule", "add", "often", "exports", "--every", "1s"];
    assert_eq!(run(Program::command(&add).env("DTQ_URL", &fixture.url)).code, Some(0));
    fixture.stdout(&["schedule", "pause", "often"]);
    w.advance(std::time::Duration::from_secs(2));
    let owes = async || fixture.dtq(&["schedule", "show", "often"]).out.contains("It owes").then_some(());
    dtq_tests::eventually("a period has ended", owes).await;
    let ended = fixture.dtq(&["schedule", "resume", "often"]);
    assert!(ended.err.contains("of default:often, unless you add --skip-owed"), "{ended:?}");
    let resumed = fixture.json(&["schedule", "resume", "often", "--skip-owed", "--yes"]).remove(0);
    assert!(resumed["paused"] == false && resumed["skipped"].as_u64() > Some(0), "{resumed}");
}

async fn what_is_wrong_is_refused_with_the_remedy(w: &World) {
    let fixture = ProgramFixture::new(w);
    assert_eq!(adds(&fixture, &["--every", "1h"]).code, Some(0));
    for (arguments, words) in [
        (&["--every", "2h"][..], "schedule high:nightly already exists"),
        (&["--cron", "61 * * * *"], "61"),
        (&["--cron", "* * * * *", "--tz", "Europe/Berln"], "Europe/Berln"),
        (&[], "--cron"),
        (&["--cron", "* * * * *", "--every", "1h"], "--every"),
    ] {
        let ended = adds(&fixture, arguments);
        assert_eq!((ended.code, ended.out.as_str()), (Some(2), ""), "{arguments:?}: {ended:?}");
        assert!(ended.err.contains(words), "{arguments:?}: {ended:?}");
    }
    for verb in ["run", "pause", "resume", "remove"] {
        let ended = fixture.dtq(&["schedule", verb, "high:nigthly"]);
        assert_eq!((ended.code, ended.out.as_str()), (Some(2), ""), "{verb}: {ended:?}");
        assert!(ended.err.contains("did you mean \"high:nightly\"?"), "{verb}: {ended:?}");
    }
    let typed = ["schedule", "add", "b", "quick", r#"{"m":17}"#, "--every", "1h"];
    let ended = run(Program::command(&typed).env("DTQ_URL", &fixture.url));
    assert_eq!(ended.code, Some(2), "a program that has the task checks its arguments: {ended:?}");
    assert!(ended.err.contains("`m`"), "{ended:?}");
}

on_all_stores!(
    schedules_are_added_listed_and_changed,
    they_are_paused_resumed_run_and_removed,
    a_past_range_is_run_again_after_a_confirmation,
    a_schedule_that_owes_periods_is_resumed_after_a_confirmation,
    what_is_wrong_is_refused_with_the_remedy,
);
