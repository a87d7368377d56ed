//! Programs that also use SQLite themselves. These tests need access to the crate registry.

use std::fs;
use std::path::{Path, PathBuf};

use dtq_tests::{run, stdout_of, workspace_dir};

use super::cargo_in;

/// Creates a program with these dependencies, lets Cargo choose the versions, and returns its folder. `DTQ` is replaced
/// by the path of dtq.
pub(super) fn beside(name: &str, dependencies: &str, main: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("beside").join(name);
    // An earlier run may have left a store with another format.
    if folder.exists() {
        fs::remove_dir_all(&folder).unwrap();
    }
    fs::create_dir_all(folder.join("src")).unwrap();
    let dtq = workspace_dir().join("dtq");
    let package = format!("[package]\nname = \"{name}\"\nversion = \"0.0.0\"\nedition = \"2024\"\n[workspace]\n");
    fs::write(folder.join("Cargo.toml"), package + &dependencies.replace("DTQ", dtq.to_str().unwrap())).unwrap();
    fs::write(folder.join("src/main.rs"), main).unwrap();
    stdout_of(cargo_in(&folder).arg("generate-lockfile"));
    folder
}

/// A program can link only one version of SQLite, so dtq supports many versions of `rusqlite`.
#[test]
fn other_drivers_can_be_used_beside_dtq() {
    for (name, version) in [("sqlx", "0.8"), ("sqlx", "0.9"), ("diesel", "=2.2.3"), ("diesel", "2")] {
        let other = format!("{name} = {{ version = \"{version}\", features = [\"sqlite\"] }}");
        let dependencies = format!("[dependencies]\ndtq.path = \"DTQ\"\n{other}\n");
        beside(&format!("{name}-{version}").replace(['.', '='], "-"), &dependencies, "fn main() {}");
    }
}

/// docs/operations/sqlite.md names these.
#[test]
fn older_orms_conflict_with_the_sqlite_feature() {
    for other in [
        r#"sea-orm = { version = "~1.0", features = ["sqlx-postgres"] }"#,
        r#"diesel = { version = "=2.2.2", features = ["sqlite"] }"#,
    ] {
        let dtq = r#"dtq = { path = "DTQ", default-features = false, features = ["postgres", "cli", "web"] }"#;
        let folder = beside("older-orm", &format!("[dependencies]\n{dtq}\n{other}"), "");
        let manifest = folder.join("Cargo.toml");
        fs::write(&manifest, fs::read_to_string(&manifest).unwrap().replace(r#""web""#, r#""sqlite""#)).unwrap();
        let errors = run(cargo_in(&folder).arg("generate-lockfile")).err;
        assert!(errors.contains("links to the native library `sqlite3`"), "{other}: {errors}");
    }
}

/// The program has only the store on Redis, and its tests use the oldest supported version of `rusqlite`.
#[test]
fn a_program_without_sqlite_can_use_it_in_its_tests() {
    const DEPENDENCIES: &str = r#"
        [dependencies]
        dtq = { path = "DTQ", default-features = false, features = ["redis"] }

        [dev-dependencies]
        dtq = { path = "DTQ", default-features = false, features = ["sqlite"] }
        rusqlite = "=0.32.1"

        # As in the fixtures, so that Cargo reuses their dependencies.
        [profile.dev]
        debug = false
    "#;
    const MAIN: &str = r#"
        #[dtq::task]
        async fn double(n: u32) -> u32 { 2 * n }

        fn main() {
            drop(double::enqueue(1));
        }

        #[cfg(test)]
        mod tests {
            use super::double;

            #[dtq::test]
            async fn in_memory_and_in_a_file(t: &dtq::TestApp) {
                double::enqueue(21).await.unwrap();
                assert_eq!(t.drain().await.results::<double>(), [42]);

                rusqlite::Connection::open_in_memory().unwrap();
                let client = dtq::Client::connect("sqlite:tasks.db").unwrap();
                let task = double::enqueue(21).on(&client).await.unwrap();
                assert_eq!(client.get(task.id()).await.unwrap().unwrap().task.as_str(), "double");
            }
        }
    "#;
    let folder = beside("tested", DEPENDENCIES, MAIN);
    let tested = stdout_of(cargo_in(&folder).arg("test"));
    assert!(tested.contains("1 passed"), "{tested}");
}
