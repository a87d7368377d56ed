//! The connection between this program and the process of a contender.
//!
//! The process prints one message in each line, as JSON. An empty line is a *checkpoint*: the process waits there until
//! its parent has read the server's usage.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Runs a process, and returns its messages. `checkpoint` gets the messages so far.
pub(crate) fn run<M: DeserializeOwned>(
    command: &mut Command,
    mut checkpoint: impl FnMut(&mut Vec<M>) -> Result<()>,
) -> Result<Vec<M>> {
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut input = process.stdin.take().context("the process has no input")?;
    let output = process.stdout.take().context("the process has no output")?;
    let mut messages = Vec::new();
    let read = BufReader::new(output).lines().try_for_each(|line| {
        match line?.as_str() {
            "" => checkpoint(&mut messages).and_then(|()| Ok(writeln!(input)?))?,
            message => messages.push(serde_json::from_str(message)?),
        }
        anyhow::Ok(())
    });
    if read.is_err() {
        process.kill()?;
    }
    let status = process.wait()?;
    read?;
    ensure!(status.success(), "its process ended with {status}");
    Ok(messages)
}

/// Waits until the parent process has read the server's usage.
pub(crate) async fn checkpoint() -> Result<()> {
    println!();
    tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;
    Ok(())
}

/// Sends a message to the parent process.
pub(crate) fn send(message: impl Serialize) {
    println!("{}", serde_json::json!(message));
}
