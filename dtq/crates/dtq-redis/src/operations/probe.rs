//! Checks the server for settings that endanger tasks.

use std::sync::Arc;

use dtq_core::store::remote::Request;
use dtq_core::store::{Result, StoreError, StoreInfo, StoreWarning};
use dtq_core::types::Timestamp;
use redis::Value;

use super::inspect;
use crate::connection::address::Host;
use crate::connection::errors::{self, NODE_OF_CLUSTER};
use crate::connection::server::Connections;
use crate::connection::url::{Servers, Url};
use crate::options::DEFAULT_PREFIX;
use crate::{RedisStore, reply};

const OPERATION: &str = "probe";
/// The oldest supported version. The scripts need exclusive ranges, XPENDING IDLE and XTRIM MINID.
const MIN_VERSION: (u32, u32) = (6, 2);

pub(super) async fn probe(store: &RedisStore) -> Result<Vec<StoreWarning>> {
    // Each warning with the nodes or sentinels that have it.
    let mut found: Vec<(StoreWarning, Vec<String>)> = Vec::new();
    for (node, info) in store.router.on_primaries(OPERATION, |server| info(OPERATION, server)).await? {
        let warnings = match info {
            Ok((server, info)) => {
                let mut warnings = check_settings(store.router.url(), &server, &info)?;
                if store.router.is_cluster() {
                    warnings.extend(coverage(&server).await);
                }
                warnings
            }
            // The queues of the other nodes work.
            Err(error) if node.is_some() && error.is_transient() => {
                let remedy = "check the node with CLUSTER NODES; its queues resume when it is back";
                vec![StoreWarning::new(error.to_string(), remedy)]
            }
            Err(error) => return Err(error),
        };
        for warning in warnings {
            let node = node.iter().map(Host::to_string);
            match found.iter_mut().find(|(known, _)| *known == warning) {
                Some((_, nodes)) => nodes.extend(node),
                None => found.push((warning, node.collect())),
            }
        }
    }

    let with_nodes = |(mut warning, nodes): (StoreWarning, Vec<String>)| {
        if !nodes.is_empty() {
            warning.message += &format!(" (on {})", nodes.join(", "));
        }
        warning
    };
    if let Servers::Sentinel(sentinels) = &store.router.url().servers {
        let failing = sentinels.failing().await;
        let danger = "some sentinels do not report a primary, and a failover needs a majority";
        let remedy = "start those sentinels, or remove them from the URL if they are gone";
        if !failing.is_empty() {
            found.push((StoreWarning::new(danger, remedy), failing));
        }
    }
    let warnings = found.into_iter().map(with_nodes).collect();

    // A trial call shows whether the server and the user permit Lua code that reads undeclared keys.
    match store.call(&Request::new("queue_status").labelled(OPERATION)).await {
        Err(error) if !error.is_transient() => Err(error),
        _ => Ok(warnings),
    }
}

/// Returns a server with its reply to INFO.
async fn info(operation: &'static str, server: Arc<Connections>) -> Result<(Arc<Connections>, String)> {
    let text = info_text(server.run(operation, &redis::cmd("INFO")).await)?;
    Ok((server, text))
}

/// Returns the text of a reply to INFO. dtq does not need the command, so the text is empty if the user has no
/// permission for it, or if it was renamed or disabled.
pub(super) fn info_text(answer: Result<Value>) -> Result<String> {
    match answer {
        Err(StoreError::Unusable { detail, .. }) if detail.contains("NOPERM") || detail.contains("unknown command") => {
            Ok(String::new())
        }
        Err(StoreError::Rejected { .. }) => Ok(String::new()),
        answer => Ok(reply::text(answer?).unwrap_or_default()),
    }
}

/// Returns a field of the INFO reply, or an empty string if it is missing.
fn field<'a>(info: &'a str, name: &str) -> &'a str {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim).unwrap_or_default()
}

/// Settings that affect durability, by their names in INFO.
const SETTINGS: [&str; 6] =
    ["maxmemory_policy", "maxmemory", "used_memory", "aof_enabled", "rdb_last_bgsave_status", "role"];

