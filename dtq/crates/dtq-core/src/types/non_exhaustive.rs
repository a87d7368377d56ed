//! A replacement for `#[non_exhaustive]` that applies only outside of dtq's crates.

use std::fmt;

/// The type of a hidden field that keeps users from building or matching a whole struct, so that fields can be added. The stores
/// still can, so the compiler makes each of them handle a new field. `dtq` does not export this type.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NonExhaustive;

impl fmt::Debug for NonExhaustive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}
