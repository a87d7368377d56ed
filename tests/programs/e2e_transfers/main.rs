//! A worker whose tasks write to the database of its Postgres store.

mod tasks;

use dtq::prelude::*;

#[dtq::main]
async fn main(app: &mut App) -> anyhow::Result<()> {
    app.state(dtq_tests::connect_pool(&std::env::var("DTQ_URL")?));
    Ok(())
}
