//! A program whose tasks pass a secret through every place that can store one.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::TaskId;
use serde::{Deserialize, Serialize};

const TOKEN: Signal<Secret<String>> = Signal::new("token");

#[derive(Debug, Serialize, Deserialize)]
struct Account {
    name: String,
    tokens: Vec<Secret<String>>,
}

#[dtq::task]
async fn echo(token: Secret<String>) -> Secret<String> {
    tracing::info!(?token, "echo runs");
    token
}

#[dtq::task]
async fn log_in(account: Account) -> Option<Secret<String>> {
    tracing::info!(?account, "log_in runs");
    account.tokens.into_iter().next()
}

/// Cannot decode the arguments of `echo`.
#[dtq::task]
async fn check_pin(token: Secret<u32>) {
    tracing::info!(?token, "check_pin runs");
}

/// Stores the token in a checkpoint and as the result of `once`.
#[dtq::task(on_failure = charge_failed)]
async fn charge(ctx: &Context, token: Secret<String>, is_declined: bool) -> Result<Secret<String>, TaskError> {
    let authorize = async || Ok::<_, TaskError>(token.clone());
    let authorization = ctx.once(ctx.task_id().to_string(), Duration::from_secs(3600), authorize).await?;
    ctx.checkpoint(&authorization)?;
    ctx.flush().await?;

    if is_declined {
        return Err(TaskError::permanent(format!("{token:?} was declined")));
    }
    Ok(token)
}

#[dtq::task]
async fn charge_failed(failed: FailedTask<charge>) -> Secret<String> {
    tracing::info!(?failed, "charge_failed runs");
    failed.args.token
}

/// Runs a step and waits for a signal in each round. Returns the token if all of them had the same one.
#[dtq::task]
async fn relay(flow: &Flow, token: Secret<String>, rounds: u32) -> Result<Secret<String>, TaskError> {
    let echoed = flow.run(echo::enqueue(token.clone())).await?;
    let received = flow.signal(TOKEN).await;
    if echoed != token || received != token {
        return Err(TaskError::permanent("the token has changed"));
    }
    if rounds > 1 {
        return flow.continue_as_new(relay::enqueue(received, rounds - 1)).await;
    }
    Ok(received)
}

#[dtq::task]
async fn send_token(workflow: TaskId, token: Secret<String>) -> Result<(), TaskError> {
    Client::current()?.signal(&workflow, TOKEN, token).await?;
    Ok(())
}

#[dtq::main]
async fn main() {}
