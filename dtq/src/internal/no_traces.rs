//! Replaces `traces.rs` if the `otel` feature is disabled.

use tracing::Span;

use crate::types::{Delivery, Failure, Metadata};

pub(crate) fn add_current_span(_: &mut Metadata) {}

pub(crate) fn attempt_begins(_: &Span, _: &'static str, _: &Delivery) {}

pub(crate) fn attempt_ended(_: Span, _: Option<&Failure>) {}
