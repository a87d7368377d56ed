//! Lets one caller send the Lua code that a server lacks, while the others repeat their calls.
//!
//! After a restart, a failover or a deployment, all calls in progress fail together. The code has hundreds of
//! kilobytes, so a copy from each caller could occupy the shared connection until they time out.
//!
//! No caller waits for another one. A connection keeps the order of its commands, so a repeated call arrives after the
//! code.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Instant;

use dtq_core::internal::lock;
use redis::{Cmd, ErrorKind, RedisError, RedisResult, ServerErrorKind, Value};

use super::socket::Connection;

/// How often a call is repeated. It can overtake the code of a caller on another thread, and an upload can fail.
const MAX_REPEATS: usize = 2;

/// Returns true if the server does not know the script or the function.
pub(super) fn lacks_code(error: &RedisError) -> bool {
    // Without the first letter, this matches in either case.
    let lacks_function = error.detail().is_some_and(|detail| detail.contains("unction not found"));
    lacks_function || error.kind() == ErrorKind::Server(ServerErrorKind::NoScript)
}

/// The uploads to one server.
#[derive(Default)]
pub(super) struct Uploads {
    /// When each piece of code was last sent.
    latest: Mutex<HashMap<String, Instant>>,
}

impl Uploads {
    /// Runs a call that needs the code `name`. If its error is [`lacks_code`], this caller must send the code.
    pub(super) async fn call(&self, name: &str, call: &Cmd, connection: &mut Connection) -> RedisResult<Value> {
        let mut repeats = 0;
        loop {
            let called_at = Instant::now();
            let reply = call.query_async(connection).await;
            if !reply.as_ref().is_err_and(lacks_code) {
                return reply;
            }

            let mut latest = lock(&self.latest);
            let was_sent_meanwhile = latest.get(name).is_some_and(|sent_at| *sent_at >= called_at);
            if !was_sent_meanwhile || repeats == MAX_REPEATS {
                latest.insert(name.to_owned(), Instant::now());
                return reply;
            }
            repeats += 1;
        }
    }
}
