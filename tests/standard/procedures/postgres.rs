//! Backups, restores, failovers and moves on Postgres.

use std::path::Path;

use dtq_tests::pages::{run_script, shell_blocks};
use dtq_tests::{PostgresServer, SqlSession, eventually, temp_dir};

use super::{TASKS, accepted_around, assert_all_run, count};

/// Runs a shell block of the page with the URL of a server in one of its variables.
fn follow(folder: &Path, (heading, block): (&str, usize), variable: &str, server: &PostgresServer) {
    let script = &shell_blocks("postgres.md", heading)[block];
    run_script(folder, &format!("{variable}={}; {script}", server.url()));
}

const BACKUP: (&str, usize) = ("Backups", 0);
const RESTORE: (&str, usize) = ("Backups", 1);

/// Returns the commands that move a database.
fn move_script(old: &str, new: &PostgresServer) -> String {
    format!("DATABASE_URL={old}; NEW_URL={}; {}", new.url(), shell_blocks("postgres.md", "Backups")[2])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dump_of_a_busy_database_is_restored() {
    let dir = temp_dir();
    let [old, new] = [(); 2].map(|()| PostgresServer::start().unwrap());
    let accepted = accepted_around(&old.url(), || follow(dir.path(), BACKUP, "DATABASE_URL", &old)).await;
    follow(dir.path(), RESTORE, "NEW_URL", &new);

    let restored = count(&new.url()).await;
    assert!((TASKS..accepted.len() as u64).contains(&restored), "{restored}");
    assert_all_run(&new.url(), &accepted[..usize::try_from(restored).unwrap()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_loses_no_task_of_a_running_producer() {
    let dir = temp_dir();
    let [old, new] = [(); 2].map(|()| PostgresServer::start().unwrap());
    let url = old.url();
    // A user who cannot stop the writes gets no copy.
    SqlSession::open(&url).run("CREATE ROLE reader LOGIN IN ROLE pg_read_all_data");
    let as_reader = move_script(&url.replacen("app@", "reader@", 1), &new);
    run_script(dir.path(), &format!("if {as_reader}\nthen exit 1; fi; test ! -e move.dump"));

    let accepted = accepted_around(&url, || {
        run_script(dir.path(), &move_script(&url, &new));
    });
    assert_all_run(&new.url(), &accepted.await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_to_a_synchronous_replica_loses_no_task() {
    let mut primary = PostgresServer::start().unwrap();
    let admin = SqlSession::open(&primary.url());
    admin.run("ALTER SYSTEM SET synchronous_standby_names = '*'");
    admin.run("SELECT pg_reload_conf()");
    let replica = primary.start_replica().unwrap();
    let is_synchronous = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'";
    eventually("the replica is synchronous", async || admin.run(is_synchronous).pop()).await;
    let url = format!("postgres://app@127.0.0.1:{},127.0.0.1:{}/postgres", primary.port(), replica.port());
    let accepted = accepted_around(&url, || {
        primary.stop().unwrap();
        follow(temp_dir().path(), ("Durability and replicas", 0), "REPLICA_URL", &replica);
        let page = include_str!("../../../docs/operations/postgres.md");
        let (_, remedy) = page.split_once("If no other replica is left").unwrap();
        for statement in remedy.split('`').skip(1).step_by(2).take(2) {
            SqlSession::open(&replica.url()).run(statement);
        }
    });
    assert_all_run(&url, &accepted.await).await;
}
