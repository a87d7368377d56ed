//! Struct expressions for `#[non_exhaustive]` structs in dtq's other crates.
//!
//! `buildable!` defines a struct and an exhaustive twin, which `dtq` does not export. `build!` fills in the twin and
//! converts it, so a store that forgets a new field does not compile.

/// A struct that has an exhaustive twin.
#[doc(hidden)]
pub trait Buildable {
    /// The twin. All of its fields are public.
    type Fields;

    fn from_fields(fields: Self::Fields) -> Self;

    fn into_fields(self) -> Self::Fields;
}

/// The twin of `T`, for patterns that must name every field.
pub type Fields<T> = <T as Buildable>::Fields;

/// Defines a struct that `build!` accepts. Call it with parentheses, so that rustfmt formats the struct.
#[macro_export]
macro_rules! define_buildable {
    (
        @twin $(#[$_outer:meta])* pub struct $name:ident { $($(#[$_inner:meta])* $_vis:vis $field:ident: $type:ty,)* }
    ) => {
        const _: () = {
            #[doc(hidden)]
            pub struct Fields {
                $(pub $field: $type,)*
            }

            impl $crate::types::Buildable for $name {
                type Fields = Fields;

                #[inline]
                fn from_fields(fields: Fields) -> Self {
                    Self { $($field: fields.$field,)* }
                }

                #[inline]
                fn into_fields(self) -> Fields {
                    Fields { $($field: self.$field,)* }
                }
            }
        };
    };
    (# $($definition:tt)*) => {
        # $($definition)*
        $crate::define_buildable!(@twin # $($definition)*);
    };
}
pub use define_buildable as buildable;

/// Evaluates a struct expression for a `buildable!` struct. Unlike in a plain expression, `..base` moves all of `base`.
#[macro_export]
macro_rules! build {
    ($type:path { $($field:ident $(: $value:expr)?),* $(, ..$base:expr)? $(,)? }) => {
        <$type as $crate::types::Buildable>::from_fields($crate::types::Fields::<$type> {
            $($field $(: $value)?,)*
            $(..<$type as $crate::types::Buildable>::into_fields($base))?
        })
    };
}
