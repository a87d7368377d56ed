//! `#[dtq::config]`.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;

use crate::entries::OptionTable;
use crate::function::{self, Input};

const OPTIONS: &OptionTable = &[("crate", "crate = \"path::to::dtq\"")];

pub(crate) fn config(args: TokenStream, item: TokenStream) -> TokenStream {
    function::expand((args, item), "a configuration", OPTIONS, |Input { function, private, .. }, mut errors| {
        let sig = &function.sig;
        if sig.asyncness.is_some() || sig.inputs.len() != 1 {
            errors.at(&sig.ident, format!("write `fn {}(config: &mut dtq::Config)`, without `async`", sig.ident));
        }
        if errors.count() > 0 {
            return function::stub(&function, errors);
        }
        let cfgs = function::attributes(&function.attrs, "cfg");
        let ident = &sig.ident;
        // At the user's types, so that errors are reported there.
        let call = quote_spanned!(function::at(sig.inputs.span())=> #ident(__config));
        let result = quote_spanned!(function::at(sig.output.span())=> setup_result(__returned));
        let run = quote!(|__config: &mut #private::Config| { let __returned = #call; #private::#result });
        let new = function::respan_as_user_code(quote!(#private::ConfigFunction::new(#run)), ident.span());
        let function = function::stripped(&function);
        quote! {
            #function
            #(#cfgs)*
            const _: () = {
                const __DTQ_CONFIG: #private::ConfigFunction = #new;
                #private::register! { CONFIGS: ConfigFunction = __DTQ_CONFIG }
            };
        }
    })
}
