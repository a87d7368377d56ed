//! The options that build a key from the arguments: `idempotency_key`, `unique`, `debounce` and `group`.

use dtq_syntax::suggest;
use proc_macro2::TokenStream;
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Expr, ExprLit, Lit};

use crate::entries::{Entry, OptionTable, Value, find};
use crate::errors::Errors;
use crate::options::{set, some};
use crate::params::{self, Argument, Param};
use crate::{function, types, values};

const IDEMPOTENCY: &OptionTable = &[("key", "key = \"order-{order}\""), ("keep", "keep = \"24h\"")];

const GROUP: &OptionTable = &[("key", "key = \"{tenant}\"")];

const UNIQUE: &OptionTable =
    &[("key", "key = \"order-{order}\""), ("until", "until = \"finished\""), ("period", "period = \"10m\"")];

const DEBOUNCE: &OptionTable =
    &[("key", "key = \"{user}\""), ("wait delay", "wait = \"10s\""), ("max_wait", "max_wait = \"5m\"")];

/// The code of one option.
pub(crate) struct Key {
    /// The function of `Task` that builds the key.
    pub(crate) function: TokenStream,
    /// Statements that set the fields of `def`.
    pub(crate) def: TokenStream,
    /// True if a call may be merged into another one.
    pub(crate) merges: bool,
}

/// Whether a template may name no argument, so that all calls have the same key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FixedText {
    Allowed,
    Refused,
}

/// Generates the keys of a task.
pub(crate) struct Keys<'a> {
    pub(crate) params: &'a [Param],
    pub(crate) private: &'a TokenStream,
}

