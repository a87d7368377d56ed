//! Parses the function under an attribute, and generates tokens whose spans point into it.
//!
//! The compiler reports an error in generated code at the span of its tokens, which by default is the whole attribute.
//! The helpers here give such tokens the location of the user's type or name that would cause the error.

use proc_macro2::{Group, Ident, Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::parse::{Parse, ParseStream};
use syn::spanned::Spanned;
use syn::{Attribute, FnArg, Meta, Path, ReturnType, Signature, Token, Type, Visibility};

use crate::entries::{self, Entry, OptionTable};
use crate::errors::Errors;

/// A free function. Its body stays tokens, so that only the compiler reports mistakes in it.
#[derive(Clone)]
pub(crate) struct Function {
    pub(crate) attrs: Vec<Attribute>,
    pub(crate) vis: Visibility,
    pub(crate) sig: Signature,
    /// `None` for a declaration, which ends with a semicolon.
    pub(crate) body: Option<Group>,
}

impl Parse for Function {
    fn parse(input: ParseStream<'_>) -> syn::Result<Self> {
        let attrs = Attribute::parse_outer(input)?;
        let vis = input.parse()?;
        let sig = input.parse()?;
        let body = match input.parse::<Option<Token![;]>>()? {
            Some(_) => None,
            None => Some(input.parse().map_err(|_| input.error("expected the function's body"))?),
        };
        Ok(Self { attrs, vis, sig, body })
    }
}

/// A function and the settings of its attribute, not validated yet.
pub(crate) struct Input {
    pub(crate) function: Function,
    /// True when an error of the function itself was reported.
    pub(crate) is_broken: bool,
    /// All settings but `crate`.
    pub(crate) settings: Vec<Entry>,
    /// The path of `dtq::__private`, the only module of dtq that generated code names.
    pub(crate) private: TokenStream,
}

/// The subject of `#[dtq::task]`, whose function may lack a body.
pub(crate) const TASK: &str = "a task";

/// Parses an attribute and its function, which errors call `subject`, as in `a task`. Then `expand` generates the code.
pub(crate) fn expand(
    (args, item): (TokenStream, TokenStream),
    subject: &str,
    known: &OptionTable,
    expand: impl FnOnce(Input, Errors) -> TokenStream,
) -> TokenStream {
    let mut errors = Errors::default();
    let (settings, private) = entries::parse_with_crate(args, known, |_| true, &mut errors);

    match syn::parse2::<Function>(item.clone()) {
        Ok(mut function) => {
            let before = errors.count();
            check_signature(&mut function, subject, &mut errors);
            if function.body.is_none() && subject != TASK {
                errors.at(&function.sig.ident, format!("{subject} needs a body"));
            }
            let is_broken = errors.count() > before;
            expand(Input { function, is_broken, settings, private }, errors)
        }
        Err(error) => {
            errors.at_span(error.span(), format!("{subject} must be an `async fn` or a `fn`: {error}"));
            let errors = errors.into_tokens(&[]);
            quote!(#errors #item)
        }
    }
}

/// Reports what no attribute of dtq accepts: generic or qualified functions, methods, and a second attribute that
/// generates code for the function.
fn check_signature(function: &mut Function, subject: &str, errors: &mut Errors) {
    let Signature { constness, safety, abi, generics, inputs, .. } = &function.sig;
    let receiver = inputs.iter().find(|input| matches!(input, FnArg::Receiver(_)));
    for (tokens, remedy) in [
        (constness.to_token_stream(), "cannot be a `const fn`: remove `const`"),
        (safety.to_token_stream(), "cannot be unsafe: remove `unsafe` and use an `unsafe` block in the body"),
        (abi.to_token_stream(), "cannot be `extern`: remove `extern`, or wrap the function in an ordinary one"),
        (generics.params.to_token_stream(), "cannot be generic: use concrete types without lifetime parameters"),
        (generics.where_clause.to_token_stream(), "cannot be generic: remove the `where` clause"),
        (receiver.to_token_stream(), "cannot be a method: move it out of the `impl` or `trait`"),
    ] {
        if !tokens.is_empty() {
            errors.at(tokens, format!("{subject} {remedy}"));
        }
    }
    function.attrs.retain(|attr| {
        let generates = ["task", "implement", "subscriber", "main", "test"];
        let other = attr.path().segments.last().is_some_and(|last| generates.iter().any(|name| last.ident == name));
        if other {
            errors.at(&attr.meta, format!("{subject} cannot also have this attribute: remove one of the two"));
        }
        !other
    });
}

/// The function for the compiler, without the parameter attributes of tasks. A declaration leaves no function.
pub(crate) fn stripped(function: &Function) -> TokenStream {
    let Function { attrs, vis, sig, body: Some(body) } = function else { return TokenStream::new() };
    let mut sig = sig.clone();
    for input in &mut sig.inputs {
        if let FnArg::Typed(param) = input {
            param.attrs.retain(|attr| !["state", "arg", "each", "doc"].iter().any(|known| attr.path().is_ident(known)));
        }
    }
    quote!(#(#attrs)* #vis #sig #body)
}

/// Returns the expansion of a `main` or a test that has errors: the function inside an empty one with the same name.
/// The program then still has an entry point, and the compiler still checks the body.
pub(crate) fn stub(function: &Function, errors: Errors) -> TokenStream {
    let errors = errors.into_tokens(&[]);
    let ident = &function.sig.ident;
    let inner = stripped(function);
    match function.sig.receiver() {
        Some(_) => quote!(#errors #inner),
        None => quote!(#errors #[allow(dead_code)] fn #ident() { #inner }),
    }
}

/// The attributes with this name. Code generated for a function needs the same conditions and lint levels.
pub(crate) fn attributes(attrs: &[Attribute], name: &str) -> Vec<TokenStream> {
    attrs.iter().filter(|attr| attr.path().is_ident(name)).map(ToTokens::to_token_stream).collect()
}

/// The attributes of generated code that uses the function: its conditions, and the lints that the user disabled. Only
/// the callers of a deprecated function get a warning.
pub(crate) fn inherited_attributes(attrs: &[Attribute]) -> TokenStream {
    let cfgs = attributes(attrs, "cfg");
    let allowed = attributes(attrs, "allow");
    // The lint of an `expect` fires only in the user's code.
    let expected = attrs.iter().filter(|attr| attr.path().is_ident("expect"));
    let expected = expected.filter_map(|attr| Some(&attr.meta.require_list().ok()?.tokens));
    let deprecated =
        if attributes(attrs, "deprecated").is_empty() { TokenStream::new() } else { quote!(#[allow(deprecated)]) };
    quote!(#(#cfgs)* #(#allowed)* #(#[allow(#expected)])* #deprecated)
}

/// Gives a generated token the location of a user's token: errors point there, but names resolve as in generated code.
/// A span of the user's own, from `macro_rules!`, could not see the generated local variables.
pub(crate) fn at(span: Span) -> Span {
    Span::call_site().located_at(span)
}

/// The locations of the first and the last token of the user's code. If generated code begins and ends
/// with these spans, an error in it underlines all of the user's code.
pub(crate) fn ends(tokens: &impl ToTokens) -> (Span, Span) {
    let mut spans = tokens.to_token_stream().into_iter().map(|token| token.span());
    let first = spans.next().unwrap_or_else(Span::call_site);
    (first, spans.last().unwrap_or(first))
}

/// Moves tokens to a location in the user's code.
pub(crate) fn respan(tokens: TokenStream, span: Span) -> TokenStream {
    respan_as_user_code(tokens, at(span))
}

/// Generated code that counts as the user's own, for the locations that `Location::caller` returns and for errors in
/// constants.
pub(crate) fn respan_as_user_code(tokens: TokenStream, span: Span) -> TokenStream {
    let moved = tokens.into_iter().map(|mut token| {
        token.set_span(span);
        token
    });
    moved.collect()
}

/// Marks one of the user's names as generated, so that lints about naming and dead code ignore the item that has it.
pub(crate) fn without_lints(ident: &Ident) -> Ident {
    let mut ident = ident.clone();
    ident.set_span(at(ident.span()));
    ident
}

/// A constant that fails to compile if `conflict`, an `Option<&str>`, has a message. The error points at the user's
/// tokens.
pub(crate) fn reject_conflict(conflict: TokenStream, tokens: &impl ToTokens) -> TokenStream {
    let (first, last) = ends(tokens);
    let panic = quote_spanned!(first=> ::core::panic!);
    let arguments = quote_spanned!(last=> ("{}", __conflict));
    let binding = Ident::new("__conflict", last);
    quote!(const _: () = if let ::core::option::Option::Some(#binding) = #conflict { #panic #arguments };)
}

/// `<ty as trait_>::item`. The path spans the type, so errors about the path are reported at the type.
pub(crate) fn item_of(ty: &Type, trait_: TokenStream, item: &str) -> TokenStream {
    let (first, last) = ends(ty);
    let trait_ = respan(trait_, ty.span());
    let open = quote_spanned!(first=> <);
    let item = Ident::new(item, last);
    quote_spanned!(last=> #open #ty as #trait_>::#item)
}

/// An item of a trait for the return type.
pub(crate) fn item_of_output(sig: &Signature, trait_: TokenStream, item: &str) -> TokenStream {
    match &sig.output {
        ReturnType::Type(_, ty) => item_of(ty, trait_, item),
        ReturnType::Default => {
            let item = Ident::new(item, Span::call_site());
            quote!(<() as #trait_>::#item)
        }
    }
}

/// Converts the returned value `__it` with the trait of the return type. `permanent_if` is the option of that name, and
/// `private` the module with the converting functions.
pub(crate) fn outcome(
    sig: &Signature,
    trait_: TokenStream,
    permanent_if: Option<&Path>,
    private: &TokenStream,
) -> TokenStream {
    let (first, last) = match &sig.output {
        ReturnType::Default => (sig.ident.span(), sig.ident.span()),
        ReturnType::Type(_, ty) => ends(ty),
    };
    let outcome = item_of_output(sig, trait_, "into_result");
    let returned = quote_spanned!(at(last)=> __it);
    // From the first to the last token of the type, so that an error about the type spans all of it.
    let outcome = quote_spanned!(last=> #outcome(#returned));
    let private = respan(private.clone(), first);
    match permanent_if {
        Some(rule) => quote!(#private::permanent_if(#outcome, #rule)),
        None => quote!(#private::settled(#outcome)),
    }
}

/// The documentation up to its first empty line, for the generated type, and `about` after it. More would run the
/// examples of the user's documentation twice.
pub(crate) fn docs(attrs: &[Attribute], about: &str) -> TokenStream {
    let is_text = |attr: &&Attribute| {
        let text = match &attr.meta {
            Meta::NameValue(doc) => doc.value.to_token_stream().to_string(),
            _ => String::new(),
        };
        let text = text.trim_matches(['"', ' ']);
        !text.is_empty() && !text.starts_with("```")
    };
    let docs: Vec<_> = attrs.iter().filter(|attr| attr.path().is_ident("doc")).take_while(is_text).collect();
    let about = if docs.is_empty() { about.to_owned() } else { format!("\n{about}") };
    quote!(#(#docs)* #[doc = #about])
}

/// Returns the attribute for a handler that calls this function. The handler of a plain function awaits nothing.
pub(crate) fn allow_unused_async(sig: &Signature) -> Option<TokenStream> {
    sig.asyncness.is_none().then(|| quote!(#[allow(clippy::unused_async_trait_impl)]))
}
