//! Stores and reads the definitions of tasks.

use std::collections::BTreeMap;

use dtq_core::store::Result;

use crate::{RedisStore, reply};

pub(super) async fn define(store: &RedisStore, definitions: &BTreeMap<String, String>) -> Result<()> {
    if definitions.is_empty() {
        return Ok(());
    }
    store.router.run("define", redis::cmd("HSET").arg(store.keys.definitions()).arg(definitions)).await.map(drop)
}

pub(super) async fn read(store: &RedisStore, name: Option<&str>) -> Result<BTreeMap<String, String>> {
    const OPERATION: &str = "definitions";
    let key = store.keys.definitions();
    if let Some(name) = name {
        let answer = store.router.run(OPERATION, redis::cmd("HGET").arg(key).arg(name)).await?;
        return Ok(reply::text(answer).map(|text| (name.to_owned(), text)).into_iter().collect());
    }
    let answer = store.router.run(OPERATION, redis::cmd("HGETALL").arg(key)).await?;
    redis::from_redis_value(answer).map_err(|_| store.router.corrupt(OPERATION, "an unexpected reply"))
}
