//! With the `test-util` feature, each `.await` in a task function becomes a point at which a test can interrupt it.
//!
//! Waiting for the function to return `Pending` would miss most of these points, because the fake services of a test
//! are usually ready at once.

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use quote::{quote, quote_spanned};

use crate::function::Function;
use crate::params::{self, Param};

/// The calls whose arguments stay unchanged: functions that would never return if their future were stopped, and
/// macros that show their arguments as text.
const UNMARKED: &[&str] = &["block_on", "block_in_place", "assert", "debug_assert", "dbg", "ensure", "stringify"];

/// Returns the function with `.__dtq_mark().await` in place of each `.await`.
pub(crate) fn marked(function: &Function, params: &[Param], private: &TokenStream) -> Function {
    let mut function = function.clone();
    if cfg!(feature = "test-util")
        && function.sig.asyncness.is_some()
        && !params::is_workflow(params)
        && let Some(body) = &function.body
        && !has_fragment(body)
        && let Some(tokens) = mark(body)
    {
        // Inner attributes (`#![..]`) must stay first in the body, so the import goes after them.
        let mut statements = &tokens[..];
        while let [TokenTree::Punct(hash), TokenTree::Punct(_), _, rest @ ..] = statements
            && hash.as_char() == '#'
        {
            statements = rest;
        }
        let inner_attributes = &tokens[..tokens.len() - statements.len()];
        function.body =
            Some(with_tokens(body, quote!(#(#inner_attributes)* use #private::MarkAwait as _; #(#statements)*)));
    }
    function
}

/// Returns true if the code has a fragment from `macro_rules!`. The compiler would forget its precedence if the code
/// were rebuilt.
fn has_fragment(group: &Group) -> bool {
    group.delimiter() == Delimiter::None
        || group.stream().into_iter().any(|token| matches!(token, TokenTree::Group(inner) if has_fragment(&inner)))
}

/// Returns the new tokens of a group, or `None` if it has no `.await`.
fn mark(group: &Group) -> Option<Vec<TokenTree>> {
    let mut tokens = Vec::new();
    let mut has_await = false;
    for mut token in group.stream() {
        // The patterns match the preceding tokens and the current one.
        match (&tokens[..], &token) {
            // A module does not see the import of the trait.
            ([.., TokenTree::Ident(keyword), _], TokenTree::Group(_)) if keyword == "mod" => {}
            ([.., TokenTree::Ident(name)] | [.., TokenTree::Ident(name), TokenTree::Punct(_)], TokenTree::Group(_))
                if UNMARKED.iter().any(|own| name == own) => {}
            (_, TokenTree::Group(inner)) => {
                if let Some(marked) = mark(inner) {
                    token = with_tokens(inner, marked.into_iter().collect()).into();
                    has_await = true;
                }
            }
            ([.., TokenTree::Punct(dot)], TokenTree::Ident(keyword)) if dot.as_char() == '.' && keyword == "await" => {
                tokens.extend(quote_spanned!(keyword.span()=> __dtq_mark().));
                has_await = true;
            }
            _ => {}
        }
        tokens.push(token);
    }
    if has_await { Some(tokens) } else { None }
}

fn with_tokens(group: &Group, tokens: TokenStream) -> Group {
    let mut new = Group::new(group.delimiter(), tokens);
    new.set_span(group.span());
    new
}
