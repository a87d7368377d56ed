//! Every action ends in a visible result, and a refused form comes back with its values.

use dtq_tests::{every, on_all_stores, task};

use super::*;

const QUEUE_PAGE: &str = "/queue?name=default";

async fn an_action_without_an_effect_says_so(w: &World) {
    w.enqueue(task("a")).await;
    w.add(every(3600, "default:nightly")).await;
    let schedule = open(w, "/schedules").await.follow("nightly").await;
    for (page, button) in [(open(w, QUEUE_PAGE).await, "Pause default"), (schedule, "Pause")] {
        page.press(button, &[("reason", "first")]).await.shows(" was paused.");
        page.press(button, &[("reason", "second")]).await.shows("Nothing was changed: it was already paused");
    }
    open(w, QUEUE_PAGE).await.press("Change limits", &[]).await.shows("you have edited no limit");
    assert!(!open(w, "/queue?name=default&result=anything").await.html.contains("anything"));
}

async fn a_refused_form_is_open_with_its_values(w: &World) {
    let id = w.enqueue(task("a")).await;
    let forms = [
        (QUEUE_PAGE.to_owned(), "Change limits", "concurrency"),
        (QUEUE_PAGE.to_owned(), "Limit the group", "rate"),
        (format!("/task?id={id}"), "Change", "priority"),
    ];
    for (path, button, field) in forms {
        let typed = [(field, "abc"), ("group", "7"), ("reason", "a long story")];
        let page = open(w, &path).await.press(button, &typed).await;
        let open_forms = Vec::from_iter(between(&page.html, "name=\"ask\" open", "</details>"));
        assert_eq!((page.status, open_forms.len()), (422, 1), "{button}");
        for part in ["Nothing was changed: ", "value=\"abc\"", "value=\"a long story\"", button] {
            assert!(open_forms[0].contains(part), "{part} is not in {}", open_forms[0]);
        }
        assert!(!page.html.contains("invalid digit"), "{button}");
    }
}

async fn the_search_finds_a_group(w: &World) {
    let id = w.enqueue(task("a").group("acme")).await;
    w.enqueue(task("other")).await;
    let page = open(w, "/search?q=acme").await;
    assert!(page.html.contains(&id.to_string()) && !page.html.contains(">other<"), "{}", page.path);
}

async fn activity_has_pages(w: &World) {
    w.enqueue(task("a")).await;
    let queue = client(w).queue("default");
    for round in 0..16 {
        queue.pause(&format!("pause {round};")).await.unwrap();
        w.advance(MINUTE);
        queue.resume("done").await.unwrap();
        w.advance(MINUTE);
    }
    let latest = open(w, "/activity").await;
    assert!(!latest.shows("pause 1;").html.contains("pause 0;"));
    let earlier = latest.follow("Earlier").await;
    assert!(!earlier.shows("pause 0;").html.contains(">Earlier<"));
    earlier.follow("Later").await.shows("pause 15;");
}

async fn a_list_hides_the_key_that_a_batch_request_has_made(w: &World) {
    w.enqueue(task("a").key("http-token:0123456789")).await;
    w.enqueue(task("a").key("order-7")).await;
    assert!(!open(w, "/tasks").await.shows("order-7").html.contains("http-token"));
}

on_all_stores!(
    an_action_without_an_effect_says_so,
    a_refused_form_is_open_with_its_values,
    the_search_finds_a_group,
    activity_has_pages,
    a_list_hides_the_key_that_a_batch_request_has_made,
);

#[tokio::test]
async fn a_form_says_that_the_store_was_away() {
    let w = &World::sqlite().await;
    w.enqueue(task("a")).await;
    let page = open(w, QUEUE_PAGE).await;
    let site = Site::new(Client::connect("redis://127.0.0.1:1").unwrap(), |_| Some(Access::new("ann", Role::Operate)));
    let page = Page { site: site.router(), ..page }.press("Pause default", &[("reason", "a long story")]).await;
    assert!(page.shows("Nothing was changed.").html.contains("value=\"a long story\""));
    assert_eq!(page.status, 503);
}
