//! Running finished tasks again.

mod by_id;
mod kept_data;