impl Keys<'_> {
    pub(crate) fn option(&self, entry: &Entry, errors: &mut Errors) -> Option<Key> {
        match &*entry.name() {
            "group" => self.group(entry, errors),
            "idempotency_key" => self.idempotency(entry, errors),
            _ => self.unique(entry, errors),
        }
    }

    fn group(&self, entry: &Entry, errors: &mut Errors) -> Option<Key> {
        let fields = entry.fields(GROUP, errors);
        let (template, key) = self.template(entry.main_value(&fields, GROUP, errors)?, FixedText::Allowed, errors)?;
        let function = key_function(&quote!(group), &quote!(::std::string::String), &key);
        Some(Key { function, def: set(&entry.key, &some(template)), merges: false })
    }

    fn idempotency(&self, entry: &Entry, errors: &mut Errors) -> Option<Key> {
        let private = self.private;
        let fields = entry.fields(IDEMPOTENCY, errors);
        let (template, key) =
            self.template(entry.main_value(&fields, IDEMPOTENCY, errors)?, FixedText::Refused, errors)?;
        let mut def = set(&entry.key, &some(template));
        let mut keep = TokenStream::new();
        if let Some(field) = find(&fields, "keep")
            && let Some(time) = self.duration(field, 1, errors)
        {
            def.extend(quote!(def.idempotency_keep = #time;));
            keep = quote!(.keep(<Self as #private::Task>::DEF.idempotency_keep));
        }
        let ty = quote!(#private::Idempotency);
        let function = key_function(&quote!(idempotency), &ty, &quote!(#ty::new(#key) #keep));
        Some(Key { function, def, merges: false })
    }

    /// `unique` or `debounce`.
    fn unique(&self, entry: &Entry, errors: &mut Errors) -> Option<Key> {
        let private = self.private;
        let is_debounced = entry.key == "debounce";
        let fields = entry.fields(if is_debounced { DEBOUNCE } else { UNIQUE }, errors);
        let mode = if is_debounced { self.debounce(entry, &fields, errors) } else { self.mode(&fields, errors) };
        let (template, key) = match (&entry.value, find(&fields, "key")) {
            (Value::Set(time), _) if !is_debounced && values::literal_millis(time).is_some_and(|millis| millis > 0) => {
                let remedy = format!("write `unique(period = {})`", time.to_token_stream());
                errors.at(time, format!("this is a key that all calls would share, not a duration: {remedy}"));
                return None;
            }
            (Value::Set(Expr::Lit(ExprLit { lit: Lit::Bool(flag), .. })), _) if !is_debounced => {
                let remedy = if flag.value { "write `unique` without a value" } else { "remove `unique`" };
                errors.at(flag, remedy);
                return None;
            }
            (Value::Set(template), _) => self.template(template, FixedText::Allowed, errors)?,
            (_, Some(field)) => self.template(field.require_value(errors)?, FixedText::Allowed, errors)?,
            _ => self.all_arguments(entry, errors),
        };
        let template = some(template);
        let mode = mode?;
        Some(Key {
            function: key_function(&quote!(unique), &quote!(::std::string::String), &key),
            def: quote!(def.unique = #template; def.unique_mode = #private::UniqueMode::#mode;),
            merges: find(&fields, "until").is_none() && find(&fields, "period").is_none(),
        })
    }

    /// Returns the variant of `UniqueMode` for the fields of `unique(..)`.
    fn mode(&self, fields: &[Entry], errors: &mut Errors) -> Option<TokenStream> {
        match (find(fields, "until"), find(fields, "period")) {
            (None, None) => return Some(quote!(Latest)),
            (None, Some(period)) => return self.duration(period, 1, errors).map(|time| quote!(Period(#time))),
            (Some(_), Some(period)) => {
                errors.at(&period.key, "a key takes either `until` or `period`: remove one of the two");
            }
            (Some(until), None) => match until.require_value(errors)? {
                value if values::is_word(value, "finished") => return Some(quote!(UntilFinished)),
                value => errors.at(
                    value,
                    "write \"finished\" to skip calls until the task has finished, or remove `until` so that a call \
                     during a run causes another run",
                ),
            },
        }
        None
    }

    /// Returns the variant or constructor of `UniqueMode` for the fields of `debounce(..)`.
    fn debounce(&self, entry: &Entry, fields: &[Entry], errors: &mut Errors) -> Option<TokenStream> {
        let Some(wait) = find(fields, "wait") else {
            let remedy = match entry.value {
                Value::List(_) => "add `wait = \"10s\"` inside the parentheses".to_owned(),
                _ => format!("write `{}`", entry.example),
            };
            errors.at(&entry.key, format!("`debounce` needs a time to wait: {remedy}"));
            return None;
        };
        // The macro can compare `max_wait` only with a literal `wait`. For a constant, `at_least` lets the compiler do
        // it.
        let shortest = values::literal_millis(wait.require_value(errors)?).unwrap_or(1);
        let wait = self.duration(wait, 1, errors)?;
        let Some(max_wait) = find(fields, "max_wait") else { return Some(quote!(debounce(#wait))) };
        let duration = self.duration(max_wait, shortest, errors)?;
        let max_wait = values::at_least(
            max_wait.require_value(errors)?,
            &duration,
            &wait,
            "a `max_wait` that is at least the `wait`",
        );
        Some(quote!(debounce_at_most(#wait, #max_wait)))
    }

    fn duration(&self, field: &Entry, min: u64, errors: &mut Errors) -> Option<TokenStream> {
        values::duration(field.require_value(errors)?, min, self.private, errors)
    }

    /// Returns a template, and the expression that fills it in.
    fn template(&self, value: &Expr, fixed_text: FixedText, errors: &mut Errors) -> Option<(TokenStream, TokenStream)> {
        let private = self.private;
        let (template, names) = values::template(value, errors)?;
        if names.is_empty() && fixed_text == FixedText::Refused {
            errors.at(
                &template,
                "the key contains no argument, so all calls would share one task: include an argument, as in \
                 \"order-{order}\"",
            );
        }

        let known: Vec<_> = params::arguments(self.params).map(Argument::name).collect();
        let known: Vec<_> = known.iter().map(String::as_str).collect();
        // Catches forgotten braces, as in `group = "tenant"`. With `Refused`, the check above has already reported
        // them.
        if fixed_text == FixedText::Allowed && known.contains(&&*template.value()) {
            let name = template.value();
            errors.at(
                &template,
                format!("all calls would share the text \"{name}\": write \"{{{name}}}\" to use the argument"),
            );
        }

        let mut parts = Vec::new();
        for name in &names {
            match params::arguments(self.params).find(|argument| argument.name() == *name) {
                Some(argument) if types::is_called(&argument.ty, &["Secret"]) => errors.at(
                    &template,
                    format!(
                        "`{name}` is a secret, but keys and groups are stored and shown as text: use another \
                         argument, such as an id"
                    ),
                ),
                Some(argument) => {
                    let field = argument.field();
                    parts.push(quote_spanned!(function::at(argument.ty.span())=> &self.#field));
                }
                None if name.contains('.') => {
                    errors
                        .at(&template, format!("a template cannot name a field: make `{name}` an argument of its own"));
                }
                None => errors
                    .at(&template, format!("`{name}` is not an argument of the task: {}", suggest::hint(name, &known))),
            }
        }

        Some((template.to_token_stream(), quote!(#private::key(#template, &[#(#parts),*]))))
    }

    /// Like [`Self::template`], for an option without a template. Its key is made from all arguments.
    fn all_arguments(&self, entry: &Entry, errors: &mut Errors) -> (TokenStream, TokenStream) {
        let private = self.private;
        if let Some(secret) = params::arguments(self.params).find(|argument| types::mentions(&argument.ty, "Secret")) {
            let option = entry.name();
            let name = secret.name();
            errors.at(
                &entry.key,
                format!(
                    "`{name}` is a secret, so it cannot be part of a key: add `key = \"{{id}}\"` to `{option}(..)`"
                ),
            );
        }
        (
            quote!(#private::ALL_ARGUMENTS),
            quote!(#private::key_of_arguments(&#private::Task::to_payload(self).unwrap_or_default())),
        )
    }
}

fn key_function(name: &TokenStream, ty: &TokenStream, key: &TokenStream) -> TokenStream {
    quote!(fn #name(&self) -> ::core::option::Option<#ty> { ::core::option::Option::Some(#key) })
}
