//! A bulk action names its filter, and counts its tasks before it is confirmed.

use dtq_tests::{on_all_stores, task};

use super::*;

async fn fill(w: &World) {
    w.enqueue_many(7, || task("a").group("target")).await;
    w.enqueue_many(154, || task("a").group("other")).await;
}

async fn the_preview_counts_the_visible_filter(w: &World) {
    fill(w).await;
    let preview = open(w, "/tasks").await.preview("Cancel all", &[("q", "group:target")]).await.unwrap();
    assert_eq!(preview.has("Tasks", "7 in default").shows("group:target").headline(), "Cancel 7 tasks?");
    assert!(preview.follow("Back").await.html.contains("value=\"group:target\""));
    let by_name = open(w, "/tasks").await.preview("Cancel all", &[("q", "target")]).await.unwrap();
    assert_eq!((by_name.headline(), w.stats().await.queued), (preview.headline(), 161));

    w.advance(MINUTE);
    w.enqueue(task("a").group("target")).await;
    assert_eq!(preview.press("Cancel 7 tasks", &[]).await.headline(), "7 cancelled.");
    assert_eq!(w.stats().await.queued, 155);
}

async fn nothing_is_offered_for_no_tasks(w: &World) {
    fill(w).await;
    assert!(!open(w, "/tasks?filter=group:unknown").await.html.contains("Cancel all"));
    for filter in ["group:unknown", "status:succeeded"] {
        let page = open(w, "/tasks").await.press("Cancel all", &[("q", filter)]).await;
        assert_eq!(page.headline(), "No task would be cancelled.");
    }
    assert_eq!(open(w, "/tasks").await.press("Cancel all", &[("q", "status:done")]).await.status, 422);
    assert_eq!(w.stats().await.queued, 161);
}

async fn a_change_counts_only_the_tasks_that_accept_it(w: &World) {
    w.enqueue_many(2, || task("a")).await;
    w.enqueue(task("a").ttl(MINUTE)).await;
    let page = open(w, "/tasks").await;
    let preview = page.preview("Change all", &[("delay", "1h")]).await.unwrap();
    assert_eq!(preview.has("delay", "1h").has("Left out", "1 ").headline(), "Change 2 tasks?");
    let refused = page.preview("Change all", &[("priority", "high")]).await.unwrap();
    assert!(refused.status == 422 && refused.html.contains("value=\"high\""), "{}", refused.html);
}

on_all_stores!(
    the_preview_counts_the_visible_filter,
    nothing_is_offered_for_no_tasks,
    a_change_counts_only_the_tasks_that_accept_it,
);

#[tokio::test]
async fn the_count_stops_at_its_limit() {
    let w = &World::sqlite().await;
    w.enqueue_new(vec![task("a").build(); 10_500]).await;
    let preview = open(w, "/tasks").await.preview("Cancel all", &[]).await.unwrap();
    assert!(["more than 10,000 tasks", "at least"].iter().any(|words| preview.headline().contains(words)));
    preview.shows("Type “all queues” to confirm");
}
