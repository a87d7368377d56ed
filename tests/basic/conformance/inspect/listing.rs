//! Listing tasks in pages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dtq::Client;
use dtq::admin::Tasks;
use dtq::store::{Claim, MAX_SCAN, TaskQuery, Transition};
use dtq::types::{OnDeadLetter, Status, TaskId, TaskSummary};
use dtq_tests::{DEFAULT, World, all_pages, claim_request, failure, on_all_stores, queue, task};

const HOUR: Duration = Duration::from_secs(3600);

fn select(w: &World, name: &str, statuses: &[Status]) -> Tasks {
    statuses.iter().copied().fold(Client::with_store(w.store()).queue(name).tasks(), Tasks::status)
}

async fn list(w: &World, name: &str, statuses: &[Status]) -> Vec<TaskSummary> {
    all_pages(&select(w, name, statuses), 100).await
}

fn ids(tasks: &[TaskSummary]) -> Vec<TaskId> {
    tasks.iter().map(|task| task.id.clone()).collect()
}

/// Lists the same tasks in all ways: forwards and backwards, with several page sizes.
async fn in_all_ways(tasks: Tasks) -> Vec<TaskId> {
    let whole = ids(&all_pages(&tasks, 1000).await);
    for limit in [1, 3, 7] {
        assert_eq!(ids(&all_pages(&tasks, limit).await), whole, "pages of {limit}");
    }
    let mut back = ids(&all_pages(&tasks.newest_first(), 2).await);
    back.reverse();
    assert_eq!(back, whole, "newest first");
    whole
}

/// The summary of a task's record. A record does not say when its task got its status.
async fn of_record(w: &World, id: &TaskId, listed: &TaskSummary) -> TaskSummary {
    assert_eq!(listed.status_since.is_some(), listed.status != Status::Running);
    let mut summary = TaskSummary::from(&w.record(id).await);
    summary.status_since = listed.status_since;
    summary
}

async fn a_summary_matches_the_record(w: &World) {
    for status in Status::ALL {
        let name = format!("of-{status}");
        let id = w.create_as(status, task("brought").queue(&name).priority(7).payload("{\"large\":1}")).await.id;
        let listed = list(w, &name, &[status]).await;
        assert_eq!(listed, [of_record(w, &id, &listed[0]).await], "{status}");
        assert_eq!(listed[0].status, status);
    }
}

async fn what_happened_before_is_reported_too(w: &World) {
    let first = w.running(task("a").max_attempts(3)).await;
    w.fail(&first).await;
    w.requeue(&first.lease.task_id).await;
    let check = async |status: Status| {
        let listed = list(w, DEFAULT, &[status]).await;
        assert_eq!(listed, [of_record(w, &first.lease.task_id, &listed[0]).await], "{status}");
        assert_eq!((listed[0].requeues, listed[0].last_failure.is_some()), (1, true), "{status}");
    };
    check(Status::Queued).await;
    let held = w.claim_one().await;
    w.cancel(&first.lease.task_id).await;
    check(Status::Running).await;
    assert!(list(w, DEFAULT, &[Status::Running]).await[0].cancel_requested);
    w.drop_task(&held).await;
    check(Status::Cancelled).await;
    w.requeue(&first.lease.task_id).await;
    let held = w.claim_one().await;
    assert_eq!(w.record(&first.lease.task_id).await.requeued.expect("lives").times, 2);
    w.retry(&held, HOUR).await;
    let listed = list(w, DEFAULT, &[Status::Retrying]).await;
    assert_eq!(listed, [of_record(w, &first.lease.task_id, &listed[0]).await]);
}

async fn queued_tasks_stand_in_the_order_in_which_they_are_delivered(w: &World) {
    for n in 0..30 {
        w.enqueue(task("a").priority([5, 9, 0, 7, 5][n % 5])).await;
    }
    let listed = in_all_ways(select(w, DEFAULT, &[Status::Queued])).await;
    let claimed = w.claim(10).await;
    let rest = in_all_ways(select(w, DEFAULT, &[Status::Queued])).await;
    assert_eq!(rest, listed[10..]);
    let running = in_all_ways(select(w, DEFAULT, &[Status::Running])).await;
    let running: BTreeSet<_> = running.into_iter().collect();
    assert_eq!(running, claimed.iter().map(|held| held.lease.task_id.clone()).collect());
    let handed: Vec<_> = claimed.into_iter().chain(w.claim(30).await).map(|held| held.lease.task_id).collect();
    assert_eq!(handed, listed);
    assert_eq!(list(w, DEFAULT, &[Status::Queued]).await, []);
}

