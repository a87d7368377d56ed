//! A support agent: a loop of calls to a language model and to its tools.

use std::time::Duration;

use dtq::prelude::*;
use serde::{Deserialize, Serialize};

/// Whether a person allows the refund.
pub(crate) const APPROVAL: Signal<bool> = Signal::new("approval");

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Tool {
    FindOrder,
    Refund,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Reply {
    text: String,
    tool: Option<Tool>,
}

#[dtq::task(timeout = "1d")]
pub(crate) async fn agent(flow: &Flow, question: String) -> Result<String, TaskError> {
    let mut conversation = vec![question];
    loop {
        let Reply { text, tool } = flow.run(ask_model::enqueue(conversation.clone())).await?;
        let output = match tool {
            None => return Ok(text),
            Some(Tool::Refund) if !is_approved(flow).await => "denied".to_owned(),
            Some(tool) => flow.run(call_tool::enqueue(tool)).await?,
        };
        conversation.extend([text, output]);
    }
}

/// Waits for a person. The workflow uses no worker meanwhile.
async fn is_approved(flow: &Flow) -> bool {
    flow.progress(0.5, "Allow the refund?");
    let is_approved = flow.signal(APPROVAL).await;
    flow.progress(0.5, "");
    is_approved
}

/// Stands in for a language model. It is inline, so the history keeps each reply, but not the whole conversation again.
#[dtq::task(inline, timeout = "2m")]
async fn ask_model(ctx: &Context, conversation: Vec<String>) -> Result<Reply, TaskError> {
    let (text, tool) = match conversation.last().map(String::as_str) {
        Some("found") => ("Your parcel was lost on its way, so I would like to refund it.", Some(Tool::Refund)),
        Some("refunded") => ("The money is on its way back to you.", None),
        Some("denied") => ("I cannot refund it, but a colleague will write to you today.", None),
        _ => ("I am sorry to hear that. Let me look up your order, which takes a moment.", Some(Tool::FindOrder)),
    };
    for word in text.split_inclusive(' ') {
        pause(ctx, Duration::from_millis(150)).await?;
        ctx.log(word);
    }
    tracing::info!(text, "the model has replied");
    Ok(Reply { text: text.to_owned(), tool })
}

/// A step can run again after a crash, so a real refund would pass `ctx.task_id()` as its idempotency key.
#[dtq::task(inline, timeout = "30s")]
async fn call_tool(ctx: &Context, tool: Tool) -> Result<String, TaskError> {
    let (activity, output) = match tool {
        Tool::FindOrder => ("Searching the orders", "found"),
        Tool::Refund => ("Refunding", "refunded"),
    };
    ctx.log(activity);
    pause(ctx, Duration::from_secs(2)).await?;
    ctx.log(format!(": {output}"));
    tracing::info!(output, "the tool has returned");
    Ok(output.to_owned())
}

/// Stands in for a request, which a cancellation ends.
async fn pause(ctx: &Context, duration: Duration) -> Result<(), TaskError> {
    tokio::select! {
        () = tokio::time::sleep(duration) => Ok(()),
        () = ctx.cancelled() => Err("interrupted".into()),
    }
}
