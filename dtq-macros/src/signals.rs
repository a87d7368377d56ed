//! Finds the signals for which a workflow waits, so that a sender without its code knows which of them have secrets.

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use quote::ToTokens;
use syn::{FnArg, Path};

use crate::function::Function;
use crate::params::{self, Param};
use crate::types;

/// With one of these words, a name may mean something else in the body than beside the function.
const LOCAL_NAMES: [&str; 6] = ["use", "const", "static", "mod", "cfg", "macro_rules"];

/// Returns the constant in each `flow.signal(CONSTANT)` and `flow.try_signal(CONSTANT)` of the body.
pub(crate) fn awaited_in(function: &Function, params: &[Param]) -> Vec<TokenStream> {
    let flow = function.sig.inputs.iter().find_map(|input| match input {
        FnArg::Typed(input) if types::reference(&input.ty).is_some_and(|ty| types::is_called(&ty.elem, &["Flow"])) => {
            Some(input.pat.to_token_stream().to_string())
        }
        _ => None,
    });
    let mut found = Vec::new();
    if let (Some(flow), Some(body), true) = (flow, &function.body, params::is_workflow(params))
        && search(body.stream(), &flow, &mut found).is_none()
    {
        found.clear();
    }
    found
}

/// Returns `None` if the tokens have local names.
fn search(tokens: TokenStream, flow: &str, found: &mut Vec<TokenStream>) -> Option<()> {
    let tokens = Vec::from_iter(tokens);
    for (index, token) in tokens.iter().enumerate() {
        match token {
            TokenTree::Ident(word) if LOCAL_NAMES.iter().any(|local| word == local) => return None,
            TokenTree::Group(group) => {
                if let [.., TokenTree::Ident(receiver), TokenTree::Punct(_), TokenTree::Ident(method)] =
                    &tokens[..index]
                    && receiver == flow
                    && (method == "signal" || method == "try_signal")
                    && group.delimiter() == Delimiter::Parenthesis
                    && syn::parse2(group.stream()).is_ok_and(|path| is_constant(&path))
                    && found.iter().all(|known| known.to_string() != group.stream().to_string())
                {
                    found.push(group.stream());
                }
                search(group.stream(), flow, found)?;
            }
            _ => {}
        }
    }
    Some(())
}

fn is_constant(path: &Path) -> bool {
    path.segments.last().is_some_and(|last| !last.ident.to_string().contains(char::is_lowercase))
}