async fn waiting_tasks_stand_in_the_order_in_which_they_come_due(w: &World) {
    let mut expected = Vec::new();
    for n in [5_u32, 1, 4, 2, 3] {
        expected.push((n, w.enqueue(task("a").delay(HOUR * n)).await));
        let held = w.running(task("b")).await;
        w.retry(&held, HOUR * n).await;
    }
    expected.sort();
    let expected: Vec<_> = expected.into_iter().map(|(_, id)| id).collect();
    assert_eq!(in_all_ways(select(w, DEFAULT, &[Status::Delayed])).await, expected);
    assert_eq!(in_all_ways(select(w, DEFAULT, &[Status::Retrying])).await.len(), 5);
}

async fn tasks_that_come_due_at_once_are_paged_too(w: &World) {
    let at = w.now().plus(HOUR);
    let tasks = (0..300).map(|_| task("a").at(at).build()).collect();
    let mut expected = w.enqueue_new(tasks).await;
    let tasks = select(w, DEFAULT, &[Status::Delayed]);
    let mut after: Option<String> = None;
    let limit = 40;
    let mut seen = Vec::new();
    loop {
        let page = tasks.page(after.as_deref(), limit).await.expect("page");
        seen.extend(ids(&page.tasks));
        let Some(next) = page.next else { break };
        // The task at this position is removed.
        w.cancel(seen.last().expect("a task")).await;
        after = Some(next);
    }
    seen.sort();
    expected.sort();
    assert_eq!(seen, expected);
}

async fn finished_tasks_stand_in_the_order_of_their_end(w: &World) {
    for status in [Status::Succeeded, Status::Failed, Status::Cancelled, Status::DeadLettered] {
        let name = format!("end-{status}");
        let mut expected = Vec::new();
        for _ in 0..9 {
            expected.push(w.create_as(status, task("a").queue(&name)).await.id);
            w.advance(Duration::from_secs(5));
        }
        assert_eq!(in_all_ways(select(w, &name, &[status])).await, expected, "{status}");
        w.advance(40 * 24 * HOUR);
        assert_eq!(list(w, &name, &[status]).await, [], "{status}: forgotten");
    }
    let mut expected = Vec::new();
    for n in 1..6 {
        expected.push(w.enqueue(task("x").ttl(Duration::from_secs(n))).await);
    }
    w.advance(HOUR);
    w.claim(9).await;
    let listed = in_all_ways(select(w, DEFAULT, &[Status::Expired])).await;
    assert_eq!(listed.iter().collect::<BTreeSet<_>>(), expected.iter().collect());
}

async fn discarded_letters_are_left_out(w: &World) {
    let kept = w.create_as(Status::DeadLettered, task("a")).await.id;
    let gone = w.create_as(Status::DeadLettered, task("a")).await.id;
    w.act_on(&gone, dtq::store::TaskAction::Discard).await;
    assert_eq!(ids(&list(w, DEFAULT, &[Status::DeadLettered]).await), vec![kept.clone()]);
    assert_eq!(ids(&list(w, DEFAULT, &[]).await), [kept]);
}

