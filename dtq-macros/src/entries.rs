//! Lists of settings: `flag, key = value, key(..)`, the grammar of all attributes.

use dtq_syntax::suggest;
use proc_macro2::{Delimiter, Ident, TokenStream, TokenTree};
use quote::{quote, quote_spanned};
use syn::Expr;
use syn::ext::IdentExt;
use syn::spanned::Spanned;

use crate::errors::Errors;
use crate::{function, values};

/// The settings of an attribute, each as its names and an example: `("dead_letter dlq", "dead_letter = false")`.
///
/// Only the first name is accepted. The others are used by other frameworks, and their error suggests the first.
pub(crate) type OptionTable = [(&'static str, &'static str)];

/// Options of other frameworks for which another name alone would be wrong. Each row has a setting that the attribute
/// must know, those options, and the remedy.
const GUESSES: &[(&str, &str, &str)] = &[
    ("max_attempts", "retries max_retries retry", "write `max_attempts`, which also counts the first attempt"),
    (
        "permanent_if",
        "retry_if retry_on autoretry_for",
        "every error is retried, unless it is `TaskError::permanent(..)` or `permanent_if` selects it",
    ),
    (
        "group",
        "concurrency_key concurrency_by concurrency_per_key key_concurrency limit_key tenant tenant_key",
        "to limit each tenant, write `group = \"{tenant}\", group_concurrency = 3` instead of `concurrency`, which \
         limits all tenants together",
    ),
    (
        "group",
        "rate_key rate_limit_key rate_limit_by throttle_key",
        "to limit each tenant, write `group = \"{tenant}\", group_rate = \"10/s\"` instead of `rate`, which limits all \
         tenants together",
    ),
    ("unique", "key", "write `idempotency_key` or `unique` to avoid duplicates, or `group` to limit each tenant"),
    ("unique", "delay countdown eta run_at", "a time belongs to the call: write `enqueue(..).delay(..)` or `.at(..)`"),
    ("inline", "workflow durable", "a task is a workflow if it takes `flow: &Flow`"),
    ("inline", "bind context", "add the parameter `ctx: &Context`"),
    ("inline", "state", "add a parameter such as `#[state] pool: &PgPool`"),
    ("inline", "acks_late", "remove it, because a task is always acknowledged after it has run"),
];

/// One setting.
pub(crate) struct Entry {
    pub(crate) key: Ident,
    pub(crate) value: Value,
    /// An example from the table of settings.
    pub(crate) example: &'static str,
}

/// The value of a key.
pub(crate) enum Value {
    /// Nothing.
    Flag,
    /// `= expression`.
    Set(Expr),
    /// `( .. )`, with the tokens inside.
    List(TokenStream),
}

impl Entry {
    /// The key as text.
    pub(crate) fn name(&self) -> String {
        self.key.to_string()
    }

    /// Parses the settings in parentheses, if there are any.
    pub(crate) fn fields(&self, known: &OptionTable, errors: &mut Errors) -> Vec<Entry> {
        if let Value::List(fields) = &self.value { parse(fields.clone(), known, errors) } else { Vec::new() }
    }

    /// Returns the value of `option = value`, or of the first known field in `option(..)`.
    /// For example, `batch = 100` is short for `batch(size = 100)`.
    pub(crate) fn main_value<'a>(
        &'a self,
        fields: &'a [Entry],
        known: &OptionTable,
        errors: &mut Errors,
    ) -> Option<&'a Expr> {
        let (names, example) = known.first()?;
        match fields.iter().find(|field| field.key == accepted_name(names)) {
            Some(field) => field.require_value(errors),
            None if matches!(self.value, Value::List(_)) => {
                errors.at(
                    &self.key,
                    format!(
                        "`{}` needs a `{}`: add `{example}` inside the parentheses",
                        self.name(),
                        accepted_name(names)
                    ),
                );
                None
            }
            None => self.require_value(errors),
        }
    }

    /// The value after `=`. Without one, adds an error that shows the example.
    pub(crate) fn require_value(&self, errors: &mut Errors) -> Option<&Expr> {
        if let Value::Set(value) = &self.value {
            return Some(value);
        }
        errors.at(&self.key, format!("`{}` needs a value: write `{}`", self.name(), self.example));
        None
    }
}

/// Parses a list of known settings. An invalid setting is an error and does not hide the others.
pub(crate) fn parse(tokens: TokenStream, known: &OptionTable, errors: &mut Errors) -> Vec<Entry> {
    parse_suggesting(tokens, known, |_| true, errors)
}

