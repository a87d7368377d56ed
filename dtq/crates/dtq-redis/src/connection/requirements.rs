//! What a server must report in INFO before dtq keeps tasks in it. Each new connection for commands checks this.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use redis::RedisResult;

use super::errors::{self, NODE_OF_CLUSTER};
use super::misconfigured;
use super::socket::Connection;

/// The oldest supported version. The scripts need exclusive ranges, XPENDING IDLE and XTRIM MINID.
const MIN_VERSION: (u32, u32) = (6, 2);

/// What the URL of a store demands of its servers.
#[derive(Clone, Copy)]
pub(crate) struct Requirements {
    /// True unless the URL names sentinels or a cluster.
    pub(super) is_single: bool,
    pub(super) allow_eviction: bool,
    pub(super) allow_no_aof: bool,
}

/// What the earlier connections to a server have shown.
#[derive(Default)]
pub(super) struct Checks {
    has_passed: AtomicBool,
    /// A network that drops large replies drops that of INFO too. A worker then needs a connection to give way.
    skips_next: AtomicBool,
}

impl Requirements {
    /// Returns the connection if its server meets the requirements.
    pub(super) async fn admit(self, mut connection: Connection, checks: &Checks) -> RedisResult<Connection> {
        if checks.skips_next.swap(false, Relaxed) {
            return Ok(connection);
        }
        let info = match redis::cmd("INFO").query_async::<String>(&mut connection).await {
            Ok(info) => info,
            Err(error) if errors::is_unavailable_command(&error) => String::new(),
            Err(error) => {
                checks.skips_next.store(error.is_io_error() && checks.has_passed.load(Relaxed), Relaxed);
                return Err(error);
            }
        };
        let checked = self.check(&info);
        checks.has_passed.store(checked.is_ok(), Relaxed);
        checked.map(|()| connection)
    }

    /// Checks a reply to INFO, which is empty if the command is unavailable.
    pub(crate) fn check(self, info: &str) -> RedisResult<()> {
        // While a server loads its data, it reports that it has no append-only file.
        if field(info, "loading") == "1" || field(info, "async_loading") == "1" {
            return Err(redis::make_extension_error("LOADING".into(), Some("the server is loading its data".into())));
        }
        self.problem(info).map_or(Ok(()), |problem| Err(misconfigured(problem)))
    }

    fn problem(self, info: &str) -> Option<String> {
        let version = field(info, "redis_version");
        let policy = field(info, "maxmemory_policy");
        Some(if is_too_old(version) {
            format!("it runs version {version}, which lacks commands that dtq needs: use Redis 6.2 or later, or Valkey")
        } else if self.is_single && !field(info, "sentinel_masters").is_empty() {
            "it is a sentinel; write redis+sentinel://host,host/NAME in the URL".into()
        } else if self.is_single && field(info, "cluster_enabled") == "1" {
            NODE_OF_CLUSTER.into()
        } else if policy.is_empty() && !self.allow_eviction {
            "its maxmemory-policy is unknown, because INFO is disabled, denied or incomplete; run ACL SETUSER NAME \
             +info, or make sure that it is noeviction and add the option allow_eviction=true to the URL"
                .into()
        } else if policy != "noeviction" && !self.allow_eviction {
            format!(
                "its maxmemory-policy is {policy}: when its memory is full it can delete tasks, keys and results; run \
                 CONFIG SET maxmemory-policy noeviction, or accept that loss with the option allow_eviction=true in \
                 the URL"
            )
        } else if field(info, "aof_enabled") == "0" && !self.allow_no_aof {
            "append-only persistence is off: tasks enqueued since the last snapshot are lost when the server stops; \
             run CONFIG SET appendonly yes, and add that to its configuration file, or accept that loss with the \
             option allow_no_aof=true in the URL"
                .into()
        } else {
            return None;
        })
    }
}

/// Returns a field of the INFO reply, or an empty string if it is missing.
pub(crate) fn field<'a>(info: &'a str, name: &str) -> &'a str {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim).unwrap_or_default()
}

/// Returns true if the version is too old. A version that cannot be parsed counts as new.
fn is_too_old(version: &str) -> bool {
    let mut numbers = version.split('.').map_while(|part| part.parse::<u32>().ok());
    matches!((numbers.next(), numbers.next()), (Some(major), Some(minor)) if (major, minor) < MIN_VERSION)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: Requirements = Requirements { is_single: true, allow_eviction: false, allow_no_aof: false };

    #[test]
    fn servers_before_6_2_are_too_old() {
        for old in ["2.8.24", "5.0.14", "6.0.16", "6.1.240"] {
            assert!(is_too_old(old), "{old}");
        }
        for new in ["6.2.0", "7.0.15", "7.2.4", "8.6.1", "10.0.0", "unstable", ""] {
            assert!(!is_too_old(new), "{new}");
        }
    }

    #[test]
    fn only_noeviction_is_known_to_be_safe() {
        assert_eq!(DEFAULT.problem("maxmemory_policy:noeviction\r\n"), None);
        // Upstash has this policy.
        let problem = DEFAULT.problem("maxmemory_policy:optimistic-volatile\r\n").unwrap();
        assert!(problem.contains("is optimistic-volatile"), "{problem}");
    }

    #[test]
    fn a_server_that_is_loading_is_not_judged_yet() {
        let error = DEFAULT.check("loading:1\r\naof_enabled:0\r\nmaxmemory_policy:noeviction\r\n").unwrap_err();
        assert_eq!(error.code(), Some("LOADING"));
    }
}
