//! Web servers with a runtime for each thread. These tests need access to the crate registry.

use std::collections::HashSet;
use std::process::Command;

use dtq_tests::{PostgresServer, Program, ProgramFixture, SqlSession, World, eventually, http, promptly, stdout_of};
use futures_util::future::join_all;

use super::sqlite_versions::beside;
use super::{cargo_in, fixtures, target_dir};

const THREADS: u32 = 16;

const DEPENDENCIES: &str = r#"
    [dependencies]
    actix-web = { version = "4", default-features = false }
    dtq = { path = "DTQ", default-features = false, features = ["redis", "sqlite"] }

    # As in the fixtures, so that Cargo reuses their dependencies.
    [profile.dev]
    debug = false
"#;

async fn address_of(server: &Program) -> String {
    server.logs("listening on", 1).await;
    server.lines("listening on")[0].rsplit(' ').next().unwrap().to_owned()
}

/// Sends requests one by one and then together. Returns the number of threads that served them.
async fn call_repeatedly(address: &str) -> usize {
    let call = async |n: u32| {
        let reply = promptly("the reply", http::get(address, &format!("/{n}"), &[])).await.text;
        let thread = reply.strip_prefix(&format!("{} ", 2 * n));
        thread.unwrap_or_else(|| panic!("the reply to {n} is {reply:?}")).to_owned()
    };
    let mut threads = HashSet::new();
    for n in 0..20 * THREADS {
        threads.insert(call(n).await);
    }
    threads.extend(join_all((0..4 * THREADS).map(call)).await);
    threads.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_threads_of_actix_web_share_a_client() {
    let folder = beside("actix-server", DEPENDENCIES, include_str!("server.rs"));
    {
        let _one_build_at_a_time = fixtures();
        stdout_of(cargo_in(&folder).arg("build"));
    }

    for w in [World::sqlite().await, World::redis().await] {
        let mut command = Command::new(target_dir().join("debug/actix-server"));
        let server = Program::start(command.env("DTQ_URL", ProgramFixture::new(&w).url));
        assert_eq!(call_repeatedly(&address_of(&server).await).await, THREADS as usize);

        if w.is_redis() {
            // Each thread has one connection for commands, and one that waits for events. The rest are the worker's and
            // the test's.
            let opened: u32 = w.server().info("total_connections_received").unwrap().parse().unwrap();
            assert!(opened <= 2 * THREADS + 10, "{opened} connections were opened");
        }
    }
}

#[tokio::test]
async fn the_program_in_the_book_runs_a_task_from_a_diesel_transaction() {
    let page = include_str!("../../../../docs/how-to/actix-web-and-diesel.md");
    let block = |language| page.split("```").find_map(|block| block.strip_prefix(language)).unwrap();
    let dependencies = block("toml").replace("../dtq/dtq", "DTQ") + "[profile.dev]\ndebug = false";
    let folder = beside("actix-diesel", &dependencies, block("rust,ignore,standalone_crate"));
    {
        let _one_build_at_a_time = fixtures();
        stdout_of(cargo_in(&folder).arg("build"));
    }

    let postgres = PostgresServer::start().unwrap();
    let command = |arguments| {
        let mut command = Program::command_of(target_dir().join("debug/actix-diesel"), arguments);
        command.env("DATABASE_URL", postgres.url()).env("ADDRESS", "127.0.0.1:0");
        command
    };
    let db = SqlSession::open(&postgres.url());
    db.run("CREATE TABLE packages (name text PRIMARY KEY, is_indexed boolean NOT NULL DEFAULT false)");
    db.run(&stdout_of(&mut command(&["jobs", "store", "migrate", "--print"])));

    let server = Program::start(&mut command(&["jobs", "worker", "--threads", "8", "--listen", "127.0.0.1:0"]));
    let response = http::send(&address_of(&server).await, "POST /packages/serde", &[], "").await;
    assert_eq!(response.status, 200, "{response:?}");
    eventually("the task has run", async || db.run("SELECT name FROM packages WHERE is_indexed").pop()).await;
    assert_eq!(http::get(&server.http_address().await, "/metrics", &[]).await.status, 200);
    server.signal("TERM");
    assert_eq!(server.exits().await.0, Some(0));
}
