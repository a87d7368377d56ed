//! Replaces `traces.rs` if the `otel` feature is disabled.

use dtq_core::types::{Delivery, Failure, Metadata};
use tracing::Span;

pub(crate) fn add_current_span(_: &mut Metadata) {}

pub(crate) fn attempt_begins(_: &Span, _: &'static str, _: &Delivery) {}

pub(crate) fn attempt_ended(_: Span, _: Option<&Failure>) {}
