//! Collects items from all crates of a program. See `registry/linked.rs`.

/// Declares a slice that `register!` adds to, and a function that iterates over it.
macro_rules! collect {
    ($(#[$attribute:meta])* $slice:ident: [$type:ty], $vis:vis fn $items:ident) => {
        #[cfg(not(feature = "linkme"))]
        inventory::collect!($type);

        $(#[$attribute])*
        #[cfg(feature = "linkme")]
        #[linkme::distributed_slice]
        pub static $slice: [$type];

        $vis fn $items() -> impl Iterator<Item = &'static $type> {
            #[cfg(not(feature = "linkme"))]
            return inventory::iter::<$type>();
            #[cfg(feature = "linkme")]
            $slice.iter()
        }
    };
}
pub(crate) use collect;
