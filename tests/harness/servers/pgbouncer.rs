//! PgBouncer in transaction mode.

use std::fs;
use std::process::Child;

use anyhow::Context;
use tempfile::TempDir;

use super::PostgresServer;
use super::pool::start_reaper;
use super::postgres::{start_logged, unprivileged};
use super::server::{free_port, retry_port_conflicts};
use crate::temp_dir;

/// A pooler in front of a server, for the user `dtq`.
pub(super) struct PgBouncer {
    child: Child,
    port: u16,
    dir: TempDir,
}

impl PgBouncer {
    pub(super) fn start(server: &PostgresServer) -> anyhow::Result<Self> {
        retry_port_conflicts(|| {
            let (dir, port) = (temp_dir(), free_port()?);
            // Round-robin gives each transaction another server connection.
            let config = format!(
                "[databases]\n* = host=127.0.0.1 port={} user=dtq\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
                 listen_port = {port}\nunix_socket_dir =\nauth_type = any\npool_mode = transaction\n\
                 max_client_conn = 800\nserver_round_robin = 1\n",
                server.port()
            );
            fs::write(dir.path().join("pgbouncer.ini"), config)?;
            let mut command = unprivileged("pgbouncer".as_ref(), dir.path())?;
            let child = start_logged(command.arg("pgbouncer.ini"), dir.path(), "process up");
            Ok(Self {
                child: child.context("PgBouncer did not start; tests/extended/install.sh installs it")?,
                port,
                dir,
            })
        })
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn reaper(&self) -> Child {
        start_reaper("KILL", [(self.child.id(), self.dir.path())])
    }
}