async fn all_statuses_are_listed_one_after_the_other(w: &World) {
    for status in Status::ALL {
        // Other tasks are delivered or promoted on the way, so they are in another queue.
        let id = w.create_as(status, task("a").queue(&format!("q-{status}"))).await.id;
        assert_eq!(ids(&list(w, &format!("q-{status}"), &[]).await), vec![id.clone()], "{status}");
        for limit in [1, 100] {
            let listed = all_pages(&select(w, &format!("q-{status}"), &Status::ALL), limit).await;
            assert_eq!(ids(&listed), vec![id.clone()], "{status}");
        }
        let others: Vec<_> = Status::ALL.into_iter().filter(|&other| other != status).collect();
        assert_eq!(list(w, &format!("q-{status}"), &others).await, [], "{status}");
    }
    for n in 0..6 {
        w.enqueue(task("a").delay(if n % 2 == 0 { HOUR } else { Duration::ZERO })).await;
    }
    w.claim(1).await;
    let order = [Status::Running, Status::Queued, Status::Delayed, Status::Queued];
    for limit in [1, 2, 100] {
        let listed = all_pages(&select(w, DEFAULT, &order), limit).await;
        let statuses: Vec<_> = listed.iter().map(|task| task.status).collect();
        let [running, queued, delayed, _] = order;
        assert_eq!(statuses, [running, queued, queued, delayed, delayed, delayed], "a status is listed once");
    }
    assert_eq!(list(w, "never", &[]).await, []);
}

async fn each_condition_of_a_filter_counts(w: &World) {
    let old = w.create_as(Status::Succeeded, task("a")).await.id;
    w.advance(HOUR / 4);
    let middle = w.now();
    w.advance(Duration::from_secs(1));
    let new = w.create_as(Status::Succeeded, task("b")).await.id;
    let waiting = w.enqueue(task("a")).await;
    let record = w.record(&new).await;
    let accepted = record.enqueued_at;
    let ended = record.finished_at.expect("an end");
    let after = |at: dtq::types::Timestamp| at.plus(Duration::from_millis(1));
    let all = || w.tasks();
    let old = &old;
    let new = &new;
    let waiting = &waiting;
    let cases: [(Tasks, &[&TaskId]); 11] = [
        (all(), &[waiting, old, new]),
        (all().task("a"), &[waiting, old]),
        (all().enqueued_since(middle), &[waiting, new]),
        (all().enqueued_before(middle), &[old]),
        (all().enqueued_since(accepted).enqueued_before(after(accepted)), &[new]),
        (all().finished_since(ended), &[new]),
        (all().finished_since(after(ended)), &[]),
        (all().finished_before(ended), &[old]),
        (all().finished_before(after(ended)), &[old, new]),
        (all().enqueued_before(HOUR / 8), &[old]),
        (all().enqueued_before(Duration::MAX), &[]),
    ];
    for (tasks, expected) in cases {
        let filter = tasks.filter();
        let words = filter.to_string();
        // Further apart than the run time of this test, because the SQLite clock stands still.
        let same = filter.enqueued_since == Some(accepted.into()) && w.record(waiting).await.enqueued_at == accepted;
        let listed = ids(&all_pages(&tasks, 2).await);
        let mut expected: Vec<_> = expected.iter().map(|&id| id.clone()).collect();
        if same {
            expected.insert(0, waiting.clone());
        }
        assert_eq!(listed, expected, "{words}");
    }
}

async fn a_task_whose_status_stays_is_listed_once_while_others_come_and_go(w: &World) {
    let still: Vec<_> = w.enqueue_many(150, || task("still").queue("churn").priority(4)).await;
    let passing = || task("passing").queue("churn").priority(6);
    w.enqueue_many(100, passing).await;
    let mut seen = Vec::new();
    let tasks = select(w, "churn", &[Status::Queued, Status::Running, Status::Delayed]);
    let mut after: Option<String> = None;
    let limit = 9;
    loop {
        let page = tasks.page(after.as_deref(), limit).await.expect("page");
        seen.extend(ids(&page.tasks));
        after = page.next;
        if after.is_none() {
            break;
        }
        w.enqueue_many(2, passing).await;
        let churn = Claim { queue: queue("churn"), ..claim_request(3) };
        for (n, held) in w.claim_with(churn).await.deliveries.into_iter().enumerate() {
            match n {
                0 => w.succeed(&held).await,
                1 => w.snooze(&held, HOUR).await,
                _ => drop(w.renew(&[&held.lease]).await),
            }
        }
    }
    seen.retain(|id| still.contains(id));
    assert_eq!(seen, still);
}

