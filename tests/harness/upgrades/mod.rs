//! Stores that released commits have written, and the programs of those commits.

mod dumps;
mod releases;
mod site;

pub use dumps::{redis_commands, sqlite_script};
pub use releases::{Release, recorded_commits};
pub use site::{Backend, Kind, OPENED, Site, todays_program};
