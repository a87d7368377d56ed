//! A value arrives exactly as it was sent, or is refused where it is sent. `DTQ_TEST_SEED` and `DTQ_TEST_CASES` select
//! the random values.

use std::time::Duration;

use dtq::prelude::*;
use dtq::{Client, Handle};
use dtq_tests::{TIMEOUT, WorkerFixture, World, cases, first_seed, on_all_stores};
use futures_util::{StreamExt, stream};

use super::sample::{Recipe, Sample};

const SAMPLE: Signal<Sample> = Signal::new("sample");

/// The `Debug` text of the value that arrived, or an error.
type Arrival = Result<String, String>;

fn shown(sample: &Sample) -> String {
    format!("{sample:?}")
}

#[dtq::task]
async fn shows_argument(sample: Sample) -> String {
    shown(&sample)
}

#[dtq::task]
async fn returns_sample(recipe: Recipe) -> Result<Sample, TaskError> {
    Ok(recipe.sample())
}

#[dtq::task]
async fn shows_step_result(flow: &Flow, recipe: Recipe) -> Result<String, TaskError> {
    Ok(shown(&flow.run(returns_sample::enqueue(recipe)).await?))
}

#[dtq::task]
async fn shows_step_argument(flow: &Flow, recipe: Recipe) -> Result<String, TaskError> {
    Ok(flow.run(shows_argument::enqueue(recipe.sample())).await?)
}

#[dtq::task]
async fn shows_signal(flow: &Flow) -> String {
    shown(&flow.signal(SAMPLE).await)
}

/// The second attempt reads the checkpoint from the store.
#[dtq::task]
async fn shows_checkpoint(ctx: &Context, recipe: Recipe) -> Result<String, TaskError> {
    if let Some(sample) = ctx.last_checkpoint()? {
        return Ok(shown(&sample));
    }
    ctx.checkpoint(&recipe.sample())?;
    Err(TaskError::with_backoff(Duration::ZERO, "once more"))
}

async fn result_of<T: serde::de::DeserializeOwned>(handle: Result<Handle<T>, EnqueueError>) -> Result<T, String> {
    handle.map_err(|error| error.to_string())?.result(TIMEOUT).await.map_err(|error| error.to_string())
}

async fn as_signal(client: &Client, recipe: Recipe) -> Arrival {
    let workflow = shows_signal::enqueue().on(client).await.unwrap();
    workflow.signal(SAMPLE, recipe.sample()).await.map_err(|error| error.to_string())?;
    result_of(Ok(workflow)).await
}

async fn check(client: &Client, recipe: Recipe) {
    let result = result_of(returns_sample::enqueue(recipe).on(client).await).await;
    let arrivals: [(&str, Arrival); 6] = [
        ("an argument", result_of(shows_argument::enqueue(recipe.sample()).on(client).await).await),
        ("a result", result.map(|sample| shown(&sample))),
        ("a step's argument", result_of(shows_step_argument::enqueue(recipe).on(client).await).await),
        ("a step's result", result_of(shows_step_result::enqueue(recipe).on(client).await).await),
        ("a signal", as_signal(client, recipe).await),
        ("a checkpoint", result_of(shows_checkpoint::enqueue(recipe).on(client).await).await),
    ];

    let sent = shown(&recipe.sample());
    for (way, arrival) in arrivals {
        if recipe.must_be_refused() {
            // Only encoders have these words.
            let reasons = ["be represented", "cannot represent", "decoded as `None`", "must be a string", "127 levels"];
            let is_refusal = |error: &String| reasons.iter().any(|reason| error.contains(reason));
            assert!(arrival.as_ref().is_err_and(is_refusal), "{recipe:?} as {way}:\n{sent}\n{arrival:?}");
        } else {
            assert_eq!(arrival, Ok(sent.clone()), "{recipe:?} as {way}");
        }
    }
}

async fn check_all(w: &World, recipes: impl IntoIterator<Item = Recipe>) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    stream::iter(recipes).for_each_concurrent(16, |recipe| Box::pin(check(&fixture.client, recipe))).await;
    worker.stop().await;
}

async fn random_values_arrive_exactly_or_are_refused(w: &World) {
    check_all(w, (first_seed()..first_seed() + cases(32)).map(Recipe::Seed)).await;
}

async fn computed_floats_arrive_exactly(w: &World) {
    check_all(w, [Recipe::Prices]).await;
}

async fn a_value_that_is_too_deep_to_decode_is_refused(w: &World) {
    check_all(w, [127, 128].map(Recipe::Nested)).await;
}

on_all_stores! {
    random_values_arrive_exactly_or_are_refused,
    computed_floats_arrive_exactly,
    a_value_that_is_too_deep_to_decode_is_refused,
}
