//! What all pages have in common, and the lists of tasks.

use std::collections::BTreeSet;

use dtq::types::Status;
use dtq_tests::{LEASE, every, info, on_all_stores, task, with, worker};

use super::*;

const ATTACK: &str = "\"'><injected a=b></textarea></title>";
const KEY: &str = "a/b%2F?c#d e+f";

/// Stores tasks with each status, and hostile text wherever a program can put some.
async fn fill(w: &World) {
    let hostile = || task("shop::a.b-c").payload(serde_json::json!({ "secret": ATTACK }).to_string());
    for status in Status::ALL.into_iter().rev() {
        w.create_as(status, hostile().queue(&format!("at.{status}-1")).unique(ATTACK)).await;
    }
    count_attempts(w, "default", 1, 9).await;
    fail_many(w, 1, || hostile().key(KEY), ATTACK).await;
    w.add(every(60, "default:shop::a.b-c")).await;
    w.heartbeat(with!(info(ATTACK), version = ATTACK.into()), ALIVE).await;
    client(w).acting_as(ATTACK).queue("default").pause(ATTACK).await.unwrap();
}

/// Opens all pages that links lead to, and checks that they exist.
async fn crawl(site: &Router, start: &str) -> Vec<Page> {
    let mut pages = Vec::new();
    let mut seen = BTreeSet::new();
    let mut open = vec![start.to_owned()];
    while let Some(path) = open.pop() {
        let page = get(site, &path).await;
        assert_eq!(page.status, 200, "{path}: {}", text(&page.html));
        open.extend(page.links().filter(|link| seen.insert(link.clone())));
        pages.push(page);
    }
    for name in ["queue?", "task?", "schedule?", "dtq.js", "workers"] {
        assert!(seen.iter().any(|link| link.contains(name)), "no link to {name}");
    }
    pages
}

async fn no_text_injects_html_and_no_site_can_frame_a_page(w: &World) {
    fill(w).await;
    let site = site(w, Role::Operate);
    let mut pages = crawl(&site, "/").await;
    assert!(pages.iter().filter(|page| page.html.contains("&lt;injected")).count() > 10);
    for path in [
        "tasks?filter",
        "tasks?after",
        "task?id",
        "queue?name",
        "search?q",
        "overview?span",
        "overview?x",
        "login?back",
    ] {
        pages.push(get(&site, &format!("/{path}={}", encode(ATTACK))).await);
    }
    for page in pages {
        assert!(page.status < 500 && !page.html.contains("<injected"), "{}: {}", page.path, page.html);
        assert!(page.headers["content-security-policy"].to_str().unwrap().contains("frame-ancestors 'none'"));
        assert!(!page.headers.contains_key("access-control-allow-origin"));
    }
}

async fn readers_see_no_payload_no_address_and_no_button(w: &World) {
    fill(w).await;
    let reader = site(w, Role::Read);
    let id = w.find_by_key(KEY).await.unwrap();
    for page in crawl(&reader, "/").await {
        for hidden in ["secret", "method=\"post\"", w.store().location().address.as_str()] {
            assert!(!page.html.contains(hidden), "{hidden} is on {}", page.path);
        }
    }
    for path in ["/tasks?filter=secret", &format!("/download?id={id}&part=Payload")] {
        assert_eq!(get(&reader, path).await.status, 403, "{path}");
        assert!(open(w, path).await.html.contains("injected"), "{path}");
    }
    assert_eq!(get(&site(w, Role::Submit), "/").await.status, 403);
    assert_eq!(get(&Site::new(client(w), |_| None).router(), "/").await.status, 401);
}

