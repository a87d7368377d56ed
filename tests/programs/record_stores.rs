//! Builds a commit, lets it fill each store, and saves the stores for the tests of upgrades. See RELEASING.md.

use anyhow::Context;
use dtq_tests::upgrades::Release;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let commit = std::env::args().nth(1).context("name a commit, as in `record_stores v0.1.0`")?;
    eprintln!("recorded {}", Release::of(&commit).record().await.display());
    Ok(())
}