/// Returns the server's version, time and settings. On a cluster, the version and the settings are those of the primary
/// that runs out of memory first.
pub(super) async fn describe(store: &RedisStore) -> Result<StoreInfo> {
    const OPERATION: &str = "describe";
    let primaries = store.router.on_primaries(OPERATION, |server| info(OPERATION, server)).await?;
    let count = primaries.len();
    let fullest = primaries.into_iter().max_by_key(|(_, info)| info.as_ref().ok().map(|(_, info)| fullness(info)));
    let (node, info) = fullest.ok_or_else(|| store.router.corrupt(OPERATION, "the cluster lists no primary"))?;
    let (server, info) = info?;

    let now = match inspect::now(store, &store.keys.fleet()).await {
        Err(error) if node.is_some() && error.is_transient() => inspect::now_of(&server).await?,
        now => now?,
    };
    let (product, version) = match field(&info, "valkey_version") {
        "" => ("Redis", field(&info, "redis_version")),
        version => ("Valkey", version),
    };

    let mut settings = Vec::from(SETTINGS.map(|name| (name, field(&info, name).to_owned())));
    let url = store.router.url();
    let prefix = &store.router.options().prefix;
    if prefix != DEFAULT_PREFIX {
        settings.push(("prefix", prefix.clone()));
    }
    if let Some(tls_version) = server.encryption() {
        settings.push(("tls", tls_version.to_owned()));
    }
    if let Servers::Sentinel(sentinels) = &url.servers
        && let Some(primary) = sentinels.primary()
    {
        settings.push(("primary", primary.to_string()));
    }
    if let Some(node) = node {
        settings.push(("primaries", count.to_string()));
        settings.push(("fullest_node", node.to_string()));
    }
    if url.replicas > 0 {
        settings.push(("replicas", url.replicas.to_string()));
    }
    let settings = settings.into_iter().filter(|(_, value)| !value.is_empty()).collect();
    Ok(StoreInfo { product, version: version.to_owned(), now, settings })
}

/// Returns the time of the server that has the registry of workers. If that node of a cluster is down, returns the time
/// of another primary.
pub(super) async fn now(store: &RedisStore) -> Result<Timestamp> {
    match inspect::now(store, &store.keys.fleet()).await {
        Err(error) if store.router.is_cluster() && error.is_transient() => {
            let times =
                store.router.on_primaries("now", |server| async move { inspect::now_of(&server).await }).await?;
            times.into_iter().find_map(|(_, time)| time.ok()).ok_or(error)
        }
        now => now,
    }
}

/// Returns the bytes of memory that a server uses, and its limit, which is zero if it has none.
pub(super) fn memory(info: &str) -> (u64, u64) {
    let used = field(info, "used_memory").parse().unwrap_or(0);
    let limit = field(info, "maxmemory").parse().unwrap_or(0);
    (used, limit)
}

/// Returns the used share of a server's memory limit in thousandths, and the used bytes.
fn fullness(info: &str) -> (u64, u64) {
    let (used, limit) = memory(info);
    (used.saturating_mul(1000).checked_div(limit).unwrap_or(0), used)
}

fn check_settings(url: &Url, server: &Connections, info: &str) -> Result<Vec<StoreWarning>> {
    if info.is_empty() {
        let unknown = "the server's settings are unknown, because INFO is disabled or denied to the user";
        let remedy = "allow INFO, or make sure that the version is 6.2 or later, \
             that maxmemory-policy is noeviction, and that AOF is on";
        return Ok(vec![StoreWarning::new(unknown, remedy)]);
    }
    let field = |name| field(info, name);
    check_version(server, field("redis_version"))?;
    if matches!(url.servers, Servers::Single) {
        check_single(info).map_err(|problem| server.unusable(problem))?;
    }
    let eviction = eviction(server, field("maxmemory_policy"), field("maxmemory") != "0")?;
    if matches!(url.servers, Servers::Single) && field("role") == "slave" {
        // During a failover, the server may become the primary, or its address may move to the new one.
        return Err(errors::replica(OPERATION, server.address()));
    }
    Ok([eviction, durability(field("aof_enabled") == "1"), replication(url, info)].into_iter().flatten().collect())
}

