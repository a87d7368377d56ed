//! The subscribers of all crates of a program, collected by the linker. See `registry/linked.rs`.

use super::SubscriberRegistration;
use crate::environment::linked::collect;

collect! {
    /// All linked subscribers of the program.
    SUBSCRIBERS: [SubscriberRegistration], pub(crate) fn subscribers
}
