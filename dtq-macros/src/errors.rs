//! Collects the errors of an item, so that one build shows all of them.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, quote};

/// The errors of one item, in the order in which they were found.
#[derive(Default)]
pub(crate) struct Errors {
    found: Vec<syn::Error>,
}

impl Errors {
    /// Adds an error that spans `tokens`, which must be the user's own.
    pub(crate) fn at(&mut self, tokens: impl ToTokens, message: impl std::fmt::Display) {
        self.found.push(syn::Error::new_spanned(tokens, message));
    }

    /// Adds an error at one place.
    pub(crate) fn at_span(&mut self, span: Span, message: impl std::fmt::Display) {
        self.found.push(syn::Error::new(span, message));
    }

    /// The number of errors so far. Callers compare two counts to learn whether a check has added one.
    pub(crate) fn count(&self) -> usize {
        self.found.len()
    }

    /// One `compile_error!` each, under the item's `#[cfg]` attributes.
    pub(crate) fn into_tokens(self, cfgs: &[TokenStream]) -> TokenStream {
        let errors = self.found.iter().map(syn::Error::to_compile_error);
        errors.map(|error| quote!(#(#cfgs)* #error)).collect()
    }
}
