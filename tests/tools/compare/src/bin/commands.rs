//! dtq's command line with the tasks of the feature benchmark, for timing its commands.

#[expect(dead_code, reason = "this program runs no tasks")]
#[path = "../ledger.rs"]
mod ledger;
#[path = "../features/drivers/with_dtq/tasks.rs"]
mod tasks;

#[dtq::main]
async fn main() {}
