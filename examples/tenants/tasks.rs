//! Two kinds of task that call a language model. Their limits are in dtq.toml.

use std::time::Duration;

use dtq::QueueDef;
use dtq::prelude::*;

pub(crate) const FREE: QueueDef = dtq::queue!(name = "free");
#[allow(dead_code, reason = "only the web server chooses a plan")]
pub(crate) const PAID: QueueDef = dtq::queue!(name = "paid");

#[dtq::task(queue = FREE, group = "{tenant}")]
pub(crate) async fn summarize(ctx: &Context, tenant: String, text: String) -> Result<usize, TaskError> {
    complete(ctx, &tenant, text.split_whitespace().step_by(2).map(str::to_owned).collect()).await
}

#[dtq::task(queue = FREE, group = "{tenant}")]
pub(crate) async fn translate(ctx: &Context, tenant: String, text: String) -> Result<usize, TaskError> {
    complete(ctx, &tenant, text.split_whitespace().map(str::to_uppercase).collect()).await
}

/// Stands in for the provider, which streams its answer word by word. Returns the number of words.
async fn complete(ctx: &Context, tenant: &str, words: Vec<String>) -> Result<usize, TaskError> {
    if fastrand::u8(..20) == 0 {
        // Stops both kinds of task, but only for this tenant.
        return Err(TaskError::rate_limited(Duration::from_secs(2), format!("429 for {tenant}")));
    }
    for (done, word) in (1..).zip(&words) {
        tokio::time::sleep(Duration::from_millis(200)).await;
        ctx.log(word);
        ctx.progress(f64::from(done) / f64::from(u32::try_from(words.len())?), "writing");
    }
    Ok(words.len())
}
