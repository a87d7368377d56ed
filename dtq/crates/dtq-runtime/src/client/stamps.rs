//! Numbers the calls that replace each other, so that the store knows their order even if some of them wait in an
//! outbox. A call's *stamp* is the random id of its process, and a number that rises with each call.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::{LazyLock, Mutex};

use dtq_core::internal::lock;
use dtq_core::types::{CallOrigin, CallStamp, NewTask};

/// How a call reaches the store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Direct,
    Outbox,
}

struct Sender {
    latest: CallStamp,
    /// The task names that this process has called through an outbox.
    outbox_names: BTreeSet<String>,
}

impl Sender {
    fn uses_outbox_for(&self, task: &NewTask) -> bool {
        std::iter::once(&task.task).chain(&task.aliases).any(|name| self.outbox_names.contains(name))
    }
}

// All clients of a process share it, because a call through an outbox may have none.
static SENDER: LazyLock<Mutex<Sender>> = LazyLock::new(|| {
    // The id must fit into an `f64`, so that it survives any JSON tool. It comes from a hasher, so that it does not use
    // up a random number of a simulation.
    let sender = (RandomState::new().hash_one(()) >> (u64::BITS - f64::MANTISSA_DIGITS)).cast_signed();
    Mutex::new(Sender { latest: CallStamp { sender, number: 0 }, outbox_names: BTreeSet::new() })
});

/// Sets the origin of each task whose unique key merges calls.
pub(super) fn stamp(tasks: &mut [NewTask], route: Route) {
    for task in tasks.iter_mut().filter(|task| task.merge_key().is_some()) {
        let mut sender = lock(&SENDER);
        sender.latest.number += 1;
        if route == Route::Outbox {
            sender.outbox_names.insert(task.task.clone());
        }
        let uses_outbox = sender.uses_outbox_for(task);
        *task.origin_mut() = CallOrigin { stamp: Some(sender.latest), row: None, uses_outbox };
    }
}

/// Sets only [`CallOrigin::uses_outbox`]. The calls of a workflow have no stamp, because any worker may send them again.
pub(crate) fn note_outbox_use(tasks: &mut [NewTask]) {
    for task in tasks.iter_mut().filter(|task| task.merge_key().is_some()) {
        let uses_outbox = lock(&SENDER).uses_outbox_for(task);
        task.origin_mut().uses_outbox = uses_outbox;
    }
}
