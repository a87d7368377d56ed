//! What the commands show about workflows, and `--history`, `--force` and `--restart`.

use dtq::prelude::*;
use dtq_tests::task;

use super::*;
use crate::sample_workflows::{block, order_with_unreadable_signal, run_until, started_order};

async fn get_prints_the_history_and_list_prints_keys(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = started_order(w, 7).await.id().to_string();
    let text = tidy(&fixture.stdout(&["get", &id]));
    for line in [
        "1 step sample_charge succeeded AT SPAN default:ID {\"order\":7} \"receipt-7\"\n",
        "2 timer waiting AT SPAN due AT",
        "3 signal approved waiting AT SPAN\n",
        "4 compensation sample_slow_refund pending undoes sample_charge\n",
    ] {
        assert!(text.contains(line), "{line:?} is not in {text}");
    }
    let latest = fixture.dtq(&["get", &id, "--events", "1"]);
    assert!(!latest.out.contains("receipt-7") && latest.err.contains("--events 4"), "{latest:?}");

    let record = fixture.json(&["get", &id]).remove(0);
    let step = record["history"]["events"][0]["task_id"].as_str().unwrap();
    assert!(tidy(&fixture.stdout(&["get", step])).contains("step of: default:ID\n"));
    assert_eq!(fixture.json(&["get", step])[0]["parent"], id);

    let listed = tidy(&fixture.stdout(&["list", "--status", "waiting"]));
    assert!(listed.contains("sample_order order-7 waiting"), "{listed}");
    assert!(listed.contains("waiting for signal approved (timer due in SPAN)"), "{listed}");
    assert_eq!(fixture.json(&["list", "--status", "waiting"])[0]["idempotency_key"], "order-7");
}

async fn an_exported_history_is_replayed_in_a_test(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = started_order(w, 7).await.id().to_string();
    let export = fixture.stdout(&["get", &id, "--history"]);
    let t = TestApp::new();
    assert_eq!(t.replay(&export).await, Ok(()));

    for (changed, words) in [
        (export.replace("sample_charge", "sample_invoice"), "the history has the step `sample_invoice`"),
        (export.replace("\"sample_order\"", "\"removed\""), "no task `removed`"),
        (export.replace("\"sample_order\"", "\"sample_charge\""), "no longer a workflow"),
        (fixture.stdout(&["get", &id, "--json"]), "not the output of `get ID --history`"),
    ] {
        let error = t.replay(&changed).await.unwrap_err();
        assert!(error.message.contains(words), "{error}");
    }
    let plain = fixture.dtq(&["get", &w.enqueue(task("a")).await.to_string(), "--history"]);
    assert!(plain.code == Some(1) && plain.err.contains("not a workflow"), "{plain:?}");
}

async fn a_workflow_is_cancelled_by_force_and_restarted(w: &World) {
    let fixture = ProgramFixture::new(w);
    let order = started_order(w, 7).await;
    let id = order.id().to_string();
    let first_step = || fixture.json(&["get", &id])[0]["history"]["events"][0]["task_id"].take();
    let before = first_step();
    let requested = fixture.stdout(&["cancel", &id, "--yes"]);
    assert!(requested.contains("cancellation requested; a worker will cancel the workflow's steps"), "{requested}");
    run_until(w, order.id(), "the compensation").await;
    assert!(fixture.stdout(&["cancel", "--task", "sample_slow_refund", "--dry-run"]).starts_with("0 would be"));
    fixture.stdout(&["cancel", "--key", "order-7", "--force", "--yes"]);
    run_until(w, order.id(), "cancelled").await;

    let skipped = fixture.dtq(&["run-now", &id, "--dry-run"]);
    assert!(skipped.out.starts_with("0 would be") && skipped.err.contains(&id), "{skipped:?}");
    for option in ["--cancel", "--skip-failed", "--restart", "--include-succeeded", "--arguments={}"] {
        assert_eq!(fixture.dtq(&["requeue", &id, option, "--dry-run"]).code, Some(2), "{option}");
    }
    fixture.stdout(&["requeue", &id, "--restart", "--force"]);
    run_until(w, order.id(), "approved").await;
    assert_ne!(first_step(), before);
    for (command, option) in [("cancel", "--force"), ("requeue", "--restart")] {
        let refused = fixture.dtq(&[command, option, "--queue", "default", "--yes"]);
        assert!(refused.code == Some(2) && refused.err.contains("by id or with --key"), "{refused:?}");
    }
}

