//! Turns calls that people expect from other frameworks into compile errors that name the remedy.
//!
//! The compiler suggests a method by its `#[doc(alias)]` only within the same crate. So each guess is a hidden function
//! that nobody can call, because it requires a trait that nothing implements. That trait has the message.

use super::task_error::TaskError;

/// Declares a trait for each message. A message must not contain braces, other than in `{Self}`.
#[doc(hidden)]
#[macro_export]
macro_rules! remedies {
    ($($name:ident = $message:literal;)+) => {
        mod remedy {$(
            #[diagnostic::on_unimplemented(message = $message, label = "dtq has no such function")]
            pub trait $name {}
        )+}
    };
}

/// Declares the functions that fail with each of the [`remedies!`] of the same file. Give them the parameters that
/// callers are likely to pass, or the compiler reports those too.
#[doc(hidden)]
#[macro_export]
macro_rules! guesses {
    ($($vis:vis $remedy:ident: $($name:ident $parameters:tt)+;)+) => {$($(
        // The result can be any type, so that the code which uses it causes no further errors. Without the lifetime,
        // the compiler would reject the bound here, instead of at the call.
        #[doc(hidden)]
        $vis fn $name<Any> $parameters -> Any
        where
            for<'a> Self: remedy::$remedy,
        {
            unreachable!()
        }
    )+)+};
}

remedies! {
    UseRateLimited = "for a 429 or a Retry-After header, return `TaskError::rate_limited(delay, error)`, which uses \
                      no attempt; to retry another failure after a delay, return \
                      `TaskError::with_backoff(delay, error)`";
    UseNew = "errors are retried by default: use `?`, or return `TaskError::new(error)`";
    UsePermanent = "to fail without a retry, return `TaskError::permanent(error)`";
}

impl TaskError {
    guesses! {
        pub UseRateLimited: retry_after(_: impl Sized, _: impl Sized) retry_in(_: impl Sized, _: impl Sized);
        pub UseNew: retry(_: impl Sized) retryable(_: impl Sized) transient(_: impl Sized);
        pub UsePermanent: fatal(_: impl Sized) non_retryable(_: impl Sized) unrecoverable(_: impl Sized);
    }
}
