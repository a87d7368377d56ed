//! `#[dtq::test]`.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::parse::Parser;
use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::{FnArg, Path, ReturnType, Signature, Token, Type};

use crate::entries::{Entry, OptionTable, Value, find};
use crate::errors::Errors;
use crate::function::{self, Function, Input};
use crate::{types, values};

const OPTIONS: &OptionTable = &[
    ("flavor", "flavor = \"multi_thread\""),
    ("interrupt interruptions repeat", "interrupt"),
    ("crate", "crate = \"path::to::dtq\""),
];

/// The methods of `Interruptions`.
const INTERRUPT: &OptionTable = &[
    ("fail_steps fail", "fail_steps"),
    ("cancel_workflows cancel", "cancel_workflows"),
    ("trust_once", "trust_once"),
    ("trust", "trust(my_task)"),
];

pub(crate) fn test(args: TokenStream, item: TokenStream) -> TokenStream {
    function::expand((args, item), "a test", OPTIONS, |Input { function, settings, private, .. }, mut errors| {
        let Function { attrs, vis, sig, .. } = &function;
        let flavor = find(&settings, "flavor").and_then(|entry| {
            let value = entry.require_value(&mut errors)?;
            values::one_of(value, &["current_thread", "multi_thread"], &mut errors)
        });
        let interruptions = find(&settings, "interrupt").map(|entry| interruptions(entry, &private, &mut errors));
        if errors.count() > 0 {
            return function::stub(&function, errors);
        }
        let Some(app) = app_type(sig) else {
            errors.at(&sig.ident, "the test must be an `async fn` whose only parameter is `t: &TestApp`");
            return function::stub(&function, errors);
        };
        let several_threads = flavor.is_some_and(|flavor| flavor == "MultiThread");
        let ident = &sig.ident;
        // The attributes belong to the test, such as `#[ignore]` and `#[should_panic]`.
        let inner = function::stripped(&Function { attrs: Vec::new(), ..function.clone() });
        // At the user's types, so that errors are reported there.
        let call = quote_spanned!(function::at(app.span())=> #ident(__app));
        let check = match &sig.output {
            ReturnType::Type(_, ty) => {
                let check = function::item_of(ty, quote!(#private::TestReturn), "check");
                quote!(#check(#call.await))
            }
            ReturnType::Default => quote!(#call.await),
        };
        let run = match interruptions {
            // Each run creates its own `TestApp`.
            Some(interruptions) => {
                quote!(#private::block_on_test(#several_threads, #interruptions.run(async |__app| #check)))
            }
            None => quote!(#private::test(#several_threads, |__app| ::std::boxed::Box::pin(async move { #check }))),
        };
        // Inside, the name is the user's function, because items of a block take precedence over outer ones.
        quote! {
            #(#attrs)*
            #[::core::prelude::v1::test]
            #vis fn #ident() {
                #inner
                #run
            }
        }
    })
}

/// Returns the type of the parameter, if the test is an `async fn` that takes one shared reference.
fn app_type(sig: &Signature) -> Option<&Type> {
    if sig.asyncness.is_none() || sig.inputs.len() != 1 {
        return None;
    }
    let FnArg::Typed(app) = sig.inputs.first()? else { return None };
    let reference = types::reference(&app.ty)?;
    if reference.mutability.is_some() { None } else { Some(&*app.ty) }
}

/// Returns the `Interruptions` of the `interrupt` option.
fn interruptions(entry: &Entry, private: &TokenStream, errors: &mut Errors) -> TokenStream {
    if !cfg!(feature = "test-util") {
        errors.at(&entry.key, "this option needs dtq's `test-util` feature: enable it in `[dev-dependencies]`");
    }
    if matches!(entry.value, Value::Set(_)) {
        errors
            .at(&entry.key, "write `interrupt`, or a list of names such as `interrupt(fail_steps, cancel_workflows)`");
    }
    let mut interruptions = quote!(#private::Interruptions::new());
    for field in entry.fields(INTERRUPT, errors) {
        match method_calls(&field) {
            Some(calls) => interruptions.extend(calls),
            None => errors.at(&field.key, format!("write this option as `{}`", field.example)),
        }
    }
    interruptions
}

/// Returns the calls that set one option of `Interruptions`, or `None` if it has the wrong form.
fn method_calls(Entry { key, value, .. }: &Entry) -> Option<TokenStream> {
    match value {
        Value::List(tasks) if key == "trust" => {
            let tasks = Punctuated::<Path, Token![,]>::parse_terminated.parse2(tasks.clone()).ok()?.into_iter();
            Some(quote!(#(.#key::<#tasks>())*))
        }
        Value::Flag if key != "trust" => Some(quote!(.#key())),
        _ => None,
    }
}