async fn a_dead_letter_accepts_a_signal(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = started_order(w, 100).await.id().to_string();
    let sent = fixture.dtq(&["signal", "send", &id, "approved", "\"ann\""]);
    assert!(sent.code == Some(0) && sent.err.contains("after you run `dtq requeue"), "{sent:?}");
    let text = tidy(&fixture.stdout(&["get", &id]));
    assert!(
        text.contains("failed AT SPAN default:ID {\"order\":100} card 100 was declined\n")
            && text.contains("approved unread"),
        "{text}"
    );
    assert_eq!(fixture.dtq(&["signal", "send", &id, ""]).code, Some(2));
}

async fn a_signal_of_the_wrong_type_is_shown_as_skipped(w: &World) {
    let fixture = ProgramFixture::new(w);
    let order = started_order(w, 7).await;
    let id = order.id().to_string();
    let sent = fixture.stdout(&["signal", "send", &id, "approved", "17"]);
    assert!(sent.contains("sent the signal \"approved\"") && sent.contains(&format!("`dtq get {id}`")), "{sent}");
    assert!(fixture.stdout(&["signal", "send", "--help"]).contains("checks the type"));

    fixture.stdout(&["signal", "send", &id, "approved", "\"ann\""]);
    run_until(w, order.id(), "succeeded").await;
    let text = tidy(&fixture.stdout(&["get", &id]));
    assert!(
        text.contains("approved skipped (unreadable) AT SPAN 17\n") && text.contains("expected a string"),
        "{text}"
    );
    assert_eq!(fixture.json(&["get", &id])[0]["history"]["events"][3]["state"], "skipped");
}

async fn the_remedy_for_blocked_workflows_is_a_valid_command(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.enqueue(task("fulfill").workflow()).await;
    for delay in [0, 0, 0, 0, 0, 3600] {
        block(w, std::time::Duration::from_secs(delay)).await;
    }
    assert!(fixture.stdout(&["status"]).contains("1 task is retrying; run `dtq failures`"));
    assert_eq!(fixture.json(&["failures"])[0]["error_kind"], "blocked");

    let doctor = fixture.dtq(&["doctor"]).out;
    assert!(doctor.contains(&format!("`dtq cancel --force {id}`")), "{doctor}");
    let command = doctor.split('`').find_map(|part| part.strip_prefix("dtq run-now")).expect(&doctor);
    let arguments: Vec<_> = ["run-now", "--yes"].into_iter().chain(command.split_whitespace()).collect();
    assert_eq!(fixture.stdout(&arguments), "1 queued\n");
}

async fn doctor_reports_an_unreadable_signal_until_it_is_dropped(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = order_with_unreadable_signal(w).await;
    let report = fixture.dtq(&["doctor"]).out;
    assert!(report.contains("cannot read a signal") && report.contains(&format!("`dtq signal drop {id}`")), "{report}");

    fixture.stdout(&["signal", "drop", &id.to_string(), "--yes"]);
    run_until(w, &id, "approved").await;
    assert!(!fixture.dtq(&["doctor"]).out.contains("cannot read a signal"));
    assert!(fixture.stdout(&["audit"]).contains("drop_signals"));
}

#[dtq::task]
async fn sample_unfinished_saga(flow: &Flow) {
    flow.finally(crate::sample_workflows::sample_charge::enqueue(100));
}

async fn doctor_leads_to_a_failed_cleanup(w: &World) {
    let fixture = ProgramFixture::new(w);
    let saga = sample_unfinished_saga::enqueue().on(&w.client()).await.unwrap();
    run_until(w, saga.id(), "dead_lettered").await;
    let command = ["dlq", "list", "--queue", "default", "--error-kind", "cleanup"];
    assert!(fixture.dtq(&["doctor"]).out.contains(&command.join(" ")));
    assert_eq!(fixture.json(&command)[0]["id"], saga.id().to_string());
}

on_all_stores! {
    doctor_leads_to_a_failed_cleanup,
    doctor_reports_an_unreadable_signal_until_it_is_dropped,
    get_prints_the_history_and_list_prints_keys,
    an_exported_history_is_replayed_in_a_test,
    a_workflow_is_cancelled_by_force_and_restarted,
    a_dead_letter_accepts_a_signal,
    a_signal_of_the_wrong_type_is_shown_as_skipped,
    the_remedy_for_blocked_workflows_is_a_valid_command,
}
