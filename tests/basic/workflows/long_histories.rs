//! Histories that a store returns in several pages.

use dtq::store::HistoryCursor;

use super::*;

const TEXT: Signal<String> = Signal::new("text");

/// Together, their results are larger than a page of any store.
const STEPS: usize = 17;
const BYTES: usize = 270_000;

#[dtq::task(inline)]
async fn inline_text(bytes: usize) -> String {
    "x".repeat(bytes)
}

#[dtq::task]
async fn flow_long_history(flow: &Flow) -> Result<(), TaskError> {
    flow.run(step_note::enqueue(flow.signal(TEXT).await)).await?;
    for _ in 0..STEPS {
        flow.run(inline_text::enqueue(BYTES)).await?;
    }
    flow.signal(GO).await;
    flow.continue_as_new(flow_long_history::enqueue()).await
}

async fn only_the_values_that_are_shown_are_kept(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = flow_long_history::enqueue().on(&fixture.client).await.unwrap();
    handle.signal(TEXT, "y".repeat(1000)).await.unwrap();
    let worker = fixture.worker().await;
    let waits_for = async |signal: &str| {
        let waits = async || w.record(handle.id()).await.waits_for.filter(|names| names.contains(signal));
        eventually("the workflow waits", waits).await
    };
    waits_for("go").await;

    let (page, has_more) = w.store().history_page(handle.id(), &HistoryCursor::default()).await.unwrap();
    assert!(has_more && (page.entries.len() as u64) < page.writes + 2);
    let sizes = async |shown: &[usize]| {
        let history = fixture.client.history_showing(handle.id(), &|_| shown.to_vec()).await.unwrap();
        assert_eq!(history.events.len(), STEPS + 3);
        Vec::from_iter(history.events.iter().take(3).map(|event| event.value.as_ref().unwrap().len()))
    };
    // These are a signal, a queued step and an inline one.
    assert!(sizes(&[]).await.iter().all(|&size| size < 20));
    assert_eq!(sizes(&[0, 1, 2]).await, [1002, 1003, BYTES + 2]);

    // A new round counts only its own history towards the size limit for records.
    handle.signal(GO, ()).await.unwrap();
    waits_for("text").await;
    handle.cancel("").await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;
    worker.stop().await;
    assert!(fixture.client.queue("default").prune(0, "").await.unwrap().freed_bytes < 10_000);
}

on_all_stores! {
    only_the_values_that_are_shown_are_kept,
}
