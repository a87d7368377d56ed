//! Enums whose variants have names.

/// Defines an enum with a name for each variant, as in `Queued = "queued"`.
///
/// The signature of the method that returns the name follows the enum. The private constant `VARIANTS` lists the
/// variants in their order. Call the macro with parentheses, so that rustfmt formats the enum.
#[macro_export]
macro_rules! named_enum {
    (
        $(#[$outer:meta])*
        $vis:vis enum $enum:ident { $($(#[$inner:meta])* $variant:ident = $name:literal,)* }

        $(#[$method_attribute:meta])*
        $method_vis:vis const fn $method:ident(self) -> &'static str;
    ) => {
        $(#[$outer])*
        $vis enum $enum {
            $($(#[$inner])* $variant,)*
        }

        impl $enum {
            #[allow(dead_code, reason = "not every enum needs the list")]
            const VARIANTS: [Self; [$($name),*].len()] = [$(Self::$variant),*];

            $(#[$method_attribute])*
            $method_vis const fn $method(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}
pub(super) use named_enum;