fn parse_suggesting(
    tokens: TokenStream,
    known: &OptionTable,
    is_suggested: fn(&str) -> bool,
    errors: &mut Errors,
) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    let tokens: Vec<_> = tokens.into_iter().collect();
    for setting in split_settings(&tokens) {
        let Some(mut entry) = entry(setting, errors) else { continue };
        let name = entry.name();
        match known.iter().find(|(names, _)| accepted_name(names) == name) {
            None => {
                let suggested: Vec<_> =
                    known.iter().copied().filter(|(names, _)| is_suggested(accepted_name(names))).collect();
                errors.at(&entry.key, format!("unknown option `{name}`: {}", hint(&name, &suggested)));
            }
            Some(_) if entries.iter().any(|other| other.key == entry.key) => {
                let remedy = match &*name {
                    "policy" => "let one extend the other, as in `dtq::policy!(policy = BASE, ..)`",
                    _ => "remove one of them",
                };
                errors.at(&entry.key, format!("`{name}` is set twice: {remedy}"));
            }
            Some((_, example)) => {
                entry.example = example;
                entries.push(entry);
            }
        }
    }
    entries
}

/// Like [`parse`], but returns the `crate` option as the path of the module that generated code uses. `is_suggested`
/// selects the settings that the error for an unknown one may name.
pub(crate) fn parse_with_crate(
    args: TokenStream,
    known: &OptionTable,
    is_suggested: fn(&str) -> bool,
    errors: &mut Errors,
) -> (Vec<Entry>, TokenStream) {
    let mut settings = parse_suggesting(args, known, is_suggested, errors);
    let mut private = quote!(::dtq::__private);
    if let Some(index) = settings.iter().position(|entry| entry.key == "crate") {
        let entry = settings.remove(index);
        if let Some(value) = entry.require_value(errors)
            && let Some(path) = values::path(value, "the path to dtq, such as `crate = \"::renamed_dtq\"`", errors)
        {
            private = quote_spanned!(function::at(path.span())=> #path::__private);
        }
    }
    (settings, private)
}

/// Splits at commas, except for those between generic arguments, as in `f::<A, B>()` or `= <T<A, B>>::C`.
fn split_settings(tokens: &[TokenTree]) -> Vec<&[TokenTree]> {
    let mut settings = Vec::new();
    let mut start = 0;
    let mut depth = 0_usize;
    let mut previous = ' ';
    for (index, token) in tokens.iter().enumerate() {
        let current = if let TokenTree::Punct(punct) = token { punct.as_char() } else { ' ' };
        match current {
            '<' if depth > 0 || matches!(previous, ':' | '=') => depth += 1,
            '>' if depth > 0 && previous != '-' => depth -= 1,
            ',' if depth == 0 => {
                settings.push(&tokens[start..index]);
                start = index + 1;
            }
            _ => {}
        }
        previous = current;
    }
    settings.push(&tokens[start..]);
    settings
}

fn entry(tokens: &[TokenTree], errors: &mut Errors) -> Option<Entry> {
    let (key, value) = match tokens {
        [] => return None,
        [TokenTree::Ident(key)] => (key, Value::Flag),
        [TokenTree::Ident(key), TokenTree::Group(list)] if list.delimiter() == Delimiter::Parenthesis => {
            (key, Value::List(list.stream()))
        }
        [TokenTree::Ident(key), TokenTree::Punct(equals), value @ ..] if equals.as_char() == '=' => {
            match syn::parse2(value.iter().cloned().collect()) {
                Ok(value) => (key, Value::Set(value)),
                Err(error) => {
                    let span = if value.is_empty() { equals.span() } else { error.span() };
                    errors
                        .at_span(span, format!("write `{key} = value`, with a comma before the next option ({error})"));
                    return None;
                }
            }
        }
        [first, ..] => {
            errors.at(first, "write options as `key = value`, separated by commas");
            return None;
        }
    };
    Some(Entry { key: key.unraw(), value, example: "" })
}

/// The name of a setting, without those in other frameworks.
fn accepted_name(names: &'static str) -> &'static str {
    names.split(' ').next().unwrap_or(names)
}

fn hint(name: &str, known: &OptionTable) -> String {
    let keys: Vec<_> = known.iter().map(|(names, _)| accepted_name(names)).collect();
    let guess =
        GUESSES.iter().find(|(key, guesses, _)| keys.contains(key) && guesses.split(' ').any(|own| own == name));
    if let Some((_, _, remedy)) = guess {
        return (*remedy).to_owned();
    }
    let meant = known.iter().find(|(names, _)| names.split(' ').any(|other| other == name));
    suggest::hint(meant.map_or(name, |(names, _)| accepted_name(names)), &keys)
}

pub(crate) fn find<'a>(settings: &'a [Entry], name: &str) -> Option<&'a Entry> {
    settings.iter().find(|entry| entry.key == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comma_between_generic_arguments_does_not_end_a_setting() {
        let tokens = Vec::from_iter(quote!(a = f::<Vec<A>, fn() -> B, C>(), b = 1 << 2, c = <T<A, B>>::C, d));
        assert_eq!(split_settings(&tokens).len(), 4);
    }
}
