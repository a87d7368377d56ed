//! The buttons and the problems of paused and limited groups.

use dtq::store::sampling::sample_queues;
use dtq::types::limits::LimitChanges;
use dtq_tests::{info, on_all_stores, task};

use super::problems::{findings, next_minute, problems};
use super::*;

const QUEUE_PAGE: &str = "/queue?name=default";

async fn a_busy_group_is_paused_and_resumed(w: &World) {
    w.enqueue(task("a").group(" <b>\"x\"\n")).await;
    let page = open(w, QUEUE_PAGE).await.press("Pause group", &[("reason", "down")]).await;
    page.shows("by ann: “down”").has("Queued", "1").shows("paused group  <b>\"x\"\n of default");
    assert!(w.claim(9).await.is_empty());
    let as_reader = get(&site(w, Role::Read), QUEUE_PAGE).await;
    assert!(!as_reader.shows("1 overridden group").html.contains("resume-group"));

    open(w, "/overview").await.press("Resume group", &[]).await;
    assert_eq!(w.claim(9).await.len(), 1);
}

async fn any_group_is_limited_and_reset(w: &World) {
    w.enqueue(task("a").group("7")).await;
    let page = open(w, QUEUE_PAGE).await;
    assert_eq!(page.press("Limit the group", &[("group", "7")]).await.status, 422);
    assert_eq!(page.press("Pause the group", &[]).await.status, 422);
    let page = page.press("Limit the group", &[("group", "7"), ("concurrency", "0"), ("rate", "5/s")]).await;
    assert_eq!(findings(w).await, [("note", "The group \"7\" has a concurrency limit of 0 in default.".to_owned())]);

    page.shows("concurrency 0, rate 5/s").press("Remove limits", &[]).await;
    assert_eq!(w.limits().await.overridden_group_count, 0);
}

async fn the_last_of_many_paused_groups_is_listed_and_reported(w: &World) {
    for n in 0..=20 {
        client(w).queue("default").group(format!("g{n:02}")).pause("").await.unwrap();
    }
    w.enqueue(task("a").group("g20")).await;
    assert_eq!(findings(w).await, [("note", "The group \"g20\" is paused in default.".to_owned())]);

    let first = open(w, QUEUE_PAGE).await;
    let second = first.follow("Next groups").await;
    assert_eq!([first, second].map(|page| page.html.matches("<div>paused since").count()), [20, 1]);
}

async fn workers_are_not_blamed_for_the_backlog_of_a_slowed_group(w: &World) {
    w.heartbeat(with!(info("w1"), running = 1), ALIVE).await;
    client(w).queue("default").group("7").set_limits(LimitChanges::new().concurrency(1), "").await.unwrap();
    for (group, expected) in [("7", &[][..]), ("8", &["default is falling behind."][..])] {
        for _ in 0..7 {
            next_minute(w);
            w.enqueue_many(10, || task("charge").group(group)).await;
            sample_queues(&*w.store()).await.unwrap();
        }
        assert_eq!(problems(w).await, expected);
    }
}

async fn a_mistyped_group_and_the_effects_of_a_pause_are_shown(w: &World) {
    let id = w.enqueue(task("a").group("ctl")).await;
    let page = open(w, QUEUE_PAGE).await.press("Pause the group", &[("group", "ctl ")]).await;
    page.shows("\"ctl \"").shows("no queued tasks; check its name");
    let task_page = format!("/task?id={id}");
    assert!(!open(w, &task_page).await.html.contains("Waits because"));

    page.press("Pause the group", &[("group", "ctl")]).await;
    open(w, &task_page).await.has("Waits because", "its group is paused");
    w.set_limits(LimitChanges::new().depth(1)).await;
    open(w, "/overview").await.shows("default is full and rejects new tasks.");
}

async fn one_task_of_a_group_is_limited(w: &World) {
    w.enqueue(task("a").group("7")).await;
    let typed = [("group", "7"), ("task", "a"), ("concurrency", "2"), ("rate", "5/s")];
    open(w, QUEUE_PAGE).await.press("Limit the group", &typed).await.shows("concurrency 2 for a, rate 5/s for a");
}

on_all_stores! {
    a_busy_group_is_paused_and_resumed,
    any_group_is_limited_and_reset,
    the_last_of_many_paused_groups_is_listed_and_reported,
    workers_are_not_blamed_for_the_backlog_of_a_slowed_group,
    a_mistyped_group_and_the_effects_of_a_pause_are_shown,
    one_task_of_a_group_is_limited,
}
