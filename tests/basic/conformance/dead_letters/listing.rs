//! The list of dead letters, by filters and pages.

use std::sync::Arc;
use std::time::Duration;

use dtq::admin::Tasks;
use dtq::store::{MAX_SCAN, Settlement, TaskAction, TaskQuery, Transition};
use dtq::types::{ErrorKind, Failure, Status, TaskId};
use dtq_tests::{DEFAULT, World, failure, on_all_stores, queue, task};

const HOUR: Duration = Duration::from_secs(3600);

async fn dead(w: &World, name: &str, kind: ErrorKind, message: &str) -> TaskId {
    let held = w.running(task(name)).await;
    let transition = Transition::Failed { failure: Failure::new(kind, message) };
    w.settle_to(&held, transition, Status::DeadLettered).await;
    held.lease.task_id
}

async fn many(w: &World, count: usize) -> Vec<TaskId> {
    let ids = w.enqueue_many(count, || task("many")).await;
    for _ in 0..count.div_ceil(dtq::store::BATCH) {
        let fail = |delivery| Settlement { delivery, transition: Transition::Failed { failure: failure("x") } };
        let settlements = w.claim(dtq::store::BATCH).await.into_iter().map(fail).collect();
        w.store().settle(settlements).await.expect("settle");
    }
    ids
}

fn dead_letters(w: &World) -> Tasks {
    w.tasks().status(Status::DeadLettered)
}

async fn each_condition_of_a_filter_counts(w: &World) {
    let old = dead(w, "charge", ErrorKind::Error, "Timed out: 50% \\ \"x\"").await;
    let panic = dead(w, "charge", ErrorKind::Panic, "é\0\u{2028}line\ntwo").await;
    w.advance(2 * HOUR);
    let new = dead(w, "send", ErrorKind::Error, "timed out").await;
    let all = || dead_letters(w);
    let [old, panic, new] = [&old, &panic, &new];
    let cases: [(Tasks, &[&TaskId]); 16] = [
        (all(), &[old, panic, new]),
        (all().task("charge"), &[old, panic]),
        (all().task("char"), &[]),
        (all().task("%"), &[]),
        (all().error_kind(ErrorKind::Panic), &[panic]),
        (all().error_contains("imed out"), &[old, new]),
        (all().error_contains("timed"), &[new]),
        (all().error_contains("%"), &[old]),
        (all().error_contains("\\ \""), &[old]),
        (all().error_contains("line\ntwo"), &[panic]),
        (all().error_contains("\0\u{2028}"), &[panic]),
        (all().error_contains(String::new()), &[old, panic, new]),
        (all().finished_before(HOUR), &[old, panic]),
        (all().finished_since(HOUR), &[new]),
        (all().finished_before(Duration::MAX), &[]),
        (all().task("charge").error_kind(ErrorKind::Error), &[old]),
    ];
    for (tasks, expected) in cases {
        let page = tasks.page(None, 100).await.unwrap();
        assert!(page.tasks.iter().map(|letter| &letter.id).eq(expected.iter().copied()), "{}", tasks.filter());
        assert_eq!(page.next, None, "the list is short");
    }
}

async fn pages_are_whole_while_letters_come_and_go(w: &World) {
    let ids = many(w, 200).await;
    let mut seen = Vec::new();
    let mut after: Option<String> = None;
    for page in 0.. {
        let found = dead_letters(w).page(after.as_deref(), 30).await.unwrap();
        seen.extend(found.tasks.into_iter().map(|letter| letter.id));
        after = found.next;
        if after.is_none() {
            break;
        }
        // The last letter of the page is removed, a new one is added, and one that was not listed yet is removed.
        let last = seen.last().expect("a letter").clone();
        let action = if page % 2 == 0 { TaskAction::Purge } else { TaskAction::Discard };
        w.act_on(&last, action.clone()).await;
        w.act_on(&ids[199 - page], action).await;
        dead(w, "late", ErrorKind::Error, "x").await;
    }
    let mut known = seen.clone();
    known.retain(|id| ids.contains(id));
    let pages = ids.len() - known.len();
    assert!((1..10).contains(&pages), "{pages} went before they were seen");
    assert_eq!(known, ids[..ids.len() - pages], "each is seen once, in order");
}

async fn one_call_looks_at_a_bounded_number(w: &World) {
    let ids = many(w, MAX_SCAN + 200).await;
    let all = TaskQuery::new(queue(DEFAULT), Status::DeadLettered, usize::MAX);
    let none = |after| TaskQuery { predicate: Arc::new(|_, _| false), after, limit: 10, ..all.clone() };
    let page = w.store().list(none(None)).await.expect("list");
    assert_eq!(page.tasks, []);
    let page = w.store().list(none(Some(page.next.expect("there is more")))).await.expect("list");
    assert_eq!((page.tasks, page.next), (vec![], None));

    let page = w.store().list(all.clone()).await.expect("list");
    assert_eq!(page.tasks.len(), MAX_SCAN);
    let rest = w.store().list(TaskQuery { after: page.next, ..all }).await.expect("list");
    assert_eq!((rest.tasks.len(), rest.next), (ids.len() - MAX_SCAN, None));
}

async fn a_filter_fills_its_pages_and_continues_where_it_was(w: &World) {
    let mut wanted = Vec::new();
    for n in 0..40 {
        let id = dead(w, if n % 4 == 0 { "wanted" } else { "other" }, ErrorKind::Error, "x").await;
        if n % 4 == 0 {
            wanted.push(id);
        }
    }
    let mut seen = Vec::new();
    let mut after: Option<String> = None;
    for expected in [4, 4, 2] {
        let page = dead_letters(w).task("wanted").page(after.as_deref(), 4).await.unwrap();
        assert_eq!(page.tasks.len(), expected);
        seen.extend(page.tasks.into_iter().map(|letter| letter.id));
        after = page.next;
    }
    assert_eq!((seen, after), (wanted, None));
}

async fn the_newest_come_first_down_to_the_end_of_the_retention(w: &World) {
    let mut ids = Vec::new();
    for _ in 0..4 {
        ids.push(w.create_as(Status::DeadLettered, task("a")).await.id);
        w.advance(Duration::from_secs(8 * 24 * 3600));
    }
    let newest = dtq::Client::with_store(w.store()).queue(DEFAULT).dead_letters().newest_first();
    let first = newest.page(None, 2).await.unwrap();
    let second = newest.page(first.next.as_deref(), 2).await.unwrap();
    assert!(first.tasks.iter().chain(&second.tasks).map(|letter| &letter.id).eq(ids[1..].iter().rev()));
    assert_eq!(second.next, None);
}

/// Early versions of Redis 6.2 trim too much from a stream whose entries are this far apart.
async fn an_expired_dead_letter_takes_no_newer_one_with_it(w: &World) {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    dead(w, "old", ErrorKind::Error, "failed").await;
    w.advance(DAY * 25);
    dead(w, "newer", ErrorKind::Error, "failed").await;
    w.advance(DAY * 25);
    let newest = dead(w, "newest", ErrorKind::Error, "failed").await;
    w.advance(DAY * 10);
    w.sweep(1).await;
    assert_eq!(w.dead_letters().await.into_iter().map(|letter| letter.id).collect::<Vec<_>>(), [newest]);
}

on_all_stores! {
    each_condition_of_a_filter_counts,
    pages_are_whole_while_letters_come_and_go,
    one_call_looks_at_a_bounded_number,
    a_filter_fills_its_pages_and_continues_where_it_was,
    the_newest_come_first_down_to_the_end_of_the_retention,
    an_expired_dead_letter_takes_no_newer_one_with_it,
}
