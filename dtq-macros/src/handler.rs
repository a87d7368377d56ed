//! The code that calls a task's function: its implementation of the `Implementation` trait, and its registration.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Path, ReturnType, Signature, Type};

use crate::function::{self, Function};
use crate::params::{self, Argument, Param};
use crate::types;

/// A function with a body that runs a task.
pub(crate) struct Handler<'a> {
    pub(crate) function: &'a Function,
    pub(crate) params: &'a [Param],
    /// True when the signature has errors. The function is then not called, so that there are no further ones.
    pub(crate) is_broken: bool,
    pub(crate) private: &'a TokenStream,
    pub(crate) permanent_if: Option<&'a Path>,
    /// The task that the function implements; `None` if the function is the task.
    pub(crate) declaration: Option<&'a Type>,
}

/// The signature with the return type for one task. That is `T` if a batch function returns `Vec<T>`.
pub(crate) fn signature_for_one<'a>(sig: &Signature, mut arguments: impl Iterator<Item = &'a Argument>) -> Signature {
    let mut sig = sig.clone();
    if let ReturnType::Type(_, ty) = &mut sig.output
        && arguments.any(|argument| argument.each)
        && let Some(item) = types::item(ty)
    {
        **ty = item.clone();
    }
    sig
}

impl Handler<'_> {
    pub(crate) fn expand(&self) -> TokenStream {
        let Self { function: Function { attrs, sig, .. }, params, private, .. } = self;
        let ident = function::without_lints(&sig.ident);
        let attributes = function::inherited_attributes(attrs);
        let task = self.task();
        let definition = self.definition();
        let states = params::states(params, private);
        let functions = self.functions();
        quote! {
            #attributes
            impl #private::Implementation for #ident {
                type Task = #task;
                #definition
                #states
                #functions
            }
            #private::register! { #attributes TASKS: Registration<#ident> }
        }
    }

    /// The type with the arguments.
    fn task(&self) -> TokenStream {
        self.declaration.map_or(quote!(Self), |task| quote!(#task))
    }

    /// Adds what only the implementation knows to the definition of a declared task.
    fn definition(&self) -> Option<TokenStream> {
        let private = self.private;
        let sig = &self.function.sig;
        let def = function::item_of(self.declaration?, quote!(#private::Task), "DEF");
        let blocking = sig.asyncness.is_none();
        let workflow = params::is_workflow(self.params);
        // The location of this call is that of the implementation in messages.
        let implemented = function::respan_as_user_code(quote!(.implemented(#blocking, #workflow)), sig.ident.span());
        Some(quote!(const DEFINITION: #private::TaskDef = #private::Declared(#def) #implemented;))
    }

    /// Generates `handler`, which runs one task, and for a batch function also `batch`, which `handler` then calls.
    ///
    /// `batch` collects the `#[each]` argument of all calls, and takes the other arguments from the first call.
    fn functions(&self) -> TokenStream {
        let private = self.private;
        let sig = &self.function.sig;
        let task = self.task();
        // The location of the error when the function's future is not `Send`.
        let spanned_private = function::respan(private.clone(), sig.ident.span());
        let span = function::at(sig.ident.span());
        let task = if self.declaration.is_some() { task } else { function::respan(task, span) };
        let head = quote_spanned!(span=>
            async fn handler(__ctx: #spanned_private::Context, __args: #task) -> #spanned_private::AttemptOutcome);
        let allow_unused_async = function::allow_unused_async(sig);
        let head = quote!(#allow_unused_async #head);
        if self.is_broken {
            return quote!(#head { ::core::unreachable!() });
        }

        let arguments = || params::arguments(self.params);
        let call = params::call(sig, self.params, "of", private, |argument| {
            if argument.each { quote!(__each) } else { self.value_of(argument, "__args") }
        });
        let returned = signature_for_one(sig, arguments());
        let outcome = function::outcome(&returned, quote!(#private::TaskReturn), self.permanent_if, private);
        let checks = self.checks(&returned);
        let Some(each) = arguments().find(|argument| argument.each) else {
            return quote!(#head { #checks #call #outcome });
        };

        let first = self.value_of(each, "__args");
        let other = self.value_of(each, "__call");
        let has_results = matches!(&sig.output, ReturnType::Type(_, ty) if types::item(ty).is_some());
        let outcome = if has_results { quote!(#private::each(__it, |__it| #outcome)) } else { outcome };
        let batch = quote_spanned!(span=>
            async fn batch(__ctx: #spanned_private::Context, __calls: ::std::vec::Vec<#task>)
                -> #spanned_private::AttemptOutcome);
        quote! {
            #head { #private::only(Self::batch(__ctx, ::std::vec![__args]).await) }
            #allow_unused_async #batch {
                #checks
                let mut __calls = __calls.into_iter();
                let ::core::option::Option::Some(__args) = __calls.next() else {
                    return #private::AttemptOutcome::Batch(::std::vec::Vec::new());
                };
                let __each = ::core::iter::once(#first).chain(__calls.map(|__call| #other)).collect();
                #call
                #outcome
            }
        }
    }

    /// The value of an argument in the variable `call`. If its declared type is another one, the error points at the
    /// written type.
    fn value_of(&self, argument: &Argument, call: &str) -> TokenStream {
        let private = self.private;
        let ty = &argument.ty;
        let call = proc_macro2::Ident::new(call, proc_macro2::Span::call_site());
        let field = argument.field();
        if self.declaration.is_none() {
            return quote!(#call.#field);
        }
        let value = quote_spanned!(function::at(ty.span())=> { #call.#field });
        let inferred = quote_spanned!(ty.span()=> _);
        quote!(#private::argument::<#ty, #inferred>(#value))
    }

    /// Makes the compiler check types. This is within the body, so that it reports an error only once, and not for the
    /// future, too.
    fn checks(&self, returned: &Signature) -> TokenStream {
        let private = self.private;
        let arguments = params::arguments(self.params);
        let mut checks: Vec<_> =
            arguments.map(|one| function::item_of(&one.ty, quote!(#private::Movable), "assert")).collect();
        if let Some(task) = self.declaration {
            checks.push(function::item_of(task, quote!(#private::Declaration), "assert"));

            let output = match &returned.output {
                ReturnType::Type(..) => function::item_of_output(returned, quote!(#private::TaskReturn), "Output"),
                ReturnType::Default => quote_spanned!(returned.ident.span()=> ()),
            };
            let declared = quote!(#private::ResultOf<<#task as #private::Task>::Output>);
            checks.push(function::item_of(&syn::parse_quote!(#output), declared, "assert"));
        }
        quote!(let _ = (#(#checks,)*);)
    }
}
