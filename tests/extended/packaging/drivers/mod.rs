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

/// Creates a program from these modules of the folder `programs`. Each has a function for each route that it supports.
fn program(name: &str, dependencies: &str, modules: &[(&str, &str)]) -> PathBuf {
    let calls_of = |route| {
        let supporting = modules.iter().filter(move |(_, code)| code.contains(&format!("pub async fn {route}")));
        supporting.map(move |(module, _)| format!("{module}::{route}().await.unwrap();"))
    };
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

macro_rules! module {
    ($name:literal) => {
        ($name, include_str!(concat!("programs/", $name, ".rs")))
    };
}

/// What the modules for SeaORM and Diesel print.
const ORMS: &str = "sea_orm on Postgres\nsea_orm on SQLite\ndiesel::Postgres\ndiesel::Sqlite\n";

/// Ends a list of dependencies, and adds dtq's own SQLite to the program.
const WITH_SQLITE_STORE: &str = "\n[features]\ndefault = [\"dtq/sqlite\"]";

fn orms(sea_orm: &str, diesel: &str) -> String {
    let features = r#"["runtime-tokio", "sqlx-postgres", "sqlx-sqlite"]"#;
    format!(
        r#"
        sea-orm = {{ version = "{sea_orm}", default-features = false, features = {features} }}
        diesel = {{ version = "{diesel}", default-features = false, features = ["postgres", "sqlite", "r2d2"] }}
        "#
    )
}

/// Runs the drivers that can share a program, and one more module, which prints `more_output`. `closure` is how this
/// version of diesel-async takes the `$body` of a transaction.
async fn run_together(name: &str, dependencies: &str, closure: &str, more: (&str, &str), more_output: &str) -> PathBuf {
    let with_deadpool = format!("macro_rules! body {{ ($conn:ident, $body:block) => {{ {closure} }} }}\n")
        + include_str!("programs/with_diesel_async.rs");
    let modules = [
        module!("with_sea_orm"),
        module!("with_diesel"),
        module!("with_sqlx"),
        module!("with_tokio_postgres"),
        ("with_diesel_async", &with_deadpool),
        more,
    ];
    let folder = program(name, dependencies, &modules);
    let ran =
        format!("{ORMS}sqlx::Postgres\nsqlx::Sqlite\ntokio_postgres\ndeadpool_postgres\ndiesel_async\n{more_output}\n");
    assert_eq!(output_of(name, &folder).await, ran);
    // A program has only one pool of diesel-async.
    let with_bb8 = with_deadpool
        .replace("deadpool", "bb8")
        .replace("builder(manager).build()?", "builder().build(manager).await?");
    fs::write(folder.join("src/with_diesel_async.rs"), with_bb8).unwrap();
    assert_eq!(output_of(name, &folder).await, ran);
    folder
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_driver_commits_rolls_back_and_relays_and_its_misuse_is_explained() {
    let dependencies = orms("2", "2")
        + r#"
        deadpool-postgres = "0.15"
        diesel-async = { version = "0.10", features = ["postgres", "deadpool", "bb8"] }
        sqlx = { version = "0.9", default-features = false, features = ["runtime-tokio", "postgres", "sqlite"] }
        tokio-postgres = "0.7"
    "#;
    let executor = module!("with_sea_orm_executor");
    let folder = run_together("drivers", &dependencies, "async |$conn| $body", executor, "executor").await;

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
async fn older_drivers_work_beside_the_sqlite_store() {
    let dependencies = orms("1.1", "2")
        + r#"
        deadpool-postgres = "0.15"
        diesel-async = { version = "=0.7.0", features = ["postgres", "deadpool", "bb8"] }
        rusqlite = "=0.32.1"
        sqlx = { version = "=0.8.6", default-features = false, features = ["runtime-tokio", "postgres", "sqlite"] }
        tokio-postgres = "=0.7.19"
    "# + WITH_SQLITE_STORE;
    let closure = "|$conn| Box::pin(async move { $body })";
    run_together("older-drivers", &dependencies, closure, module!("with_rusqlite"), "rusqlite").await;
}

/// diesel-async needs a newer Diesel, so these have their own program.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_oldest_orms_with_a_recent_sqlite_work_beside_the_sqlite_store() {
    // This SeaORM does not compile with later versions of sqlx.
    let sqlx = r#"sqlx = { version = "=0.8.2", default-features = false }"#;
    let dependencies = orms("=1.1.0", "=2.2.3") + sqlx + WITH_SQLITE_STORE;
    let folder = program("older-orms", &dependencies, &[module!("with_sea_orm"), module!("with_diesel")]);
    assert_eq!(output_of("older-orms", &folder).await, ORMS);
}

/// It needs an older SQLite than the store and SeaORM do.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_oldest_diesel_works_without_the_sqlite_store() {
    let diesel =
        r#"diesel = { version = "=2.0.4", default-features = false, features = ["postgres", "sqlite", "r2d2"] }"#;
    let folder = program("oldest-diesel", diesel, &[module!("with_diesel")]);
    assert_eq!(output_of("oldest-diesel", &folder).await, "diesel::Postgres\ndiesel::Sqlite\n");
}

/// It needs a newer SQLite than the other drivers accept.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_newest_rusqlite_works_beside_the_sqlite_store() {
    let dependencies = format!(r#"rusqlite = "0.44"{WITH_SQLITE_STORE}"#);
    let folder = program("newest-rusqlite", &dependencies, &[module!("with_rusqlite")]);
    assert_eq!(output_of("newest-rusqlite", &folder).await, "rusqlite\n");
}
