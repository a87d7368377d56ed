//! A package registry with its own command line, in which dtq is one subcommand.
//!
//! ```sh
//! cargo run --example registry -- publish serde 1.0.0
//! cargo run --example registry -- jobs tasks
//! cargo run --example registry -- jobs worker
//! ```

mod tasks;

use std::error::Error;
use std::process::ExitCode;

use clap::Parser;

/// A package registry
#[derive(Parser)]
enum Command {
    /// Publish a version of a package
    Publish { package: String, version: String },
    /// Run and manage background tasks
    Jobs(dtq::Cli),
}

#[tokio::main]
async fn main() -> Result<ExitCode, Box<dyn Error>> {
    match Command::parse() {
        Command::Publish { package, version } => {
            tasks::publish(&package, &version).await?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Jobs(jobs) => Ok(jobs.version(env!("CARGO_PKG_VERSION")).run(set_up).await),
    }
}

async fn set_up(app: &mut dtq::App) {
    app.state(tasks::Storage::default());
}
