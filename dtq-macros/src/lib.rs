//! The attribute macros of dtq. Their documentation is in the `dtq` crate, which re-exports them.
//!
//! Each macro validates the function and its settings, collects all errors, and generates code that only calls
//! functions of `dtq::__private`.

mod backoff;
mod conflicts;
mod cron;
mod entries;
mod errors;
mod function;
mod handler;
mod implement;
mod main_attr;
mod options;
mod params;
#[cfg(test)]
mod snapshots;
mod subscriber;
mod suggest;
mod task;
mod test_attr;
mod types;
mod values;

use proc_macro::TokenStream;

/// Turns a function into a task. See `dtq::task`.
#[proc_macro_attribute]
pub fn task(args: TokenStream, item: TokenStream) -> TokenStream {
    task::task(args.into(), item.into()).into()
}

/// Makes a function the implementation of a declared task. See `dtq::implement`.
#[proc_macro_attribute]
pub fn implement(args: TokenStream, item: TokenStream) -> TokenStream {
    implement::implement(args.into(), item.into()).into()
}

/// Turns a function into a handler for messages of other programs. See `dtq::subscriber`.
#[proc_macro_attribute]
pub fn subscriber(args: TokenStream, item: TokenStream) -> TokenStream {
    if !cfg!(feature = "subscribers") {
        let message =
            "`#[dtq::subscriber]` needs dtq's feature \"subscribers\": add it to the `features` of dtq in Cargo.toml";
        return syn::Error::new(proc_macro2::Span::call_site(), message).into_compile_error().into();
    }
    subscriber::subscriber(args.into(), item.into()).into()
}

/// Turns a set-up function into a worker program. See `dtq::main`.
#[proc_macro_attribute]
pub fn main(args: TokenStream, item: TokenStream) -> TokenStream {
    main_attr::main(args.into(), item.into()).into()
}

/// Turns a function into a test of tasks. See `dtq::test`.
#[proc_macro_attribute]
pub fn test(args: TokenStream, item: TokenStream) -> TokenStream {
    test_attr::test(args.into(), item.into()).into()
}