async fn running_tasks_are_listed_once_while_their_leases_are_renewed(w: &World) {
    let mut running = w.enqueue_many(60, || task("a")).await;
    let held = w.claim(60).await;
    let mut seen = Vec::new();
    let tasks = select(w, DEFAULT, &[Status::Running]);
    let mut after: Option<String> = None;
    let limit = 7;
    for _ in 0.. {
        let page = tasks.page(after.as_deref(), limit).await.expect("page");
        seen.extend(ids(&page.tasks));
        after = page.next;
        if after.is_none() {
            break;
        }
        w.advance(Duration::from_secs(1));
        let some: Vec<_> = held.iter().step_by(3).map(|held| &held.lease).collect();
        w.renew(&some).await;
    }
    seen.sort();
    running.sort();
    assert_eq!(seen, running);
}

async fn one_call_looks_at_a_bounded_number(w: &World) {
    w.enqueue_many(MAX_SCAN + 200, || task("a")).await;
    let all = TaskQuery::new(queue(DEFAULT), Status::Queued, usize::MAX);
    let none = TaskQuery { predicate: Arc::new(|_, _| false), limit: 100, ..all.clone() };
    let page = w.store().list(none.clone()).await.expect("list");
    assert!(page.tasks.is_empty() && page.next.is_some());
    let page = w.store().list(TaskQuery { after: page.next, ..none }).await.expect("list");
    assert_eq!((page.tasks, page.next), (vec![], None));

    let page = w.store().list(all.clone()).await.expect("list");
    assert_eq!(page.tasks.len(), MAX_SCAN);
    assert_eq!(w.list(TaskQuery { after: page.next, ..all }).await.len(), 200);
}

async fn an_invalid_page_position_does_not_panic(w: &World) {
    for status in Status::ALL {
        let name = format!("q-{status}");
        w.create_as(status, task("a").queue(&name)).await;
        for text in
            ["", "garbage", " ", "queued", "queued x", "1:1-1", "-1 -1", "5:99999999999999999999-1", "é é", "0 0"]
        {
            for after in [text.to_owned(), format!("{status} {name} {text}")] {
                if let Err(error) = select(w, &name, &[status]).page(Some(&after), 100).await {
                    assert!(matches!(error, dtq::StoreError::InvalidCursor(_)), "after {after:?}: {error:?}");
                }
            }
        }
    }
}

async fn text_is_found_in_the_start_of_the_payload_and_in_the_error(w: &World) {
    let failed = w.running(task("a").payload(&b"\xff\n"[..])).await;
    w.settle(&failed, Transition::Retry { delay: HOUR, failure: failure("no order 17") }).await;
    let large = w.enqueue(task("a").payload(format!("order 17\n{} the end", "é".repeat(1 << 19)))).await;
    w.enqueue(task("a")).await;
    let found = async |text| w.tasks().backlog().search(text).list(9).await.unwrap();
    let orders = found("order 17").await;
    assert!(orders.iter().map(|task| &task.id).eq([&failed.lease.task_id, &large]), "{orders:?}");
    assert_eq!(orders[1].payload_preview, format!("order 17\n{}", "é".repeat(75)));
    assert_eq!(found("the end").await, []);
}

async fn running_tasks_are_listed_without_examining_ready_ones(w: &World) {
    let ids = w.enqueue_many(2 * MAX_SCAN, || task("a")).await;
    w.claim(100).await;
    w.claim(100).await;
    let running = w.tasks().status(Status::Running);
    assert!(running.list(500).await.unwrap().iter().map(|task| &task.id).eq(&ids[..200]));
    let page = running.newest_first().page(None, 1).await.unwrap();
    assert!(page.tasks.iter().map(|task| &task.id).eq([&ids[199]]));
}

async fn a_page_continues_past_queues_and_tasks_that_do_not_match(w: &World) {
    w.enqueue(task("other").queue("a")).await;
    w.enqueue_many(2 * MAX_SCAN, || task("other").queue("b")).await;
    let wanted = [w.enqueue(task("wanted").queue("b")).await, w.enqueue(task("wanted").queue("c").delay(HOUR)).await];
    let page = Client::with_store(w.store()).tasks().task("wanted").page(None, 10).await.unwrap();
    // A very busy machine may reach the time limit of a page.
    assert!(page.incomplete || ids(&page.tasks) == wanted && page.next.is_none(), "{page:?}");
}

