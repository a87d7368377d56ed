//! A Redis server for a scenario.

use std::time::Duration;

use dtq::{Client, RedisOptions};
use dtq_tests::{RedisServer, ServerConfig};

use super::real_time::{Connection, PATIENCE, Server};

/// The keys that describe a queue, its workers and its schedules, and its logs. The index of finished tasks is emptied
/// by the search for lost tasks, for which each run would have to wait several seconds.
const LASTING_KEYS: &str = "turn alerted audit backlog cleanup clock counted counters declarations events expiry \
                            finished keyed large limits declared_limits overrides overridden paused_groups next others \
                            format dead_checked priorities prunable relayed resume schedules series sweep wake watch";

pub(crate) struct Redis {
    server: RedisServer,
}

impl Server for Redis {
    const HAS_MONOTONIC_EVENT_TIMES: bool = true;

    fn start() -> Self {
        Self { server: ServerConfig::for_tests().start().unwrap() }
    }

    fn port(&self) -> u16 {
        self.server.port()
    }

    fn connect(&self, port: u16) -> Connection {
        let options = RedisOptions::default().response_timeout(PATIENCE).connect_timeout(PATIENCE);
        let client = Client::redis(&format!("redis://127.0.0.1:{port}"), options)
            .unwrap()
            .with_key_ring(dtq::KeyRing::unencrypted());
        Connection { client, is_busy: Box::new(|| false) }
    }

    /// The name of each Lua function ends with its operation.
    fn request_of(operation: &str) -> String {
        format!("{operation}\r\n")
    }

    fn advance(&self, by: Duration) {
        self.server.advance(by);
    }

    fn set_back(&self, by: Duration) {
        self.server.set_back(by);
    }

    fn task_data(&self) -> Vec<String> {
        let mut keys = self.server.keys();
        keys.retain(|key| {
            let Some((_, name)) = key.split_once("}:").filter(|(scope, _)| !scope.ends_with("@fleet")) else {
                return false;
            };
            let is_stream_of_tasks = name.strip_prefix('p').is_some_and(|priority| priority.parse::<u8>().is_ok());
            if is_stream_of_tasks || matches!(name, "dead" | "unfinished_sagas") {
                self.server.command::<u64>(&["XLEN", key]) > 0
            } else {
                name != "due:schedules"
                    && !LASTING_KEYS.split(' ').any(|lasting| name.split(':').next() == Some(lasting))
            }
        });
        keys
    }
}
