//! The futures that a workflow awaits.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use serde::de::DeserializeOwned;

use super::Flow;
use super::replay::Value;
use super::summary::{StepEnd, StepError};
use crate::internal::codec;

/// How a future reads its value. Returns an error if the stored value has another type.
pub(super) type Read<T> = fn(Value) -> Result<T, String>;

/// A future of a [`Flow`]. Dropping it cancels its step.
#[must_use = "a workflow waits only for futures that it awaits"]
pub struct FlowFuture<T> {
    flow: Flow,
    id: usize,
    read: Read<T>,
}

impl<T> FlowFuture<T> {
    pub(super) fn new(flow: Flow, id: usize, read: Read<T>) -> Self {
        Self { flow, id, read }
    }

    /// Names the step. After a change of the program, a call with a name continues the step that was stored under it,
    /// whatever its arguments are. By default, a call continues a step of the same task with equal arguments.
    pub fn named(self, name: impl Into<String>) -> Self {
        self.flow.replay().name(self.id, name.into());
        self
    }
}

impl<T> Future for FlowFuture<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        loop {
            let Some(value) = self.flow.replay().poll(self.id, cx.waker()) else { return Poll::Pending };
            match (self.read)(value) {
                Ok(value) => return Poll::Ready(value),
                Err(error) if self.flow.replay().mistyped(self.id, &error) => {}
                Err(_) => return Poll::Pending,
            }
        }
    }
}

impl<T> Drop for FlowFuture<T> {
    fn drop(&mut self) {
        let waker = self.flow.replay().forget(self.id);
        // After the lock is released, because a waker may own other futures.
        drop(waker);
    }
}

impl<T> fmt::Debug for FlowFuture<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Wait").field(&self.id).finish()
    }
}

fn result<T: DeserializeOwned>(end: StepEnd) -> Result<Result<T, StepError>, String> {
    match end {
        Ok(json) => codec::decode(json.as_bytes()).map(Ok),
        Err(error) => Ok(Err(error)),
    }
}

pub(super) fn step<T: DeserializeOwned>(value: Value) -> Result<Result<T, StepError>, String> {
    steps(value)?.pop().ok_or_else(|| "it has no result".to_owned())
}

pub(super) fn steps<T: DeserializeOwned>(value: Value) -> Result<Vec<Result<T, StepError>>, String> {
    let Value::Steps(ends) = value else { return Err("it is no step".to_owned()) };
    ends.into_iter().map(result).collect()
}

pub(super) fn signal<T: DeserializeOwned>(value: Value) -> Result<T, String> {
    let Value::Signal(json) = value else { return Err("it is no signal".to_owned()) };
    codec::decode(json.as_bytes())
}

pub(super) fn time(_: Value) -> Result<(), String> {
    Ok(())
}
