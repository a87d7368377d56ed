//! The attribute macros of dtq, a distributed task framework.
//!
//! Do not depend on this crate directly. The generated code calls private items of the matching version of `dtq`, which
//! re-exports every macro and has the full documentation with examples.
//!
//! | Macro | Turns a function into |
//! |---|---|
//! | [`#[dtq::task]`](macro@task) | a task that clients enqueue and workers run |
//! | [`#[dtq::implement]`](macro@implement) | the implementation of a task that is declared without a body |
//! | [`#[dtq::subscriber]`](macro@subscriber) | a handler for a Redis stream, list or channel |
//! | [`#[dtq::config]`](macro@config) | the configuration that replaces options when the program starts |
//! | [`#[dtq::main]`](macro@main) | a worker program with logging, configuration and a command line |
//! | [`#[dtq::test]`](macro@test) | a test with an in-memory store and a manual clock |
//!
//! [`policy!`] and [`queue!`] create constants with options that many tasks share.
//!
//! Each macro validates the function and its options at compile time, and reports all errors together.
//!
//! # Cargo features
//! `subscribers` enables `#[dtq::subscriber]`, and `test-util` adds what the test kit needs to each task. The `dtq`
//! features with the same names turn them on.

mod awaits;
mod backoff;
mod config_attr;
mod conflicts;
mod determinism;
mod entries;
mod errors;
mod function;
mod handler;
mod implement;
mod keys;
mod main_attr;
mod options;
mod params;
mod shared;
mod signals;
#[cfg(test)]
mod snapshots;
mod subscriber;
mod task;
mod test_attr;
mod types;
mod values;

use proc_macro::TokenStream;

/// The `task` attribute is implemented in `dtq-macros` and documented as `dtq::task`.
#[proc_macro_attribute]
pub fn task(args: TokenStream, item: TokenStream) -> TokenStream {
    task::task(args.into(), item.into()).into()
}

/// The `implement` attribute is implemented in `dtq-macros` and documented as `dtq::implement`.
#[proc_macro_attribute]
pub fn implement(args: TokenStream, item: TokenStream) -> TokenStream {
    implement::implement(args.into(), item.into()).into()
}

/// The `subscriber` attribute is implemented in `dtq-macros` and documented as `dtq::subscriber`.
#[proc_macro_attribute]
pub fn subscriber(args: TokenStream, item: TokenStream) -> TokenStream {
    if !cfg!(feature = "subscribers") {
        let message = "`#[dtq::subscriber]` requires dtq's `subscribers` feature: enable it in Cargo.toml";
        return syn::Error::new(proc_macro2::Span::call_site(), message).into_compile_error().into();
    }
    subscriber::subscriber(args.into(), item.into()).into()
}

/// The `config` attribute is implemented in `dtq-macros` and documented as `dtq::config`.
#[proc_macro_attribute]
pub fn config(args: TokenStream, item: TokenStream) -> TokenStream {
    config_attr::config(args.into(), item.into()).into()
}

/// The `main` attribute is implemented in `dtq-macros` and documented as `dtq::main`.
#[proc_macro_attribute]
pub fn main(args: TokenStream, item: TokenStream) -> TokenStream {
    main_attr::main(args.into(), item.into()).into()
}

/// The `test` attribute is implemented in `dtq-macros` and documented as `dtq::test`.
#[proc_macro_attribute]
pub fn test(args: TokenStream, item: TokenStream) -> TokenStream {
    test_attr::test(args.into(), item.into()).into()
}

/// Reports that a workflow is a task, and then treats the function as one.
#[doc(hidden)]
#[proc_macro_attribute]
pub fn workflow(args: TokenStream, item: TokenStream) -> TokenStream {
    let remedy = "a workflow is a task: write `#[dtq::task]`, take `flow: &Flow`, and run each step with \
                  `flow.run(step::enqueue(..)).await`";
    task::misnamed(remedy, args.into(), item.into()).into()
}

/// Reports that a job is a task, and then treats the function as one.
#[doc(hidden)]
#[proc_macro_attribute]
pub fn job(args: TokenStream, item: TokenStream) -> TokenStream {
    task::misnamed("jobs and activities are tasks: write `#[dtq::task]`", args.into(), item.into()).into()
}

/// The `policy` macro is implemented in `dtq-macros` and documented as `dtq::policy`.
#[proc_macro]
pub fn policy(args: TokenStream) -> TokenStream {
    shared::policy(args.into()).into()
}

/// The `queue` macro is implemented in `dtq-macros` and documented as `dtq::queue`.
#[proc_macro]
pub fn queue(args: TokenStream) -> TokenStream {
    shared::queue(args.into()).into()
}
