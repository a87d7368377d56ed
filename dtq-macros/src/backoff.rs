//! The option `backoff`.

use proc_macro2::TokenStream;
use quote::{ToTokens, quote};
use syn::Expr;

use crate::entries::{self, OptionTable};
use crate::errors::Errors;
use crate::values;

const FORMS: &str = "write `exponential(base = \"1s\", factor = 2, cap = \"1h\", jitter = 0.2)`, \
                     `linear(step = \"1s\", cap = \"1h\")`, `fixed(\"5s\")`, a `Backoff` constant, or the path of a \
                     `fn(u32) -> Duration`";

const EXPONENTIAL: &OptionTable =
    &[("base", "base = \"1s\""), ("factor", "factor = 2"), ("cap", "cap = \"1h\""), ("jitter", "jitter = 0.2")];

const LINEAR: &OptionTable = &[("step", "step = \"1s\""), ("cap", "cap = \"1h\"")];

/// The default of `cap` for tasks and for subscribers, in milliseconds.
pub(crate) const TASK_CAP: u64 = 3_600_000;
pub(crate) const SUBSCRIBER_CAP: u64 = 600_000;

/// Returns the backoff as a value of `dtq::types::Backoff`.
pub(crate) fn backoff(
    value: &Expr,
    default_cap: u64,
    private: &TokenStream,
    errors: &mut Errors,
) -> Option<TokenStream> {
    let (form, arguments) = match values::peel(value) {
        Expr::Call(call) => (&*call.func, Some(call.args.to_token_stream())),
        other => (other, None),
    };
    let variant = match (form.to_token_stream().to_string().as_str(), arguments) {
        ("exponential", arguments) => {
            let Fields { first: base, factor, cap, jitter } =
                fields(arguments.unwrap_or_default(), EXPONENTIAL, default_cap, private, errors)?;
            quote!(exponential(#base, #factor, #cap, #jitter))
        }
        ("linear", arguments) => {
            let Fields { first: step, cap, .. } =
                fields(arguments.unwrap_or_default(), LINEAR, default_cap, private, errors)?;
            quote!(linear(#step, #cap))
        }
        ("fixed", Some(delay)) if !delay.is_empty() => {
            let Ok(delay) = syn::parse2(delay) else {
                errors.at(value, format!("invalid backoff: {FORMS}"));
                return None;
            };
            let delay = values::duration(&delay, 0, private, errors)?;
            quote!(Fixed(#delay))
        }
        (_, None) if is_named_in_capitals(form) => return Some(form.to_token_stream()),
        (name, None) if name != "fixed" && matches!(form, Expr::Path(_)) => quote!(Custom(#form)),
        _ => {
            errors.at(value, format!("invalid backoff: {FORMS}"));
            return None;
        }
    };
    Some(quote!(#private::Backoff::#variant))
}

/// A macro can tell a constant from a function only by its name.
fn is_named_in_capitals(expr: &Expr) -> bool {
    let Expr::Path(path) = values::peel(expr) else { return false };
    path.path.segments.last().is_some_and(|last| !last.ident.to_string().contains(char::is_lowercase))
}

/// The arguments of `exponential(..)` or `linear(..)`, as expressions.
struct Fields {
    /// The first delay: `base` or `step`.
    first: TokenStream,
    factor: TokenStream,
    cap: TokenStream,
    jitter: TokenStream,
}

/// Parses the arguments, and fills in the defaults.
fn fields(
    arguments: TokenStream,
    known: &OptionTable,
    default_cap: u64,
    private: &TokenStream,
    errors: &mut Errors,
) -> Option<Fields> {
    let before = errors.count();
    let mut first = quote!(#private::millis(1000));
    // `None` if the first delay is a constant.
    let mut first_millis = Some(1000);
    let mut factor = quote!(2.0);
    let mut cap = None;
    let mut jitter = quote!(0.2);

    for entry in entries::parse(arguments, known, errors) {
        let Some(value) = entry.require_value(errors) else { continue };
        match entry.name().as_str() {
            "factor" => factor = values::number(value, 1.0..=1000.0, "a factor from 1 to 1000", errors)?,
            "jitter" => jitter = values::number(value, 0.0..=1.0, "a fraction of the delay, from 0.0 to 1.0", errors)?,
            "cap" => cap = Some((values::duration(value, 1, private, errors)?, value.clone())),
            // `base` or `step`.
            _ => {
                first = values::duration(value, 1, private, errors)?;
                first_millis = values::literal_millis(value);
            }
        }
    }

    let cap = match cap {
        Some((cap, written)) => {
            if let Some(cap_millis) = values::literal_millis(&written)
                && let Some(first_millis) = first_millis
            {
                if cap_millis < first_millis {
                    errors.at(&written, "`cap` is shorter than the first delay: increase it");
                }
                cap
            } else {
                // Only the compiler can compare constants.
                values::at_least(&written, &cap, &first, "a `cap` that is at least the first delay")
            }
        }
        // A first delay above the default cap replaces it.
        None => quote!(#private::longer(#first, #private::millis(#default_cap))),
    };
    if errors.count() > before {
        return None;
    }
    Some(Fields { first, factor, cap, jitter })
}
