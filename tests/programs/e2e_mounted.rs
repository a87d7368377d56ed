//! A program that sets its store in code, and mounts the commands of dtq.

use std::process::ExitCode;

use clap::Parser;
use dtq::Client;

#[dtq::task]
async fn ship() {}

#[derive(Parser)]
struct Shop {
    #[arg(long)]
    dry_run: bool,
    #[arg(long)]
    config: Option<String>,
    #[arg(long)]
    config_dir: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    Order,
    SwitchStore,
    Jobs(dtq::Cli),
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    Client::connect(&std::env::var("SHOP_URL")?)?.make_current()?;
    match Shop::parse().command {
        Command::Order => drop(ship::enqueue().await?),
        Command::SwitchStore => Client::connect("sqlite::memory:")?.make_current()?,
        Command::Jobs(jobs) => return Ok(jobs.run(async |_: &mut dtq::App| {}).await),
    }
    Ok(ExitCode::SUCCESS)
}
