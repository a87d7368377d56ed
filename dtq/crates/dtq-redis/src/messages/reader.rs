//! The connection on which a subscriber reads its messages. No other commands use it.

use std::time::Duration;

use dtq_core::store::Result;
use redis::{Cmd, Value};

use crate::connection::server::Connections;
use crate::connection::socket::Connection;

/// A connection for commands that block. It is opened when first used, and again after a failure.
#[derive(Debug, Default)]
pub(super) struct Reader {
    connection: Option<Connection>,
}

impl Reader {
    /// Runs a command that blocks for up to `block`.
    pub(super) async fn run(
        &mut self,
        connections: &Connections,
        operation: &'static str,
        command: &Cmd,
        block: Duration,
    ) -> Result<Value> {
        let mut connection = match self.connection.take() {
            Some(connection) if connection.is_open() => connection,
            _ => connections.blocking(operation).await?,
        };
        let answer = connections.run_blocking(operation, &mut connection, command, block).await?;
        // Only kept after a reply. After an error, or if the future is dropped, a late reply could be taken for that of
        // the next command.
        self.connection = Some(connection);
        Ok(answer)
    }
}
