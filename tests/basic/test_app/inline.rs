//! Inline steps in a user's tests.

use dtq::prelude::*;

#[dtq::task(inline, max_attempts = 2, backoff = fixed("1h"))]
async fn last_digits(ctx: &Context, card: Secret<String>) -> Result<String, TaskError> {
    if ctx.attempt() == 1 { Err("busy".into()) } else { Ok(card.expose()[4..].to_owned()) }
}

#[dtq::task]
async fn masks(flow: &Flow, card: Secret<String>) -> Result<String, TaskError> {
    Ok(flow.run(last_digits::enqueue(card)).await?)
}

#[dtq::test]
async fn each_attempt_is_reported(t: &TestApp) {
    masks::enqueue(Secret::new("11112222".into())).await.unwrap();
    t.drain().await.assert_ran::<last_digits>(1);
    t.assert_enqueued::<last_digits>(|call| call.card.expose() == "11112222");
    t.advance("1h").await;
    assert_eq!(t.drain().await.assert_ran::<last_digits>(1).results::<masks>(), ["2222"]);
}

#[dtq::test]
async fn a_mock_replaces_the_function(t: &TestApp) {
    t.mock::<last_digits>(|_| Ok("mocked".into()));
    masks::enqueue(Secret::new(String::new())).await.unwrap();
    assert_eq!(t.drain().await.results::<masks>(), ["mocked"]);
}

#[dtq::task(inline)]
async fn doubles(number: u32) -> u32 {
    2 * number
}

#[dtq::task]
async fn doubles_all(flow: &Flow, count: u32) -> usize {
    flow.run_many(doubles::enqueue_many(0..count)).await.into_iter().flatten().count()
}

#[dtq::test]
async fn steps_with_more_tasks_than_slots_finish(t: &TestApp) {
    doubles_all::enqueue_many([200, 200]).await.unwrap();
    assert_eq!(t.drain().await.results::<doubles_all>(), [200, 200]);
}