async fn the_search_finds_ids_keys_queues_names_and_text(w: &World) {
    let id = w.enqueue(task("charge").queue("high").key(KEY).payload(r#"{"order":4817}"#)).await;
    w.enqueue(task("refund")).await;
    w.heartbeat(with!(info("w1"), tasks = vec!["charge".into()]), ALIVE).await;
    for (search, path) in [(&*id.to_string(), "/task?"), (KEY, "/task?"), ("charge", "/tasks?"), ("4817", "/tasks?")] {
        let page = open(w, &format!("/search?q={}", encode(search))).await;
        assert!(page.path.starts_with(path) && !page.shows("4817").html.contains("refund"), "{search}: {}", page.path);
    }
    assert_eq!(open(w, "/search?q=high").await.path, "/queue?name=high");
}

async fn the_pages_of_a_list_have_each_task_once(w: &World) {
    let mut ids = fail_many(w, 30, || task("a"), "no").await;
    for queue in ["default", "high"] {
        ids.extend(w.enqueue_many(60, || task("a").queue(queue)).await);
    }
    ids.push(w.enqueue(task("a").delay(HOUR)).await);
    let mut page = open(w, "/tasks").await;
    let mut listed = Vec::<TaskId>::new();
    loop {
        listed.extend(between(&page.html, "name=\"id\" value=\"", "\"").map(|id| id.parse::<TaskId>().unwrap()));
        if !page.html.contains("Next 50") {
            break;
        }
        page = page.follow("Next 50").await;
    }
    ids.sort();
    listed.sort();
    assert_eq!(listed, ids);
}

async fn activity_shows_new_events(w: &World) {
    w.enqueue(task("a")).await;
    let site = site(w, Role::Read);
    get(&site, "/activity").await.shows("No manual actions.");
    let id = w.enqueue(task("a")).await;
    get(&site, "/activity?again").await.shows(&format!("queued{id}"));
}

async fn the_list_shows_the_group_and_the_task_page_counts_crashes(w: &World) {
    let id = w.running(task("a").group("acme")).await.lease.task_id;
    open(w, "/tasks").await.shows("Group").shows("acme");
    let path = format!("/task?id={id}");
    assert!(!open(w, &path).await.html.contains("Crashes"));
    w.advance(LEASE + Duration::from_secs(1));
    w.claim_with(Claim { worker: worker("other"), sweep: true, ..claim_request(1) }).await;
    open(w, &path).await.shows("1 attempt lost with a worker. The limit is 5.");
}

async fn rare_failures_are_not_rounded_to_zero(w: &World) {
    w.enqueue(task("charge")).await;
    count_attempts(w, "default", 1000, 3).await;
    open(w, "/queue?name=default").await.shows("< 1%");
}

async fn a_bulk_action_gives_each_reason_for_skipping_tasks(w: &World) {
    let running = w.running(task("a")).await.lease.task_id.to_string();
    let queued = w.enqueue(task("a")).await.to_string();
    let result = open(w, "/tasks").await.press("Requeue selected", &[("id", &running), ("id", &queued)]).await;
    result.shows("0 requeued.").has("Note", "1 skipped (status is queued). 1 skipped (status is running).");
}

async fn a_task_that_was_cancelled_before_its_start_shows_no_attempt(w: &World) {
    let id = w.enqueue(task("a")).await;
    w.cancel(&id).await;
    let shown = text(&get(&site(w, Role::Operate), &format!("/task?id={id}")).await.html);
    assert!(shown.contains("While waiting") && !shown.contains("Attempt 1"), "{shown}");

    w.running(task("b")).await;
    for (status, has_attempt) in [("running", true), ("cancelled", false)] {
        let list = open(w, &format!("/tasks?filter=status:{status}")).await.html;
        assert_eq!(list.contains(&id.to_string()), !has_attempt, "{list}");
        assert_eq!(list.contains(">1 of "), has_attempt, "{list}");
    }
}

async fn attempts_with_the_same_error_share_a_row(w: &World) {
    let id = w.enqueue(task("a")).await;
    for error in ["refused", "refused", "refused", "timed out", "refused"] {
        let transition = Transition::Retry { delay: MINUTE, failure: failure(error) };
        w.store().settle(vec![Settlement { delivery: w.claim_one().await, transition }]).await.unwrap();
        w.advance(2 * MINUTE);
    }
    let page = open(w, &format!("/task?id={id}")).await;
    assert_eq!(Vec::from_iter(between(&page.html, "<th>Attempt", "<")), ["s 1–3", " 4", " 5", " 6"]);
}

async fn a_task_that_expired_before_its_start_shows_no_attempt(w: &World) {
    let id = w.create_as(Status::Expired, task("a")).await.id;
    assert!(
        !open(w, &format!("/task?id={id}")).await.shows("a expired before it could start.").html.contains("Attempt 1")
    );
}

on_all_stores!(
    attempts_with_the_same_error_share_a_row,
    a_task_that_expired_before_its_start_shows_no_attempt,
    a_task_that_was_cancelled_before_its_start_shows_no_attempt,
    a_bulk_action_gives_each_reason_for_skipping_tasks,
    the_list_shows_the_group_and_the_task_page_counts_crashes,
    rare_failures_are_not_rounded_to_zero,
    no_text_injects_html_and_no_site_can_frame_a_page,
    readers_see_no_payload_no_address_and_no_button,
    the_search_finds_ids_keys_queues_names_and_text,
    the_pages_of_a_list_have_each_task_once,
    activity_shows_new_events,
);

#[tokio::test]
async fn links_work_under_any_prefix() {
    let w = &World::sqlite().await;
    fill(w).await;
    let site = site(w, Role::Operate);
    let app = Router::new().nest_service("/dtq", site.clone()).nest("/a/{b}/dtq", site);
    for start in ["/dtq", "/dtq/", "/a/b/dtq"] {
        crawl(&app, start).await;
    }
    assert_eq!(
        get(&app, "/dtq").await.follow("default").await.press("Resume default", &[]).await.path,
        "/dtq/queue?name=default&result=resume"
    );
}

/// The process of the dashboard has a clock that is behind that of the worker, as after the clock was set back.
#[tokio::test]
async fn no_time_is_negative_when_the_clock_goes_back() {
    let w = &World::sqlite().await;
    w.advance(HOUR);
    fill(w).await;
    for page in crawl(&http::public_router(Client::connect(&format!("sqlite:{}", w.place())).unwrap()), "/").await {
        let is_sound = !page.html.replace(">--", "").contains(">-") && !page.html.contains("NaN");
        assert!(is_sound || page.path.ends_with(".js"), "{}: {}", page.path, page.html);
    }
}
