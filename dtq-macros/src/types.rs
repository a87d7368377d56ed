//! Checks of types that need only their tokens. Traits of the library check the rest.

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use syn::{GenericArgument, PathArguments, Type, TypeReference};

use crate::errors::Errors;

/// The type without groups and parentheses around it.
pub(crate) fn peel(ty: &Type) -> &Type {
    match ty {
        Type::Group(group) => peel(&group.elem),
        Type::Paren(paren) => peel(&paren.elem),
        other => other,
    }
}

/// The type without the parentheses that `&(dyn Trait + Sync)` needs. Elsewhere they would cause a warning.
pub(crate) fn without_parentheses(ty: &Type) -> &Type {
    if let Type::Paren(paren) = ty { &paren.elem } else { ty }
}

/// True for a type whose path ends in one of these names.
pub(crate) fn is_called(ty: &Type, names: &[&str]) -> bool {
    let Type::Path(path) = peel(ty) else { return false };
    path.path.segments.last().is_some_and(|last| names.iter().any(|name| last.ident == name))
}

/// True if the type or one of its parameters is written with this name.
pub(crate) fn mentions(ty: &Type, name: &str) -> bool {
    let text = ty.to_token_stream().to_string();
    let mut words = text.split(|char: char| !char.is_alphanumeric() && char != '_');
    words.any(|word| word == name)
}

/// The type as a reference, if it is one.
pub(crate) fn reference(ty: &Type) -> Option<&TypeReference> {
    match peel(ty) {
        Type::Reference(reference) => Some(reference),
        _ => None,
    }
}

/// The type `T` of a `Vec<T>`.
pub(crate) fn item(ty: &Type) -> Option<&Type> {
    let Type::Path(path) = peel(ty) else { return None };
    let last = path.path.segments.last().filter(|last| last.ident == "Vec")?;
    match &last.arguments {
        PathArguments::AngleBracketed(arguments) => match arguments.args.first()? {
            GenericArgument::Type(item) => Some(item),
            _ => None,
        },
        _ => None,
    }
}

/// The owned type to use instead of a reference to `elem`, as the user writes it.
pub(crate) fn owned(elem: &Type) -> String {
    if let Type::Slice(slice) = peel(elem) {
        format!("Vec<{}>", plain(&slice.elem))
    } else if is_called(elem, &["str"]) {
        "String".into()
    } else if is_called(elem, &["Path"]) {
        "PathBuf".into()
    } else {
        plain(peel(elem))
    }
}

/// A type as the user writes it. Tokens print with spaces between them.
pub(crate) fn plain(ty: &Type) -> String {
    let text = ty.to_token_stream().to_string();
    [" :: ", " < ", " >", " ,", "& ", "< ", " <"].iter().fold(text, |text, part| text.replace(part, part.trim()))
}

/// Reports what a stored type cannot be or contain: borrowed data, and types without a name or a size.
/// `what` begins the message, as in `an argument`.
pub(crate) fn check_stored(ty: &Type, what: &str, errors: &mut Errors) {
    match peel(ty) {
        Type::Reference(_) | Type::Slice(_) | Type::TraitObject(_) | Type::Never(_) => refuse(ty, what, errors),
        Type::Path(path) if path.path.is_ident("str") => refuse(ty, what, errors),
        _ => check_tokens(ty.to_token_stream(), what, errors),
    }
}

fn refuse(tokens: impl ToTokens, what: &str, errors: &mut Errors) {
    errors.at(
        tokens,
        format!("{what} is stored, so it needs a concrete, owned type, such as `String` instead of `&str`"),
    );
}

/// Reports each `impl`, `_` and `Self` within a type, and each lifetime that is elided or not `'static`.
fn check_tokens(tokens: TokenStream, what: &str, errors: &mut Errors) {
    let tokens: Vec<_> = tokens.into_iter().collect();
    for (n, token) in tokens.iter().enumerate() {
        // The name of the lifetime whose `'` is `after` tokens ahead, or an empty text: 1 in `&'a`, and 2 in `Cow<'a`.
        let lifetime = |after: usize| match (tokens.get(n + after), tokens.get(n + after + 1)) {
            (Some(TokenTree::Punct(quote)), Some(name)) if quote.as_char() == '\'' => name.to_string(),
            _ => String::new(),
        };
        let refused = match token {
            TokenTree::Group(group) => {
                check_tokens(group.stream(), what, errors);
                false
            }
            TokenTree::Punct(and) if and.as_char() == '&' => lifetime(1).is_empty(),
            TokenTree::Punct(quote) if quote.as_char() == '\'' => lifetime(0) != "static",
            TokenTree::Ident(word) if word == "Cow" => lifetime(2).is_empty(),
            TokenTree::Ident(word) => ["impl", "_", "Self"].iter().any(|other| word == other),
            _ => false,
        };
        if refused {
            refuse(token, what, errors);
        }
    }
}
