//! Values of settings: literals and constants, without the invisible groups that `macro_rules!` puts around
//! `$e:expr`.
//!
//! The macro checks a literal itself. It cannot read a constant, so it generates a `const` block that panics if the
//! value is invalid, which is a compile error too. A parser that takes `errors` adds one before it returns `None`.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

use dtq_syntax::duration::{CENTURY, parse_millis};
use dtq_syntax::suggest;
use proc_macro2::{Ident, Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::{Expr, ExprLit, Lit, LitStr, Path};

use crate::errors::Errors;
use crate::function;

/// The expression without groups and parentheses around it.
pub(crate) fn peel(expr: &Expr) -> &Expr {
    match expr {
        Expr::Group(group) => peel(&group.expr),
        Expr::Paren(paren) => peel(&paren.expr),
        other => other,
    }
}

fn literal(expr: &Expr) -> Option<&Lit> {
    match peel(expr) {
        Expr::Lit(ExprLit { lit, .. }) if lit.suffix().is_empty() => Some(lit),
        _ => None,
    }
}

/// Returns true for an expression that only the compiler can evaluate. A word without capitals is more likely a text
/// without its quotes.
pub(crate) fn is_constant(expr: &Expr) -> bool {
    match peel(expr) {
        Expr::Path(path) => path.path.get_ident().is_none_or(|name| name.to_string().contains(char::is_uppercase)),
        Expr::Binary(_)
        | Expr::Call(_)
        | Expr::Cast(_)
        | Expr::Field(_)
        | Expr::If(_)
        | Expr::Macro(_)
        | Expr::MethodCall(_) => true,
        _ => false,
    }
}

/// Returns a constant of a type, and lets the compiler report `wanted` unless `is_valid` is true for its `__value`.
fn checked(expr: &Expr, ty: &TokenStream, is_valid: &TokenStream, wanted: &str) -> TokenStream {
    let panic = panic_at(expr, wanted);
    quote!(const { let __value: #ty = #expr; if #is_valid { __value } else { #panic } })
}

/// Returns the `duration` of `expr`, and lets the compiler report `wanted` if it is shorter than `min`. Either may be a
/// constant.
pub(crate) fn at_least(expr: &Expr, duration: &TokenStream, min: &TokenStream, wanted: &str) -> TokenStream {
    let panic = panic_at(expr, wanted);
    quote!(const { if (#duration).as_nanos() >= (#min).as_nanos() { #duration } else { #panic } })
}

fn panic_at(expr: &Expr, wanted: &str) -> TokenStream {
    let (first, last) = function::ends(expr);
    let message = format!("write {wanted}");
    let panic = quote_spanned!(first=> ::core::panic!);
    let arguments = quote_spanned!(last=> (#message));
    quote!(#panic #arguments)
}

/// Returns true for a string literal with this text, in any case.
pub(crate) fn is_word(expr: &Expr, word: &str) -> bool {
    matches!(literal(expr), Some(Lit::Str(text)) if text.value().eq_ignore_ascii_case(word))
}

/// A string literal or a constant.
pub(crate) fn text(expr: &Expr, wanted: &str, errors: &mut Errors) -> Option<TokenStream> {
    if !is_constant(expr) {
        string(expr, wanted, errors)?;
    }
    Some(peel(expr).to_token_stream())
}

/// A string literal with text. `wanted` describes it, as in `a queue name such as "high"`.
pub(crate) fn string<'a>(expr: &'a Expr, wanted: &str, errors: &mut Errors) -> Option<&'a LitStr> {
    match literal(expr) {
        Some(Lit::Str(text)) if !text.value().is_empty() => Some(text),
        _ => {
            errors.at(expr, format!("write {wanted} as a string literal"));
            None
        }
    }
}

/// `true` or `false`.
pub(crate) fn boolean(expr: &Expr, errors: &mut Errors) -> Option<TokenStream> {
    if is_constant(expr) || matches!(literal(expr), Some(Lit::Bool(_))) {
        return Some(peel(expr).to_token_stream());
    }
    errors.at(expr, "write `true` or `false`");
    None
}

/// A whole number in a range. `wanted` describes it, as in `a priority from 0 to 9`.
pub(crate) fn integer<T: FromStr<Err: Display> + PartialOrd + ToTokens>(
    expr: &Expr,
    range: RangeInclusive<T>,
    wanted: &str,
    errors: &mut Errors,
) -> Option<TokenStream> {
    if is_constant(expr) {
        return Some(in_range(expr, &range, wanted));
    }
    if let Some(Lit::Int(number)) = literal(expr)
        && number.base10_parse().is_ok_and(|number| range.contains(&number))
    {
        return Some(number.to_token_stream());
    }
    errors.at(expr, format!("write {wanted}"));
    None
}

fn in_range<T: ToTokens>(expr: &Expr, range: &RangeInclusive<T>, wanted: &str) -> TokenStream {
    let ty = Ident::new(std::any::type_name::<T>(), Span::call_site());
    let min = range.start();
    let max = range.end();
    checked(expr, &quote!(::core::primitive::#ty), &quote!(::core::matches!(__value, #min..=#max)), wanted)
}

/// A number in a range, with or without a decimal point.
pub(crate) fn number(
    expr: &Expr,
    range: RangeInclusive<f64>,
    wanted: &str,
    errors: &mut Errors,
) -> Option<TokenStream> {
    if is_constant(expr) {
        return Some(in_range(expr, &range, wanted));
    }
    let value = match literal(expr) {
        Some(Lit::Int(literal)) => literal.base10_parse().ok(),
        Some(Lit::Float(literal)) => literal.base10_parse().ok(),
        _ => None,
    };
    let value = value.filter(|value| range.contains(value));
    if value.is_none() {
        errors.at(expr, format!("write {wanted}"));
    }
    value.map(ToTokens::into_token_stream)
}

/// A duration of at least `min` milliseconds: a string literal, or a constant.
pub(crate) fn duration(expr: &Expr, min: u64, private: &TokenStream, errors: &mut Errors) -> Option<TokenStream> {
    const WANTED: &str = "a duration such as \"30s\", \"5m\" or \"1h30m\"";

    if is_constant(expr) {
        let min = u128::from(min);
        let max = u128::from(CENTURY);
        let is_valid = quote!(::core::matches!(__value.as_millis(), #min..=#max));
        return Some(checked(
            expr,
            &quote!(::core::time::Duration),
            &is_valid,
            &format!("a duration from {min} ms to a century"),
        ));
    }
    let text = string(expr, WANTED, errors)?;
    match parse_millis(&text.value()) {
        Ok(millis) if millis >= min => return Some(quote!(#private::millis(#millis))),
        Ok(_) => errors.at(text, format!("the duration is too short: write \"{min}ms\" or more")),
        Err(remedy) => errors.at(text, remedy),
    }
    None
}

/// Returns the milliseconds of a duration, if it is a literal.
pub(crate) fn literal_millis(expr: &Expr) -> Option<u64> {
    if let Lit::Str(text) = literal(expr)? { parse_millis(&text.value()).ok() } else { None }
}

/// Returns true for the literal of a rate with a burst size.
pub(crate) fn has_burst(expr: &Expr) -> bool {
    matches!(literal(expr), Some(Lit::Str(text)) if text.value().contains(','))
}

/// The name of a task or a queue (`what`). The library checks the same rule at run time.
pub(crate) fn name<'a>(expr: &'a Expr, what: &str, errors: &mut Errors) -> Option<&'a LitStr> {
    let text = string(expr, &format!("the name of a {what} such as \"charge\""), errors)?;
    if is_name(&text.value(), what) {
        return Some(text);
    }
    errors.at(text, format!("invalid {what} name: {}", name_rule(what)));
    None
}

/// True for 1 to 64 of the allowed characters.
pub(crate) fn is_name(name: &str, what: &str) -> bool {
    let of_task = what == "task";
    let allowed = |char: char| char.is_ascii_alphanumeric() || "_-.".contains(char) || (of_task && char == ':');
    let begins = |char: char| char.is_ascii_alphanumeric() || (of_task && char == '_');
    name.len() <= 64 && name.starts_with(begins) && name.chars().all(allowed)
}

/// Describes the rule of [`is_name`].
pub(crate) fn name_rule(what: &str) -> String {
    let colon = if what == "task" { " :" } else { "" };
    format!("use 1 to 64 characters from `a-z A-Z 0-9 _ - .{colon}`, beginning with a letter or a digit")
}

/// One of a few words, as a variant of an enum: `"on_time"` is `OnTime`.
pub(crate) fn one_of(expr: &Expr, words: &[&str], errors: &mut Errors) -> Option<Ident> {
    let listed = words.iter().map(|word| format!("{word:?}")).collect::<Vec<_>>().join(" or ");
    let text = string(expr, &listed, errors)?;
    let word = text.value().to_lowercase();
    if !words.contains(&word.as_str()) {
        let meant = suggest::nearest(&word, words).map(|word| format!("did you mean {word:?}? "));
        errors.at(text, format!("{}write {listed}", meant.unwrap_or_default()));
        return None;
    }
    let capital = |part: &str| part[..1].to_uppercase() + &part[1..];
    Some(Ident::new(&word.split('_').map(capital).collect::<String>(), Span::call_site()))
}

/// A path, bare or in a string literal.
pub(crate) fn path(expr: &Expr, wanted: &str, errors: &mut Errors) -> Option<Path> {
    let parsed = match peel(expr) {
        Expr::Path(path) if path.qself.is_none() => Some(path.path.clone()),
        Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => text.parse_with(Path::parse_mod_style).ok(),
        _ => None,
    };
    if parsed.is_none() {
        errors.at(expr, format!("write {wanted}"));
    }
    parsed
}

/// A template such as `order-{order}`, and the names in its braces.
pub(crate) fn template(expr: &Expr, errors: &mut Errors) -> Option<(LitStr, Vec<String>)> {
    let literal = string(expr, "text with names in braces, such as \"order-{order}\",", errors)?;
    let text = literal.value();
    // Text and names alternate: "a{b}:{c}" has the pieces "a", "b", ":", "c" and "".
    let pieces: Vec<&str> = text.split(['{', '}']).collect();
    let names: Vec<_> = pieces.iter().skip(1).step_by(2).map(|name| (*name).to_owned()).collect();
    let mut separators = pieces.iter().step_by(2).skip(1).take(names.len().saturating_sub(1));
    let braces: String = text.matches(['{', '}']).collect();

    if braces != "{}".repeat(names.len()) || names.contains(&String::new()) {
        errors.at(literal, "write each name in braces, as in \"order-{order}\"");
    } else if separators.any(|text| text.is_empty() || text.starts_with('\\')) {
        // Otherwise different values could give the same key. A backslash cannot separate them, because it is the
        // escape character for a separator within a value.
        errors.at(literal, "put a separator between the names, as in \"{order}:{part}\"");
    } else {
        return Some((literal.clone(), names));
    }
    None
}
