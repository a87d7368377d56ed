//! The subscribers of all crates of a program, collected by the linker. See `registry/linked.rs`.

use super::SubscriberRegistration;

#[cfg(not(feature = "linkme"))]
inventory::collect!(SubscriberRegistration);

/// All linked subscribers of the program.
#[cfg(feature = "linkme")]
#[linkme::distributed_slice]
pub static SUBSCRIBERS: [SubscriberRegistration];

pub(crate) fn subscribers() -> impl Iterator<Item = SubscriberRegistration> {
    #[cfg(not(feature = "linkme"))]
    return inventory::iter::<SubscriberRegistration>().copied();
    #[cfg(feature = "linkme")]
    SUBSCRIBERS.iter().copied()
}
