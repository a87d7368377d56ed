//! Task definitions and their options.

mod corrections;
mod cron_syntax;
mod declarations;
mod on_failure;
mod permanent_errors;
mod task_keys;
mod unknown_arguments;