async fn a_long_search_says_that_it_is_incomplete(w: &World) {
    w.enqueue_new(vec![task("other").build(); 25 * MAX_SCAN + 1]).await;
    let wanted = w.enqueue(task("other").payload("\"wanted\"")).await;
    let tasks = w.tasks().search("wanted");
    let page = tasks.page(None, 10).await.unwrap();
    assert!(page.tasks.is_empty() && page.incomplete, "{page:?}");
    assert_eq!(ids(&all_pages(&tasks, 10).await), [wanted]);
}

async fn a_rare_name_or_group_is_found_without_examining_other_tasks(w: &World) {
    // JSON escapes some of these characters, and not every encoder the same ones.
    let group = "eu/\"é\"";
    for status in Status::ALL {
        let name = format!("q-{status}");
        let mut wanted = Vec::new();
        for index in 0..5 {
            let is_wanted = index % 2 == 1;
            let new = if is_wanted { task("wanted").group(group) } else { task("other") };
            let id = w.create_as(status, new.queue(&name)).await.id;
            wanted.extend(is_wanted.then_some(id));
        }
        for tasks in [select(w, &name, &[status]).task("wanted"), select(w, &name, &[status]).group(group)] {
            assert_eq!(tasks.count().await.unwrap(), 2, "{status}");
            assert_eq!(tasks.progress().scanned.load(Ordering::Relaxed), 2, "{status}");
            let mut found = in_all_ways(tasks.max_scan(1)).await;
            found.sort();
            assert_eq!(found, wanted, "{status}");
        }
    }
}

async fn delayed_tasks_are_paged_past_the_timers_of_rate_limits(w: &World) {
    let limited = w.running(task("limited")).await;
    w.rate_limit(&limited, HOUR).await;
    w.claim(1).await;
    let delayed = w.enqueue(task("a").delay(2 * HOUR)).await;
    assert_eq!(in_all_ways(select(w, DEFAULT, &[Status::Delayed])).await, [delayed]);
}

async fn a_listing_examines_no_task_with_another_status(w: &World) {
    w.retry(&w.running(task("a")).await, Duration::from_secs(7200)).await;
    w.enqueue_many(20, || task("a").delay(Duration::from_secs(3600))).await;
    w.enqueue_many(21, || task("a").ordered("g", OnDeadLetter::Release)).await;
    for (status, count) in [(Status::Retrying, 1), (Status::Delayed, 20), (Status::Waiting, 20)] {
        let query = TaskQuery { max_scan: count + 1, ..TaskQuery::new(queue(DEFAULT), status, 50) };
        let page = w.store().list(query).await.unwrap();
        assert_eq!((page.tasks.len(), page.next), (count, None), "{status}");
    }
}

on_all_stores! {
    a_summary_matches_the_record,
    what_happened_before_is_reported_too,
    queued_tasks_stand_in_the_order_in_which_they_are_delivered,
    waiting_tasks_stand_in_the_order_in_which_they_come_due,
    tasks_that_come_due_at_once_are_paged_too,
    finished_tasks_stand_in_the_order_of_their_end,
    discarded_letters_are_left_out,
    all_statuses_are_listed_one_after_the_other,
    each_condition_of_a_filter_counts,
    a_task_whose_status_stays_is_listed_once_while_others_come_and_go,
    running_tasks_are_listed_once_while_their_leases_are_renewed,
    one_call_looks_at_a_bounded_number,
    an_invalid_page_position_does_not_panic,
    text_is_found_in_the_start_of_the_payload_and_in_the_error,
    running_tasks_are_listed_without_examining_ready_ones,
    a_page_continues_past_queues_and_tasks_that_do_not_match,
    a_long_search_says_that_it_is_incomplete,
    a_rare_name_or_group_is_found_without_examining_other_tasks,
    delayed_tasks_are_paged_past_the_timers_of_rate_limits,
    a_listing_examines_no_task_with_another_status,
}
