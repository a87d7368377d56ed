//! A Postgres server with default durability, on a free local port.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use postgres::{Client, NoTls};
use rustix::process::Signal;

use super::{Process, Usage, free_port, when_ready};

/// The user and the group `nobody`. Postgres refuses to run as root.
const NOBODY: u32 = 65_534;

/// The contenders log in as `app`, so that these figures can leave out the measurements.
const USAGE: &str = "SELECT
    coalesce(sum(calls), 0)::float8 AS calls,
    coalesce(sum(shared_blks_hit + shared_blks_read), 0)::float8 AS buffers,
    (SELECT count(*) FROM pg_stat_activity WHERE usename = 'app')::float8 AS connections,
    (SELECT coalesce(sum(pg_total_relation_size(relid)), 0) FROM pg_stat_user_tables)::float8 AS stored_bytes,
    (pg_current_wal_insert_lsn() - '0/0')::float8 AS wal_bytes
    FROM pg_stat_statements WHERE userid = 'app'::regrole";

pub(crate) struct Postgres {
    pub(super) port: u16,
    admin: Client,
    /// A connection with an open transaction.
    holder: Option<Client>,
    pooler: Option<Process>,
    process: Process,
}

pub(super) fn url(port: u16) -> String {
    format!("postgres://app@127.0.0.1:{port}/postgres")
}

fn connect_as_admin(port: u16) -> Result<Client> {
    Ok(Client::connect(&format!("postgres://admin@127.0.0.1:{port}/postgres"), NoTls)?)
}

impl Postgres {
    pub(super) fn start(folder: &Path) -> Result<Self> {
        let programs = PathBuf::from(std::env::var_os("DTQ_TEST_POSTGRES").unwrap_or_default());
        let created = unprivileged(&programs.join("initdb"), folder)?
            .args(["--pgdata=data", "--username=admin", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"])
            .output()
            .context("Postgres could not be started; set DTQ_TEST_POSTGRES to the folder with its programs")?;
        ensure!(created.status.success(), "initdb failed: {}", String::from_utf8_lossy(&created.stderr));

        let port = free_port()?;
        let child = unprivileged(&programs.join("postgres"), folder)?
            .args(["-D", "data", "-h", "127.0.0.1", "-k", "", "-p", &port.to_string(), "-N", "1200"])
            .arg("--shared_preload_libraries=pg_stat_statements")
            .stderr(Stdio::null())
            .spawn()?;
        let process = Process { child, stop_signal: Signal::QUIT };
        let mut admin = when_ready(|| connect_as_admin(port))?;
        admin.batch_execute("CREATE EXTENSION pg_stat_statements; CREATE USER app SUPERUSER")?;
        Ok(Self { port, admin, holder: None, pooler: None, process })
    }

    /// Starts PgBouncer in transaction mode, and returns its port.
    pub(super) fn start_pooler(&mut self, folder: &Path) -> Result<u16> {
        let port = free_port()?;
        let config = format!(
            "[databases]\npostgres = host=127.0.0.1 port={} user=app\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nunix_socket_dir =\nauth_type = any\npool_mode = transaction\n\
             max_client_conn = 1000\n",
            self.port
        );
        fs::write(folder.join("pgbouncer.ini"), config)?;
        let child = unprivileged("pgbouncer".as_ref(), folder)?.arg("pgbouncer.ini").stderr(Stdio::null()).spawn();
        let child = child.context("PgBouncer could not be started; is it on the PATH?")?;
        self.pooler = Some(Process { child, stop_signal: Signal::KILL });
        when_ready(|| connect_as_admin(port))?;
        Ok(port)
    }

    /// Gives the planner the statistics that it would have for a backlog that has grown slowly. Empty tables are
    /// left out, because plans for them would not suit the rows that the run adds.
    pub(crate) fn analyze(&mut self) -> Result<()> {
        let tables = "SELECT relid::regclass::text FROM pg_stat_user_tables WHERE pg_relation_size(relid) > 0";
        for table in self.admin.query(tables, &[])? {
            self.admin.batch_execute(&format!("ANALYZE {}", table.get::<_, &str>(0)))?;
        }
        Ok(())
    }

    /// Opens or ends a transaction that keeps the server from removing dead rows.
    pub(crate) fn hold_transaction(&mut self, is_held: bool) -> Result<()> {
        if !is_held {
            self.holder = None;
        } else if self.holder.is_none() {
            self.holder.insert(connect_as_admin(self.port)?).batch_execute("BEGIN; SELECT pg_current_xact_id()")?;
        }
        Ok(())
    }

    pub(super) fn usage(&mut self) -> Result<Usage> {
        let row = self.admin.query_one(USAGE, &[])?;
        let own_process: i32 = self.admin.query_one("SELECT pg_backend_pid()", &[])?.get(0);
        Ok(Usage {
            cpu_us: cpu_us(self.process.child.id().try_into()?, own_process)?,
            calls: row.get("calls"),
            connections: row.get("connections"),
            stored_bytes: row.get("stored_bytes"),
            buffers: row.get("buffers"),
            wal_bytes: row.get("wal_bytes"),
            ..Usage::default()
        })
    }
}

/// Returns the CPU time of a process and of all its children but one, including those that have exited.
#[cfg(target_os = "linux")]
fn cpu_us(parent: i32, except: i32) -> Result<f64> {
    let exited_us = || -> Result<f64> {
        let stat = procfs::process::Process::new(parent)?.stat()?;
        Ok((stat.cutime + stat.cstime) as f64 * 1e6 / procfs::ticks_per_second() as f64)
    };
    loop {
        let before = exited_us()?;
        let mut total = before;
        for process in procfs::process::all_processes()?.flatten() {
            let is_child = process.stat().is_ok_and(|stat| stat.ppid == parent);
            if process.pid == parent || is_child && process.pid != except {
                total += process.schedstat().map_or(0.0, |stat| stat.sum_exec_runtime as f64 / 1e3);
            }
        }
        // A child that has exited meanwhile may be missing from the total.
        if exited_us()? == before {
            return Ok(total);
        }
    }
}

#[cfg(not(target_os = "linux"))]
fn cpu_us(_: i32, _: i32) -> Result<f64> {
    Ok(f64::NAN)
}

fn unprivileged(program: &Path, folder: &Path) -> Result<Command> {
    let mut command = Command::new(program);
    command.current_dir(folder);
    if rustix::process::geteuid().is_root() {
        std::os::unix::fs::chown(folder, Some(NOBODY), Some(NOBODY))?;
        command.uid(NOBODY).gid(NOBODY);
    }
    Ok(command)
}
