//! The history, the signals and the actions of workflows.

use super::*;
use crate::sample_workflows::{order_with_unreadable_signal, run_until, started_order};

async fn the_record_has_the_history_and_a_step_has_its_parent(w: &World) {
    let api = Api::new(w).await;
    let id = started_order(w, 7).await.id().clone();
    let history = api.get(&format!("/tasks/{id}")).await["history"].take();
    let step = &history["events"][0];
    assert_eq!(json!([history["round"], history["total"]]), json!([0, 4]));
    assert_eq!(
        json!([step["number"], step["kind"], step["state"], step["value"]]),
        json!([1, "step", "done", "receipt-7"])
    );
    let record = api.get(&format!("/tasks/{}", step["task_id"].as_str().unwrap())).await;
    assert_eq!(json!([record["parent"], record["history"]]), json!([id, null]));

    assert_eq!(api.get(&format!("/tasks/{id}?history_before=2")).await["history"]["events"], json!([step]));
    assert_eq!(api.send(&format!("GET /tasks/{id}?history_before=x"), &OPERATOR, "").await.status, 422);
}

async fn only_operators_get_keys_and_the_values_in_a_history(w: &World) {
    let api = Api::new(w).await;
    let submitter = ["role: submit", "Content-Type: application/json"];
    let call = json!({ "task": "sample_order", "payload": { "order": 7 } }).to_string();
    let id = id_of(&api.send("POST /tasks", &submitter, &call).await.body);
    run_until(w, &id, "approved").await;
    api.expect(202, &format!("POST /tasks/{id}/signals/note"), json!("from-sales")).await;

    for (role, sees) in [("role: operate", true), ("role: submit", false), ("role: read", false)] {
        let record = api.send(&format!("GET /tasks/{id}"), &[role], "").await;
        assert_eq!(record.body["history"]["total"], 5, "{role}");
        assert_eq!([record.text.contains("receipt-7"), record.text.contains("from-sales")], [sees; 2], "{role}");
    }
    for (role, sees) in [("role: operate", true), ("role: read", false)] {
        let list = api.send("GET /tasks?status=unfinished", &[role], "").await;
        assert_eq!((id_of(&list.body["items"][0]), list.text.contains("order-7")), (id.clone(), sees), "{role}");
    }
}

async fn each_refused_signal_has_its_status(w: &World) {
    let api = Api::new(w).await;
    let dead_letter = started_order(w, 100).await;
    let signal = |name: &str| format!("POST /tasks/{}/signals/{name}", dead_letter.id());
    api.expect(202, &signal("approved"), json!("ann")).await;
    api.expect(422, &signal(&"n".repeat(257)), json!(1)).await;
    api.expect(422, &signal("approved"), json!("x".repeat(64 << 10))).await;
    let signals = (1..1000).map(|number| dead_letter.signal(Signal::new("number"), number));
    futures_util::future::try_join_all(signals).await.unwrap();
    assert_eq!(api.expect(429, &signal("approved"), json!("ben")).await["limit"], 1000);
    let history = api.get(&format!("/tasks/{}", dead_letter.id())).await["history"].take();
    assert_eq!(json!([history["total"], history["events"][0]["number"]]), json!([1001, 2]));

    api.expect(200, &format!("POST /tasks/{}/discard", dead_letter.id()), json!({})).await;
    assert_eq!(api.expect(409, &signal("approved"), json!("ben")).await["task_status"], "dead_lettered");
}

async fn no_spelling_of_a_stored_secret_is_accepted(w: &World) {
    let api = Api::new(w).await;
    let id = started_order(w, 100).await.id().clone();
    let dead_letter = w.enqueue(task("x").payload("{}")).await;
    w.fail(&w.claim_one().await).await;
    let deep = "[".repeat(200) + &"]".repeat(200);
    for value in [
        r#"{"token":{"$secret":"k:AAAA"}}"#,
        r#"{"pad":1e999,"token":{ "$secret":"k:AAAA"}}"#,
        r#"{"pad":"\ud800","token":{ "$secret":"k:AAAA"}}"#,
        &format!(r#"{{"pad":{deep},"token":{{ "$secret":"k:AAAA"}}}}"#),
        r#"{"token":{"$secret":"k:AAAA"},"token":1}"#,
        r#"{"token":{"$serde_json::private::RawValue":"{\"$secret\":\"k:AAAA\"}"}}"#,
    ] {
        let response = api.send(&format!("POST /tasks/{id}/signals/approved"), &OPERATOR, value).await;
        assert!(matches!(response.status, 400 | 422), "{value}: {response:?}");
        let requeue = api.client.requeue([dead_letter.clone()]).arguments(value.to_owned());
        assert!(requeue.send("").await.is_err(), "{value}");
    }
}

async fn a_workflow_is_cancelled_by_force_and_restarted(w: &World) {
    let api = Api::new(w).await;
    let id = started_order(w, 7).await.id().clone();
    let first_step = async || api.get(&format!("/tasks/{id}")).await["history"]["events"][0]["task_id"].take();
    let before = first_step().await;
    let reply = api.expect(200, &format!("POST /tasks/{id}/cancel"), json!({ "force": true })).await;
    assert_eq!(reply["outcome"], "cancelled", "it has no unfinished steps, so it needs no worker");

    api.expect(200, &format!("POST /tasks/{id}/requeue"), json!({ "restart": true, "force": true })).await;
    run_until(w, &id, "approved").await;
    assert_ne!(first_step().await, before);
}

async fn unreadable_signals_can_be_dropped(w: &World) {
    let api = Api::new(w).await;
    let id = order_with_unreadable_signal(w).await;
    let request = format!("POST /tasks/{id}/drop-signals");
    api.expect(200, &request, json!({})).await;
    run_until(w, &id, "approved").await;
    assert_eq!(api.expect(409, &request, json!({})).await["outcome"], "no_unreadable_signals");
}

async fn only_force_cancels_a_compensation(w: &World) {
    let api = Api::new(w).await;
    let id = started_order(w, 7).await.id().clone();
    api.expect(202, &format!("POST /tasks/{id}/cancel"), json!({})).await;
    run_until(w, &id, "the compensation").await;
    let events = api.get(&format!("/tasks/{id}")).await["history"]["events"].take();
    let refund = events.as_array().unwrap().iter().find(|event| event["undoes"] == "sample_charge").unwrap();
    let cancel = format!("POST /tasks/{}/cancel", refund["task_id"].as_str().unwrap());
    assert_eq!(api.expect(409, &cancel, json!({})).await["outcome"], "protected");
}

on_all_stores! {
    only_force_cancels_a_compensation,
    unreadable_signals_can_be_dropped,
    no_spelling_of_a_stored_secret_is_accepted,
    the_record_has_the_history_and_a_step_has_its_parent,
    only_operators_get_keys_and_the_values_in_a_history,
    each_refused_signal_has_its_status,
    a_workflow_is_cancelled_by_force_and_restarted,
}
