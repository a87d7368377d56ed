//! `#[dtq::main]`.

use proc_macro2::TokenStream;
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{FnArg, ReturnType};

use crate::entries::OptionTable;
use crate::function::{self, Function, Input};
use crate::values;

/// The settings of a worker are given at run time.
const OPTIONS: &OptionTable = &[("connect", "connect = function"), ("crate", "crate = \"path::to::dtq\"")];

pub(crate) fn main(args: TokenStream, item: TokenStream) -> TokenStream {
    function::expand((args, item), "`main`", OPTIONS, |Input { function, settings, private, .. }, mut errors| {
        let Function { vis, sig, attrs, .. } = &function;
        if sig.asyncness.is_none() || sig.ident != "main" {
            errors.at(&sig.ident, "`main` must be async: write `async fn main(app: &mut App)`");
        }
        if let Some(third) = sig.inputs.iter().nth(2) {
            errors.at(third, "`main` takes the `App` and one type with flags: add these flags to that type");
        }
        let connect = settings.iter().find_map(|entry| {
            let expected = "a function `fn(&str) -> Result<Client, StoreError>`, such as `connect = my_client`";
            values::path(entry.require_value(&mut errors)?, expected, &mut errors)
        });
        let connect = connect.map_or_else(|| quote!(#private::DEFAULT_CONNECT), |path| quote!(#path));
        if errors.count() > 0 {
            return function::stub(&function, errors);
        }
        let cfgs = function::attributes(attrs, "cfg");
        let ident = &sig.ident;
        let set_up = function::stripped(&function);
        // At the user's types, so that errors are reported there.
        let (flags, flags_type) = match sig.inputs.iter().nth(1) {
            Some(FnArg::Typed(flags)) => (quote!(, __flags), flags.ty.to_token_stream()),
            _ => (TokenStream::new(), quote!(#private::NoFlags)),
        };
        let call = match sig.inputs.first() {
            Some(FnArg::Typed(app)) => quote_spanned!(function::at(app.ty.span())=> #ident(__app #flags)),
            _ => quote!(#ident()),
        };
        let result = match &sig.output {
            ReturnType::Type(_, ty) => quote_spanned!(function::at(ty.span())=> setup_result(__returned)),
            ReturnType::Default => quote!(setup_result(__returned)),
        };
        // Inside, `main` is the user's function, because items of a block take precedence over outer ones.
        quote! {
            #(#cfgs)*
            #vis fn #ident() -> ::std::process::ExitCode {
                #set_up
                let __program = match ::core::option_env!("CARGO_BIN_NAME") {
                    ::core::option::Option::Some(__name) => __name,
                    // In a doctest, or without Cargo.
                    ::core::option::Option::None => ::core::module_path!(),
                };
                let __version = ::core::option_env!("CARGO_PKG_VERSION");
                #private::main::<#flags_type>(
                    __program,
                    __version,
                    #connect,
                    |__app: &mut #private::App, __flags| ::std::boxed::Box::pin(async move {
                        let __returned = #call.await;
                        #private::#result
                    })
                )
            }
        }
    })
}
