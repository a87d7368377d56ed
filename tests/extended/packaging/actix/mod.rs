//! A web server with a runtime for each thread. This test needs access to the crate registry.

use std::collections::HashSet;
use std::process::Command;

use dtq_tests::{Program, ProgramFixture, World, http, promptly, stdout_of};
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
        server.logs("listening on", 1).await;
        let line = server.lines("listening on").remove(0);
        assert_eq!(call_repeatedly(line.rsplit(' ').next().unwrap()).await, THREADS as usize);

        if w.is_redis() {
            // Each thread has one connection for commands, and one that waits for events. The rest are the worker's and the test's.
            let opened: u32 = w.server().info("total_connections_received").unwrap().parse().unwrap();
            assert!(opened <= 2 * THREADS + 10, "{opened} connections were opened");
        }
    }
}
