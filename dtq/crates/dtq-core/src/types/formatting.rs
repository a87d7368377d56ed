//! Macros for the common implementations of `Debug` and `Display`.

/// Implements `Debug` with only the listed values, so that a field that is added later stays hidden. Unlike the derive,
/// it does not require `Debug` of a type parameter.
///
/// - `impl_debug!(Store { address: self.location.address, .. })` prints `Store { address: "localhost", .. }`.
/// - `impl_debug!(Handle<T>(self.id))` prints `Handle(7)`.
#[macro_export]
macro_rules! impl_debug {
    (
        $(#[$attribute:meta])*
        $type:ident $(<$parameter:ident $(: $bound:path)?>)?
        { $($label:ident: self $(.$member:ident $(($($argument:tt)*))?)+,)* .. }
    ) => {
        $(#[$attribute])*
        impl$(<$parameter $(: $bound)?>)? ::std::fmt::Debug for $type$(<$parameter>)? {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.debug_struct(stringify!($type))
                    $(.field(stringify!($label), &self $(.$member $(($($argument)*))?)+))*
                    .finish_non_exhaustive()
            }
        }
    };
    ($type:ident $(<$parameter:ident>)? (self $($value:tt)+)) => {
        impl$(<$parameter>)? ::std::fmt::Debug for $type$(<$parameter>)? {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.debug_tuple(stringify!($type)).field(&self $($value)+).finish()
            }
        }
    };
}
pub(crate) use impl_debug;

/// Formats a type exactly like one of its parts, as in `forward_fmt!(Display for Status => self.as_str())`.
macro_rules! forward_fmt {
    ($trait:ident for $type:ty => self $($part:tt)+) => {
        impl ::std::fmt::$trait for $type {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                ::std::fmt::$trait::fmt(&self $($part)+, f)
            }
        }
    };
}
pub(super) use forward_fmt;
