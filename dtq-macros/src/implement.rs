//! `#[dtq::implement]`.

use proc_macro2::{TokenStream, TokenTree};
use quote::quote;
use syn::{FnArg, Type};

use crate::errors::Errors;
use crate::function::{self, Function, Input};
use crate::handler::Handler;
use crate::options::{self, some};
use crate::params::{self, Param};
use crate::{awaits, conflicts, task, types};

pub(crate) fn implement(args: TokenStream, item: TokenStream) -> TokenStream {
    // The path of the declared task comes before the first comma, and the options after it.
    let mut args = args.into_iter();
    let task =
        args.by_ref().take_while(|token| !matches!(token, TokenTree::Punct(comma) if comma.as_char() == ',')).collect();

    function::expand((args.collect(), item), "an implementation", task::OPTIONS, |input, mut errors| {
        let Input { function, is_broken, settings, private } = input;
        let before = errors.count();
        let declaration = declaration(task, &function, &mut errors);
        let params = params::validate_task(&function.sig, &mut errors);
        let is_broken = is_broken || errors.count() > before;

        check_parameters(&function, &params, &mut errors);
        let mut permanent_if = None;
        for entry in &settings {
            if entry.key == "permanent_if" {
                permanent_if =
                    entry.require_value(&mut errors).and_then(|path| options::permanent_if(path, &mut errors));
            } else {
                errors.at(&entry.key, "this option belongs on the declaration: move it there");
            }
        }
        let errors = errors.into_tokens(&function::attributes(&function.attrs, "cfg"));
        let stripped = function::stripped(&awaits::marked(&function, &params, &private));
        let mut code = TokenStream::new();
        // A method is inside an `impl`, which cannot contain the generated type.
        if let Some(task) = declaration
            && function.sig.receiver().is_none()
        {
            let permanent_if = permanent_if.as_ref();
            code = expand(&Handler {
                function: &function,
                params: &params,
                is_broken,
                private: &private,
                permanent_if,
                declaration: Some(&task),
            });
        }
        quote!(#errors #stripped #code)
    })
}

/// Parses the path of the declared task.
fn declaration(path: TokenStream, function: &Function, errors: &mut Errors) -> Option<Type> {
    let ident = &function.sig.ident;
    let task = syn::parse2::<Type>(path).ok();
    match task.as_ref().map(types::peel) {
        Some(Type::Path(path)) if path.path.is_ident(ident) => errors.at(
            ident,
            format!(
                "the implementation would shadow its declaration: give it another name, or write a path such as \
                 `tasks::{ident}`"
            ),
        ),
        Some(Type::Path(_)) => return task,
        _ => errors.at_span(
            proc_macro2::Span::call_site(),
            "name the declared task first, as in `#[dtq::implement(welcome)]`",
        ),
    }
    None
}

fn check_parameters(function: &Function, params: &[Param], errors: &mut Errors) {
    conflicts::check_implementation(function, params, errors);
    if params::arguments(params).any(|argument| argument.each) {
        conflicts::check_batch_function(params, errors);
    }
    for input in &function.sig.inputs {
        let FnArg::Typed(input) = input else { continue };
        for attr in input.attrs.iter().filter(|attr| attr.path().is_ident("arg")) {
            errors.at(&attr.meta, "the declaration defines how arguments are stored: move this attribute there");
        }
    }
}

/// Generates a type with the name of the function, its handler, and the checks against the declaration.
fn expand(handler: &Handler<'_>) -> TokenStream {
    let Handler { function: Function { attrs, vis, sig, .. }, params, private, .. } = handler;
    let ident = function::without_lints(&sig.ident);
    let attributes = function::inherited_attributes(attrs);
    let docs = function::docs(attrs, "The implementation of a declared task, for `App::register`.");
    let implementation = handler.expand();

    let count = params::arguments(params).count();
    let each = params::arguments(params).find(|argument| argument.each).map(|argument| some(argument.name()));
    let each = each.unwrap_or(quote!(::core::option::Option::None));
    let conflict =
        quote!(#private::implementation_conflict(&<#ident as #private::Implementation>::DEFINITION, #count, #each));
    let check = function::reject_conflict(conflict, &sig.ident);
    let check = if handler.is_broken { TokenStream::new() } else { quote!(#attributes #check) };

    quote! {
        #docs #attributes
        #[allow(dead_code)]
        #vis struct #ident {}
        #implementation
        #check
    }
}
