//! Replaces `traces.rs` if the `otel` feature is disabled.

use tracing::Span;

use crate::types::{Delivery, Failure, NewTask};

pub(crate) fn set_traceparent(_: &mut [NewTask]) {}

pub(crate) fn attempt_begins(_: &Span, _: &'static str, _: &Delivery) {}

pub(crate) fn attempt_ended(_: Span, _: Option<&Failure>) {}
