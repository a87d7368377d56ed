//! Streams of events.

use dtq_tests::http::read_until;
use tokio::net::TcpStream;

use super::*;

async fn open(api: &Api, last: Option<&str>) -> TcpStream {
    let last = last.map(|id| format!("Last-Event-ID: {id}"));
    let headers: Vec<_> = ["role: read", "Accept: text/event-stream"].into_iter().chain(last.as_deref()).collect();
    let mut stream = http::begin(&api.address, "GET /dtq/api/v1/events", &headers, "").await;
    read_until(&mut stream, "content-type: text/event-stream").await;
    stream
}

/// Returns the text before the next id, and the id.
async fn page(stream: &mut TcpStream) -> (String, String) {
    (read_until(stream, "\nid: ").await, read_until(stream, "\n\n").await.trim().to_owned())
}

async fn a_stream_begins_now_and_continues_after_its_last_id(w: &World) {
    let api = Api::new(w).await;
    w.enqueue(task("x")).await;
    let mut stream = open(&api, None).await;
    let in_new_queue = w.enqueue(task("x").queue("new")).await;
    let in_old_queue = w.enqueue(task("x")).await;
    let (mut text, mut last) = page(&mut stream).await;
    assert!(!text.contains("data:"), "{text}");
    while !text.contains(&in_old_queue.to_string()) {
        let (more, id) = page(&mut stream).await;
        text = text + &more;
        last = id;
    }
    assert!(text.contains(&in_new_queue.to_string()) && text.matches("data:").count() == 2, "{text}");
    drop(stream);
    let missed = w.enqueue(task("x")).await;
    let (text, _) = page(&mut open(&api, Some(&last)).await).await;
    assert!(text.contains(&missed.to_string()) && text.matches("data:").count() == 1, "{text}");
}

async fn dropped_events_are_a_gap(w: &World) {
    let client = match w.place() {
        url if w.schema().is_some() => Client::postgres(&url, dtq::PostgresOptions::default().event_log_size(10)),
        url if url.contains("://") => Client::redis(&url, dtq::RedisOptions::default().event_log_size(10)),
        file => Client::sqlite(file, dtq::SqliteOptions::default().event_log_size(10)),
    };
    let api = Api::of(client.unwrap()).await;
    web_number::enqueue(1).on(&api.client).await.unwrap();
    let (_, last) = page(&mut open(&api, None).await).await;
    for _ in 0..300 {
        web_number::enqueue(1).on(&api.client).await.unwrap();
    }
    let (text, later) = page(&mut open(&api, Some(&last)).await).await;
    assert!(text.contains("event: gap\ndata: {}\n\ndata: "), "{text}");
    assert_eq!(api.get(&format!("/events?after={last}")).await["gap"], true);
    assert_eq!(api.get(&format!("/events?after={later}")).await["gap"], false);
}

async fn a_task_is_followed_with_the_rights_of_get(w: &World) {
    let api = Api::new(w).await;
    let headers = ["role: submit", "Content-Type: application/json"];
    let call = json!({ "task": "x", "payload": { "card": "t0ps3cret" } });
    let id = id_of(&api.send("POST /tasks", &headers, &call.to_string()).await.body);
    let request = format!("GET /tasks/{id}/watch");
    let mut live = http::begin(&api.address, &format!("GET /dtq/api/v1/tasks/{id}/watch"), &["role: submit"], "").await;
    read_until(&mut live, "event: status\ndata: {\"attempt\":1,\"event\":\"status\",\"status\":\"queued\"}").await;
    let attempt = w.claim_one().await;
    w.report_everything(&attempt).await;
    read_until(&mut live, "event: log\nid: 38\ndata: ").await;
    w.succeed(&attempt).await;
    read_until(&mut live, "event: finished").await;

    for (role, sees_data, sees_worker) in [("operate", true, true), ("submit", true, false), ("read", false, true)] {
        let text = api.send(&request, &[&format!("role: {role}")], "").await.text;
        let seen = ["a line", "half", "t0ps3cret", "\"w1", "succeeded"].map(|words| text.contains(words));
        assert_eq!(seen, [sees_data, sees_data, sees_data, sees_worker, true], "{role}: {text}");
    }
    assert_eq!(api.send(&request, &["role: submit as another"], "").await.status, 404);
    let resumed = api.send(&request, &["role: operate", "Last-Event-ID: 38"], "").await.text;
    assert!(!resumed.contains("event: log") && resumed.contains("event: finished"), "{resumed}");
    assert!(resumed.contains("event: finished\nid: end\n"), "{resumed}");
    assert_eq!(api.send(&request, &["role: operate", "Last-Event-ID: end"], "").await.status, 204);
    assert_eq!(api.send(&format!("{request}?after=x"), &["role: operate"], "").await.status, 422);
}

on_all_stores!(
    a_stream_begins_now_and_continues_after_its_last_id,
    dropped_events_are_a_gap,
    a_task_is_followed_with_the_rights_of_get,
);

#[tokio::test]
async fn a_browser_may_reconnect_while_the_store_is_down() {
    let mut server = dtq_tests::RedisServer::start();
    let api = Api::of(Client::connect(&server.url()).unwrap()).await;
    let id = web_number::enqueue(1).on(&api.client).await.unwrap().id().clone();
    server.kill().unwrap();
    let browser = ["role: operate", "Accept: text/event-stream"];
    for path in ["api/v1/events".to_owned(), format!("api/v1/tasks/{id}/watch"), format!("watch?id={id}")] {
        let path = format!("/dtq/{path}");
        let stream = http::get(&api.address, &path, &browser).await;
        assert!(stream.status == 200 && stream.head.contains("content-type: text/event-stream"), "{stream:?}");
        assert!(stream.text.ends_with("retry: 5000\n"), "{stream:?}");
        assert_eq!(http::get(&api.address, &path, &["role: operate"]).await.status, 503, "{path}");
    }
    assert_eq!(api.send("GET /status", &browser, "").await.status, 503);
    assert_eq!(api.send("GET /events", &browser[1..], "").await.status, 401);
}
