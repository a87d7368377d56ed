//! Each driver of `dtq::driver!` in a program outside of the workspace. These tests need access to the crate registry.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use dtq_tests::{AppDatabase, PostgresServer, RedisServer, run, stdout_of, temp_dir};

use super::sqlite_versions::beside;
use super::{cargo_in, fixtures, target_dir};

/// The programs have the same profile as the fixtures, so that Cargo reuses their dependencies.
const COMMON: &str = r#"
    [profile.dev]
    debug = false

    [dependencies]
    dtq = { path = "DTQ", default-features = false, features = ["outbox", "postgres", "redis"] }
    tokio = "1"
"#;

/// Creates a program from these modules of the folder `programs`. Each has a function for each route.
fn program(name: &str, dependencies: &str, modules: &[(&str, &str)]) -> PathBuf {
    let calls_of = |route| modules.iter().map(move |(module, _)| format!("{module}::{route}().await.unwrap();"));
    // The first calls name no client, so they come before the process has a second store.
    let calls: String = ["via_outbox", "in_transaction"].into_iter().flat_map(calls_of).collect();
    let declarations: String = modules.iter().map(|(module, _)| format!("mod {module};")).collect();
    let main = format!("#![deny(warnings)] mod common; {declarations} #[tokio::main] async fn main() {{ {calls} }}");
    let folder = beside(name, &format!("{COMMON}{dependencies}"), &main);
    for (module, code) in [("common", include_str!("programs/common.rs"))].iter().chain(modules) {
        fs::write(folder.join(format!("src/{module}.rs")), code).unwrap();
    }
    folder
}

/// Builds a program, runs it with a new store and new databases, and returns its output.
async fn output_of(name: &str, folder: &std::path::Path) -> String {
    {
        let _one_build_at_a_time = fixtures();
        stdout_of(cargo_in(folder).arg("build"));
    }
    let store = RedisServer::start();
    let postgres = AppDatabase::on(PostgresServer::start().unwrap()).await;
    let sqlite = AppDatabase::sqlite().await;
    let empty = temp_dir();
    let mut command = Command::new(target_dir().join("debug").join(name));
    command.env("STORE", store.url()).env("POSTGRES", &postgres.url).env("SQLITE", &sqlite.url);
    // The calls must not open the default store, which is invalid here.
    stdout_of(command.env("DTQ_URL", "none:").current_dir(empty.path()))
}

const SQLX: (&str, &str) = ("with_sqlx", include_str!("programs/with_sqlx.rs"));

fn sqlx(version: &str) -> String {
    let features = r#"["runtime-tokio", "postgres", "sqlite"]"#;
    format!(r#"sqlx = {{ version = "{version}", default-features = false, features = {features} }}"#)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_driver_commits_rolls_back_and_relays_and_its_misuse_is_explained() {
    let dependencies = sqlx("0.9")
        + r#"
        deadpool-postgres = "0.15"
        diesel = { version = "2", default-features = false, features = ["postgres", "r2d2"] }
        diesel-async = { version = "0.10", features = ["postgres", "deadpool", "bb8"] }
        sea-orm = { version = "2", default-features = false, features = ["runtime-tokio", "sqlx-postgres"] }
        tokio-postgres = "0.7"
    "#;
    let modules = [
        SQLX,
        ("with_sea_orm", include_str!("programs/with_sea_orm.rs")),
        ("with_tokio_postgres", include_str!("programs/with_tokio_postgres.rs")),
        ("with_diesel", include_str!("programs/with_diesel.rs")),
        ("with_diesel_async", include_str!("programs/with_diesel_async.rs")),
    ];
    let folder = program("drivers", &dependencies, &modules);
    let ran = "sqlx::Postgres\nsqlx::Sqlite\nsea_orm\ntokio_postgres\ndeadpool_postgres\ndiesel\ndiesel_async\n";
    assert_eq!(output_of("drivers", &folder).await, ran);
    // A program has only one pool of diesel-async.
    let with_bb8 = include_str!("programs/with_diesel_async.rs")
        .replace("deadpool", "bb8")
        .replace("builder(manager).build()?", "builder().build(manager).await?");
    fs::write(folder.join("src/with_diesel_async.rs"), with_bb8).unwrap();
    assert_eq!(output_of("drivers", &folder).await, ran);

    fs::write(folder.join("src/main.rs"), include_str!("programs/mistakes.rs")).unwrap();
    let _one_build_at_a_time = fixtures();
    let errors = run(cargo_in(&folder).arg("build")).err;
    for words in [
        "Postgres>` is not a database transaction that dtq supports",
        "a pool is not a transaction",
        "Sqlite>` is not a connection pool that dtq supports",
        "declare the driver once in the program",
        // docs/reference/compiler-errors.md quotes this.
        "multiple `impl`s satisfying",
    ] {
        assert!(errors.contains(words), "{words:?} is not in {errors}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_previous_version_of_sqlx_works_too() {
    let folder = program("previous-sqlx", &sqlx("0.8"), &[SQLX]);
    assert_eq!(output_of("previous-sqlx", &folder).await, "sqlx::Postgres\nsqlx::Sqlite\n");
}
