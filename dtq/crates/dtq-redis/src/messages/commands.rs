//! The commands that settle a message, in the order that the contract requires.
//!
//! A retry or a dead letter is written before the original is removed, so that a failure in between loses no message. A
//! [`Fence`] keeps a consumer from settling a message that another one has claimed in the meantime.

use std::time::Duration;

use bytes::Bytes;
use dtq_core::internal::failpoint;
use dtq_core::store::messages::AckOutcome;
use dtq_core::store::{Result, StoreError};
use redis::Value;

use super::scripts;
use crate::connection::errors::is_out_of_memory;
use crate::connection::server::Connections;

const OPERATION: &str = "settle message";

/// A command on one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Command {
    key: String,
    /// The command's name, its key and its other arguments.
    words: Vec<Bytes>,
}

impl Command {
    /// Creates a command whose first argument is its key.
    pub(super) fn new(command: &'static str, key: &str, arguments: impl IntoIterator<Item = Bytes>) -> Self {
        let head = [Bytes::from_static(command.as_bytes()), Bytes::from(key.to_owned())];
        Self { key: key.to_owned(), words: head.into_iter().chain(arguments).collect() }
    }

    /// Creates an `XADD` command with these fields.
    pub(super) fn append(stream: &str, entry: Vec<Bytes>) -> Self {
        Self::new("XADD", stream, std::iter::once(Bytes::from_static(b"*")).chain(entry))
    }

    /// Creates an `LPUSH` command with one value.
    pub(super) fn push(list: &str, value: Bytes) -> Self {
        Self::new("LPUSH", list, [value])
    }

    /// Adds a copy to the sorted set of delayed copies, due after `delay` by the server's clock.
    pub(super) fn delay(set: &str, member: Bytes, delay: Duration) -> Self {
        Self::new("DELAY", set, [member, delay.as_millis().to_string().into()])
    }

    /// Returns a write to the same key that changes nothing, and that a server without free memory accepts.
    fn empty_write(&self) -> Option<Self> {
        match self.words[0].as_ref() {
            b"XADD" => Some(Self::new("XDEL", &self.key, ["0-0".into()])),
            b"LPUSH" => Some(Self::new("LTRIM", &self.key, ["0".into(), "-1".into()])),
            b"DELAY" => Some(Self::new("PERSIST", &self.key, [])),
            _ => None,
        }
    }

    /// Returns true if the command only exists as a script.
    fn needs_script(&self) -> bool {
        self.words[0] == b"DELAY"[..]
    }

    /// Returns true if the command has too many arguments for a script. Lua on the server accepts fewer than 8,000 in
    /// one call.
    fn is_too_long(&self) -> bool {
        const MAX_ARGUMENTS: usize = 7000;
        self.words.len() > MAX_ARGUMENTS
    }

    fn to_cmd(&self) -> redis::Cmd {
        let mut command = redis::Cmd::new();
        for word in &self.words {
            command.arg(word.as_ref());
        }
        command
    }
}

/// The condition under which the caller still owns a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fence {
    /// No other consumer can claim the message.
    None,
    /// The entry is pending for this consumer.
    Pending { stream: String, group: String, id: String, consumer: String },
    /// The delivery of a reliable list is unsettled, and its value is on the processing list.
    Delivered { deliveries: String, processing: String, id: u64, value: Bytes },
}

impl Fence {
    fn keys(&self) -> Vec<&str> {
        match self {
            Self::None => Vec::new(),
            Self::Pending { stream, .. } => vec![stream],
            Self::Delivered { deliveries, processing, .. } => vec![deliveries, processing],
        }
    }

    fn words(&self) -> Vec<Bytes> {
        let word = |text: &str| Bytes::from(text.to_owned());
        match self {
            Self::None => vec![Bytes::new()],
            Self::Pending { group, id, consumer, .. } => vec![word("pending"), word(group), word(id), word(consumer)],
            Self::Delivered { id, value, .. } => vec![word("delivered"), word(&id.to_string()), value.clone()],
        }
    }
}

/// Runs the commands. With a fence they run as one atomic script. Without a fence they are separate commands, and each
/// waits for the reply to the previous one.
///
/// `applied` is the number of commands that the server has already applied. Separate commands advance it, so that a
/// call after an error can continue there.
pub(super) async fn run(
    connections: &Connections,
    fence: &Fence,
    commands: &[Command],
    applied: &mut usize,
) -> Result<AckOutcome> {
    failpoint::reach("message", "before");
    if commands.is_empty() {
        return Ok(AckOutcome::Done);
    }
    if *fence == Fence::None {
        return run_in_order(connections, commands, applied).await;
    }
    if !commands.iter().any(Command::is_too_long) {
        return fenced(connections, fence, commands).await;
    }
    // A script cannot run these commands, so the fence is checked first. If another consumer claims the message in
    // between, it is processed twice.
    let no_commands = &[];
    match fenced(connections, fence, no_commands).await? {
        AckOutcome::Done => run_in_order(connections, commands, applied).await,
        other => Ok(other),
    }
}

async fn run_in_order(connections: &Connections, commands: &[Command], applied: &mut usize) -> Result<AckOutcome> {
    for (n, command) in commands.iter().enumerate().skip(*applied) {
        if n > 0 {
            failpoint::reach("message", "between");
        }
        run_one(connections, command).await?;
        *applied = n + 1;
    }
    Ok(AckOutcome::Done)
}

async fn run_one(connections: &Connections, command: &Command) -> Result<()> {
    let commands = std::slice::from_ref(command);
    if command.needs_script() {
        return fenced(connections, &Fence::None, commands).await.map(drop);
    }
    match connections.run(OPERATION, &command.to_cmd()).await {
        Ok(_) => Ok(()),
        Err(error) => retry_if_full(connections, &Fence::None, commands, error).await.map(drop),
    }
}

async fn fenced(connections: &Connections, fence: &Fence, commands: &[Command]) -> Result<AckOutcome> {
    match as_script(connections, fence, commands).await {
        Ok(outcome) => Ok(outcome),
        Err(error) => retry_if_full(connections, fence, commands, error).await,
    }
}

/// Runs commands again that a server without free memory has rejected. A message that cannot be settled keeps its slot,
/// so the subscriber would never drain that server.
async fn retry_if_full(
    connections: &Connections,
    fence: &Fence,
    commands: &[Command],
    error: StoreError,
) -> Result<AckOutcome> {
    if !is_out_of_memory(&error) || commands.iter().any(Command::is_too_long) {
        return Err(error);
    }
    // The server checks its memory only at a script's first write. After one that it accepts, the others succeed, too.
    let Some(empty_write) = commands.first().and_then(Command::empty_write) else { return Err(error) };
    as_script(connections, fence, &[&[empty_write], commands].concat()).await
}

async fn as_script(connections: &Connections, fence: &Fence, commands: &[Command]) -> Result<AckOutcome> {
    let keys: Vec<&str> = fence.keys().into_iter().chain(commands.iter().map(|command| command.key.as_str())).collect();
    let script = &scripts::COMMANDS;
    let mut call = script.call_on(&keys);
    for word in fence.words() {
        call.arg(word.as_ref());
    }
    for command in commands {
        call.arg(command.words.len());
        for word in &command.words {
            call.arg(word.as_ref());
        }
    }
    match connections.eval(OPERATION, script, &call).await? {
        Value::Int(0) => Ok(AckOutcome::Lost),
        _ => Ok(AckOutcome::Done),
    }
}
