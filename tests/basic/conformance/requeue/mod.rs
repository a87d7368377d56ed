//! Running finished tasks again.

mod by_id;
mod kept_data;
mod ordered_groups;
mod task_keys;
