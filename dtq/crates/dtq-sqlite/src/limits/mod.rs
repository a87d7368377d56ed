//! The limits of a queue, of its task names and of their groups. Most files have a counterpart in `redis/lua/limits/`.
//!
//! A *lane* is the tasks that share a limit: `<name>`, or `<name> <group>` for a task with a group. A ready task that
//! may not start is *parked* in its lane, so that it blocks no other task. A task with a group or a limit is parked as
//! soon as it is ready. `task_format.rs` defines the *place* by which a lane is ordered.

mod config;
mod cooldowns;
pub(super) mod eligible;
pub(super) mod overrides;
pub(super) mod parked;
mod permits;
pub(super) mod rate;
mod round_robin;

use dtq_core::types::GroupLimits;

/// Returns the scope in which the groups of a task name are counted: the name, or an empty text if the queue has group
/// limits.
pub(crate) fn group_scope(of_queue: Option<GroupLimits>, name: &str) -> &str {
    if of_queue.is_some() { "" } else { name }
}

/// Returns the lane of a group in a task name or a scope.
fn lane(name: &str, group: &str) -> String {
    format!("{name} {group}")
}
