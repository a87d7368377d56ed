//! `dtq::policy!` and `dtq::queue!`, and the options that a policy has in common with a task.

use proc_macro2::{Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Expr, ExprField, Member};

use crate::backoff::{TASK_CAP, backoff};
use crate::entries::{self, Entry, OptionTable, Value};
use crate::errors::Errors;
use crate::options::{self, set, some};
use crate::{conflicts, function, task, values};

/// The options that a policy can have.
pub(crate) const OPTIONS: &[&str] = &[
    "policy",
    "queue",
    "priority",
    "max_attempts",
    "max_crashes",
    "backoff",
    "timeout",
    "ttl",
    "retention",
    "dead_letter",
];

const QUEUE: &OptionTable = &[
    ("name queue", "name = \"index\""),
    ("concurrency workers limit", "concurrency = 1"),
    ("rate rate_limit", "rate = \"100/m\""),
    ("group_concurrency", "group_concurrency = 3"),
    ("group_rate", "group_rate = \"5/s\""),
    ("burst", "burst = 10"),
    ("max_depth depth", "max_depth = 10000"),
    ("crate", "crate = \"path::to::dtq\""),
];

pub(crate) fn policy(args: TokenStream) -> TokenStream {
    let mut errors = Errors::default();
    let (settings, private) =
        entries::parse_with_crate(args, task::OPTIONS, |name| OPTIONS.contains(&name), &mut errors);
    let mut statements = TokenStream::new();
    for entry in policy_first(&settings) {
        match &*entry.name() {
            name if OPTIONS.contains(&name) => statements.extend(assign(entry, &private, &mut errors)),
            "concurrency" | "rate" | "group_concurrency" | "group_rate" | "burst" => errors.at(
                &entry.key,
                "a policy has no limits: move this option to each task, or to a `dtq::queue!` that they share",
            ),
            name => errors.at(&entry.key, format!("a policy cannot have `{name}`: move this option to each task")),
        }
    }
    constant(errors, &quote!(#private::TaskDef::new("")), &statements, &quote!(#private::task_policy(def)))
}

pub(crate) fn queue(args: TokenStream) -> TokenStream {
    let mut errors = Errors::default();
    let (settings, private) = entries::parse_with_crate(args, QUEUE, |_| true, &mut errors);
    let (names, limits): (Vec<_>, Vec<_>) = settings.into_iter().partition(|entry| entry.key == "name");
    if names.is_empty() {
        errors.at_span(Span::call_site(), "a queue needs a name: add `name = \"index\"`");
    }
    let name = names
        .first()
        .and_then(|entry| options::value("queue", entry.require_value(&mut errors)?, &private, &mut errors));
    let name = name.unwrap_or(quote!(""));
    let statements = limits.iter().filter_map(|entry| options::assign(entry, &private, &mut errors)).collect();
    conflicts::check_burst(&limits, &mut errors);
    let queue = constant(errors, &quote!(#private::queue_def(#name)), &statements, &quote!(def));
    // Workers must find the limits even if only calls name the queue.
    quote!({
        const __DTQ_QUEUE: #private::QueueDef = #queue;
        #private::register! { QUEUES: QueueDef = __DTQ_QUEUE }
        __DTQ_QUEUE
    })
}

/// Generates a `const` block that creates `def` with `new`, runs the statements, and evaluates to `value`.
fn constant(errors: Errors, new: &TokenStream, statements: &TokenStream, value: &TokenStream) -> TokenStream {
    let errors = errors.into_tokens(&[]);
    quote!(const { #errors let mut def = #new; #statements #value })
}

/// Orders options so that the others override those of a policy, wherever it is written.
pub(crate) fn policy_first(settings: &[Entry]) -> impl Iterator<Item = &Entry> {
    let (policy, others): (Vec<_>, Vec<_>) = settings.iter().partition(|entry| entry.key == "policy");
    policy.into_iter().chain(others)
}

/// Returns the statement that applies one of the [`OPTIONS`] to `def`.
pub(crate) fn assign(entry: &Entry, private: &TokenStream, errors: &mut Errors) -> Option<TokenStream> {
    if entry.key == "queue" && matches!(entry.value, Value::List(_)) {
        errors.at(
            &entry.key,
            "write `queue = \"high\"`; for limits, declare `const HIGH: QueueDef = dtq::queue!(..)` and write \
             `queue = HIGH`",
        );
        return None;
    }
    let given = entry.require_value(errors)?;
    let name = entry.name();
    // The arms that do not return give the value of a field of `def.policy`, which is stored with each task.
    let stored = match &*name {
        "policy" => return Some(quote!(#private::apply_policy(#given, &mut def);)),
        "queue" => {
            if let Expr::Field(ExprField { member: Member::Named(field), .. }) = values::peel(given)
                && field == "name"
            {
                errors.at(field, "the name alone would drop the limits of a declared queue: remove `.name`");
            }
            let queue = options::value(&name, given, private, errors)?;
            let apply = quote_spanned!(given.span()=> apply);
            return Some(quote!(#private::QueueOption(#queue).#apply(&mut def);));
        }
        "priority" => return options::assign(entry, private, errors),
        "backoff" => return Some(set(&entry.key, &backoff(given, TASK_CAP, private, errors)?)),
        "max_attempts" => {
            let attempts = options::value(&name, given, private, errors)?;
            quote!(#private::attempt_limit(#attempts))
        }
        "max_crashes" => options::value(&name, given, private, errors)?,
        "dead_letter" => values::boolean(given, errors)?,
        "retention" => {
            let retention = values::duration(given, 0, private, errors)?;
            let field = function::without_lints(&entry.key);
            return Some(quote!(def.policy.#field = #retention; def.policy.keeps_record = true;));
        }
        // `timeout` or `ttl`.
        _ => optional_duration(&name, given, private, errors)?,
    };
    let field = function::without_lints(&entry.key);
    Some(quote!(def.policy.#field = #stored;))
}

/// Parses a duration or `"none"` to an expression of the type `Option<Duration>`.
fn optional_duration(name: &str, given: &Expr, private: &TokenStream, errors: &mut Errors) -> Option<TokenStream> {
    if values::is_word(given, "none") {
        return Some(quote!(::core::option::Option::None));
    }
    if matches!(values::peel(given), Expr::Path(path) if path.path.is_ident("None")) {
        errors.at(given, format!("write `{name} = \"none\"`"));
        return None;
    }
    values::duration(given, 1, private, errors).map(some)
}
