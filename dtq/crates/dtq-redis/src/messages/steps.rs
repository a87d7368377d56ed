//! The commands that settle a message, in the order that the contract requires.

use std::time::Duration;

use bytes::Bytes;
use dtq_core::internal::failpoint;
use dtq_core::store::messages::AckOutcome;
use dtq_core::store::{Result, StoreError};
use redis::Value;

use super::scripts::SCRIPTS;
use crate::connection::errors::is_out_of_memory;
use crate::connection::server::Connections;

const OPERATION: &str = "settle message";

/// A command. Its first key may be followed by a second key that it writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Step {
    key: String,
    words: Vec<Bytes>,
}

impl Step {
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

    fn command(&self) -> redis::Cmd {
        let mut command = redis::Cmd::new();
        self.words.iter().for_each(|word| {
            command.arg(word.as_ref());
        });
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
/// `taken` is the number of commands that the server has applied before. After an error, it is updated.
pub(super) async fn run(
    connections: &Connections,
    fence: &Fence,
    steps: &[Step],
    taken: &mut usize,
) -> Result<AckOutcome> {
    failpoint::reach("message", "before");
    match (fence, steps) {
        (_, []) => Ok(AckOutcome::Done),
        (Fence::None, steps) => run_in_order(connections, steps, taken).await,
        // A script cannot run these commands, so the fence is checked first. If another consumer claims the message in
        // between, it is processed twice.
        (fence, steps) if steps.iter().any(Step::is_too_long) => match fenced(connections, fence, &[]).await? {
            AckOutcome::Lost => Ok(AckOutcome::Lost),
            AckOutcome::Done => run_in_order(connections, steps, taken).await,
        },
        (fence, steps) => fenced(connections, fence, steps).await,
    }
}

async fn run_in_order(connections: &Connections, steps: &[Step], taken: &mut usize) -> Result<AckOutcome> {
    for (n, step) in steps.iter().enumerate().skip(*taken) {
        if n > 0 {
            failpoint::reach("message", "between");
        }
        run_one(connections, step).await?;
        *taken = n + 1;
    }
    Ok(AckOutcome::Done)
}

async fn run_one(connections: &Connections, step: &Step) -> Result<()> {
    let steps = std::slice::from_ref(step);
    if step.needs_script() {
        return fenced(connections, &Fence::None, steps).await.map(drop);
    }
    match connections.run(OPERATION, &step.command()).await {
        Ok(_) => Ok(()),
        Err(error) => retry_if_full(connections, &Fence::None, steps, error).await.map(drop),
    }
}

async fn fenced(connections: &Connections, fence: &Fence, steps: &[Step]) -> Result<AckOutcome> {
    match as_script(connections, fence, steps).await {
        Ok(settling) => Ok(settling),
        Err(error) => retry_if_full(connections, fence, steps, error).await,
    }
}

/// Runs commands again that a server without free memory has rejected. A message that cannot be settled keeps its slot,
/// so the subscriber would never drain that server.
async fn retry_if_full(
    connections: &Connections,
    fence: &Fence,
    steps: &[Step],
    error: StoreError,
) -> Result<AckOutcome> {
    let can_retry = is_out_of_memory(&error) && !steps.iter().any(Step::is_too_long);
    match steps.first().and_then(Step::empty_write) {
        // The server checks a script only at its first write.
        Some(first) if can_retry => as_script(connections, fence, &[&[first], steps].concat()).await,
        _ => Err(error),
    }
}

async fn as_script(connections: &Connections, fence: &Fence, steps: &[Step]) -> Result<AckOutcome> {
    let keys: Vec<&str> = fence.keys().into_iter().chain(steps.iter().map(|step| step.key.as_str())).collect();
    let script = &SCRIPTS.steps;
    let mut call = script.call_on(&keys);
    fence.words().iter().for_each(|word| {
        call.arg(word.as_ref());
    });
    for step in steps {
        call.arg(step.words.len());
        step.words.iter().for_each(|word| {
            call.arg(word.as_ref());
        });
    }
    match connections.eval(OPERATION, script, &call).await? {
        Value::Int(0) => Ok(AckOutcome::Lost),
        _ => Ok(AckOutcome::Done),
    }
}