/// Rejects a sentinel or a cluster node, which need their own forms of URL.
fn check_single(info: &str) -> Result<(), &'static str> {
    if !field(info, "sentinel_masters").is_empty() {
        Err("it is a sentinel; write redis+sentinel://host,host/NAME in the URL")
    } else if field(info, "cluster_enabled") == "1" {
        Err(NODE_OF_CLUSTER)
    } else {
        Ok(())
    }
}

fn replication(url: &Url, info: &str) -> Option<StoreWarning> {
    let connected = field(info, "connected_slaves").parse::<u32>().ok()?;
    let wanted = url.replicas;
    if connected < wanted {
        let danger = format!("enqueue fails, because the URL has replicas={wanted} and the primary has {connected}");
        return Some(
            StoreWarning::new(danger, "start a replica, or lower the replicas option in the URL").stalling(true),
        );
    }
    if matches!(url.servers, Servers::Single) {
        return None;
    }

    // INFO has this field only if min-replicas-to-write is set.
    let is_unprotected = wanted == 0 && field(info, "min_slaves_good_slaves").is_empty();
    if connected == 0 {
        Some(StoreWarning::new("no failover is possible, because the primary has no replica", "start a replica"))
    } else if is_unprotected {
        let remedy = "limit the loss with CONFIG SET min-replicas-to-write 1 on each server, or make enqueue wait for \
             replicas with replicas=N in the URL";
        Some(StoreWarning::new("a failover can lose enqueued tasks: min-replicas-to-write is 0", remedy))
    } else {
        None
    }
}

async fn coverage(node: &Connections) -> Option<StoreWarning> {
    let danger = "all queues stop if one hash slot has no primary";
    let remedy = "set cluster-require-full-coverage no on each node";
    let setting = node.config(OPERATION, "cluster-require-full-coverage").await?;
    if setting == "yes" { Some(StoreWarning::new(danger, remedy)) } else { None }
}

fn check_version(server: &Connections, version: &str) -> Result<()> {
    if !is_too_old(version) {
        return Ok(());
    }
    Err(server.unusable(format!(
        "it runs version {version}, which lacks commands that dtq needs: use Redis 6.2 or later, or Valkey"
    )))
}

/// Returns true if the version is too old. A version that cannot be parsed counts as new.
fn is_too_old(version: &str) -> bool {
    let mut numbers = version.split('.').map_while(|part| part.parse::<u32>().ok());
    matches!((numbers.next(), numbers.next()), (Some(major), Some(minor)) if (major, minor) < MIN_VERSION)
}

fn eviction(server: &Connections, policy: &str, has_maxmemory: bool) -> Result<Option<StoreWarning>> {
    // The volatile-* policies only evict keys with an expiry time, and unfinished tasks and their receipts have none.
    if !policy.starts_with("allkeys-") {
        return Ok(None);
    }
    let danger = format!("its maxmemory-policy is {policy}: when its memory is full it deletes unfinished tasks");
    let remedy = "run CONFIG SET maxmemory-policy noeviction";
    if server.options().allow_eviction {
        return Ok(Some(StoreWarning::new(danger, remedy)));
    }
    let when = if has_maxmemory { "" } else { " (maxmemory is not set now, but could be set later)" };
    Err(server.unusable(format!("{danger}; {remedy}, or accept the loss with RedisOptions::allow_eviction{when}")))
}

fn durability(aof: bool) -> Option<StoreWarning> {
    let danger = "append-only persistence is off: tasks enqueued since the last snapshot are lost when the server \
         stops";
    let remedy = "run CONFIG SET appendonly yes, and then add that to the configuration file; \
         also set appendfsync always if you cannot afford to lose the last second of writes";
    if aof { None } else { Some(StoreWarning::new(danger, remedy)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_before_6_2_are_too_old() {
        for old in ["2.8.24", "5.0.14", "6.0.16", "6.1.240"] {
            assert!(is_too_old(old), "{old}");
        }
        for new in ["6.2.0", "7.0.15", "7.2.4", "8.6.1", "10.0.0", "unstable", ""] {
            assert!(!is_too_old(new), "{new}");
        }
    }
}
