//! The values of the options that set a field of `TaskDef` or `SubscriberDef`. The field has the name of the option.
//!
//! Generated code builds the definition in a local variable, `def`: `priority = 9` becomes `def.priority = 9;`.

use dtq_syntax::cron::Cron;
use dtq_syntax::duration::parse_rate;
use proc_macro2::{Ident, Span, TokenStream};
use quote::{ToTokens, quote};
use syn::{Expr, Path};

use crate::backoff::{SUBSCRIBER_CAP, backoff};
use crate::entries::Entry;
use crate::errors::Errors;
use crate::{function, values};

/// Returns the statement that sets the option's field of `def`.
pub(crate) fn assign(entry: &Entry, private: &TokenStream, errors: &mut Errors) -> Option<TokenStream> {
    let value = value(&entry.name(), entry.require_value(errors)?, private, errors)?;
    Some(set(&entry.key, &value))
}

/// Sets a field of `def`.
pub(crate) fn set(field: &Ident, value: &TokenStream) -> TokenStream {
    let field = function::without_lints(field);
    quote!(def.#field = #value;)
}

/// Wraps a value in `Some`.
pub(crate) fn some(value: impl ToTokens) -> TokenStream {
    quote!(::core::option::Option::Some(#value))
}

/// The rule that says which errors are not retried.
pub(crate) fn permanent_if(value: &Expr, errors: &mut Errors) -> Option<Path> {
    values::path(value, "the path of a function that takes a reference to the error and returns `bool`", errors)
}

/// Parses the value of an option.
pub(crate) fn value(name: &str, value: &Expr, private: &TokenStream, errors: &mut Errors) -> Option<TokenStream> {
    let text = |wanted: &str, errors: &mut Errors| values::text(value, wanted, errors);
    let time = |min_millis, errors: &mut Errors| values::duration(value, min_millis, private, errors);
    let word = |ty: &str, words: &[&str], errors: &mut Errors| {
        let ty = Ident::new(ty, Span::call_site());
        let word = values::one_of(value, words, errors)?;
        Some(quote!(#private::#ty::#word))
    };
    match name {
        // A macro cannot read a constant, so the worker checks such a name or cron expression when it starts.
        "queue" if values::is_constant(value) => Some(value.to_token_stream()),
        "cron" | "rate" | "group_rate" if values::is_constant(value) => Some(some(value)),
        "queue" => values::name(value, "queue", errors).map(ToTokens::to_token_stream),
        "priority" => values::integer(value, 0..=9_u8, "a priority from 0 (lowest) to 9 (highest)", errors),
        "max_depth" => {
            values::integer(value, 1..=u32::MAX, "the number of tasks that may wait, 1 or more", errors).map(some)
        }
        "max_crashes" => values::integer(value, 1..=u32::MAX, "the number of crashes, 1 or more", errors),
        // `u32::MAX` is the library's `UNLIMITED_ATTEMPTS`.
        "max_attempts" if values::is_word(value, "unlimited") => Some(u32::MAX.to_token_stream()),
        "max_attempts" => values::integer(
            value,
            1..=u32::MAX,
            "the number of attempts, 1 or more (1 means no retry), or \"unlimited\"",
            errors,
        ),
        "timeout" => time(1, errors).map(some),
        "every" => time(1000, errors).map(some),
        "concurrency" | "group_concurrency" => {
            values::integer(value, 1..=u32::MAX, "the number of tasks that may run at once, 1 or more", errors)
                .map(some)
        }
        "burst" => values::integer(value, 1..=u32::MAX, "the burst size, 1 or more", errors).map(some),
        "rate" | "group_rate" => rate(value, private, errors).map(some),
        "cron" => schedule(value, errors).map(some),
        // The worker checks the name when it starts, because only the library has the database of time zones.
        "tz" => text("the name of a time zone such as \"Europe/Berlin\"", errors),
        "missed" => word("MissedRunPolicy", &["skip", "once", "all"], errors),
        "overlap" => word("OverlapPolicy", &["allow", "skip"], errors),
        // The following options are those of subscribers. `task.rs` and `shared.rs` handle a task's options with these
        // names.
        "backoff" => backoff(value, SUBSCRIBER_CAP, private, errors),
        "min_idle" => time(100, errors).map(some),
        "delayed_retry" => word("DelayedRetry", &["durable_zset", "in_process"], errors).map(some),
        "start" => start(value, private, errors),
        "name" => text("a name such as \"orders\"", errors),
        "dead_letter" => {
            text("the stream, list or channel for dead letters, such as \"orders.dead\"", errors).map(some)
        }
        "group" => text("a consumer group such as \"billing\"", errors),
        "payload" => text("the field that holds the payload, such as \"data\"", errors),
        "headers" => text("the prefix of header fields, such as \"h:\"", errors),
        "trim" => values::boolean(value, errors),
        "retry_to" => text("the channel to publish retries to, such as \"news.again\"", errors).map(some),
        "ordered_by" => values::template(value, errors).map(|(template, _)| some(template)),
        other => {
            errors.at(value, format!("`{other}` is not supported here"));
            None
        }
    }
}

/// A number of starts in a period.
fn rate(value: &Expr, private: &TokenStream, errors: &mut Errors) -> Option<TokenStream> {
    const WANTED: &str = "a rate such as \"100/m\", \"100/15min\" or \"5/s, burst 10\"";
    let text = values::string(value, WANTED, errors)?;
    let Some((starts, seconds, burst)) = parse_rate(&text.value()) else {
        errors.at(text, format!("write {WANTED}"));
        return None;
    };
    let burst = burst.map(|burst| quote!(.burst(#burst)));
    Some(quote!(#private::Rate::new(#starts, #seconds) #burst))
}

/// A cron expression.
fn schedule(value: &Expr, errors: &mut Errors) -> Option<TokenStream> {
    let text = values::string(value, "a cron expression such as \"*/5 * * * *\"", errors)?;
    if let Err(problem) = Cron::parse(&text.value()) {
        errors.at(text, format!("invalid cron expression: {problem}"));
        return None;
    }
    Some(text.to_token_stream())
}

/// Where a new consumer group begins.
fn start(value: &Expr, private: &TokenStream, errors: &mut Errors) -> Option<TokenStream> {
    const WANTED: &str = "\"beginning\", \"new\", or the id of an entry such as \"1526919030474-0\"";
    let text = values::string(value, WANTED, errors)?;
    match text.value().as_str() {
        "beginning" => Some(quote!(#private::StartPosition::Beginning)),
        "new" => Some(quote!(#private::StartPosition::New)),
        id if id.split('-').count() <= 2 && id.split('-').all(|part| part.parse::<u64>().is_ok()) => {
            Some(quote!(#private::StartPosition::After(#text)))
        }
        _ => {
            errors.at(text, format!("write {WANTED}"));
            None
        }
    }
}
