//! The dependencies: known sources, known licences, and one version of each crate.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// The accepted licences.
const LICENCES: [&str; 9] =
    ["MIT", "Apache-2.0", "BSD-2-Clause", "BSD-3-Clause", "BSL-1.0", "ISC", "Zlib", "Unicode-3.0", "Unlicense"];

/// Crates that may occur in two versions, with the reason.
const TWICE: [(&str, &str); 2] =
    [("getrandom", "ring needs an older version"), ("syn", "the macros of maud need version 2")];

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The output of `cargo tree` for dtq with these arguments.
fn tree(arguments: &[&str]) -> String {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let tree = ["tree", "--locked", "-p", "dtq", "--prefix", "none", "--format", "{p}"];
    output(Command::new(env!("CARGO")).current_dir(root).args(tree).args(arguments))
}

/// The packages that dtq itself needs on this platform, without tests and examples.
fn packages() -> Vec<Value> {
    let version = output(Command::new("rustc").arg("-vV"));
    let host = version.lines().find_map(|line| line.strip_prefix("host: ")).unwrap();
    let tree = tree(&["--all-features", "-e", "normal,build"]);
    let used: Vec<(&str, &str)> = tree
        .lines()
        .filter_map(|line| line.split_once(' '))
        .map(|(name, rest)| (name, rest.split(' ').next().unwrap().trim_start_matches('v')))
        .collect();
    let metadata = ["metadata", "--locked", "--format-version", "1", "--filter-platform", host];
    let metadata = output(Command::new(env!("CARGO")).args(metadata));
    let metadata: Value = serde_json::from_str(&metadata).unwrap();
    let used = |package: &&Value| {
        let of = |key: &str| package[key].as_str().unwrap();
        used.contains(&(of("name"), of("version")))
    };
    metadata["packages"].as_array().unwrap().iter().filter(used).cloned().collect()
}

fn allowed(licence: &str) -> bool {
    // `A OR B` needs one of them, `A AND B` both.
    let licence = licence.replace('/', " OR ").replace(['(', ')'], "");
    licence.split(" AND ").all(|all| all.split(" OR ").any(|one| LICENCES.contains(&one.trim())))
}

#[test]
fn dependencies_come_from_the_registry_under_known_licences() {
    let packages = packages();
    assert!(packages.len() > 50, "only {} packages were found", packages.len());
    for package in packages {
        let name = package["name"].as_str().unwrap();
        if name.starts_with("dtq") {
            continue;
        }
        let source = package["source"].as_str().unwrap_or("a path");
        assert!(source.starts_with("registry+"), "{name} comes from {source}");
        let licence = package["license"].as_str().unwrap_or("none");
        assert!(allowed(licence), "{name} is licensed as {licence}");
    }
}

#[test]
fn no_dependency_is_there_in_two_versions() {
    let mut versions: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for package in packages() {
        let text = |key: &str| package[key].as_str().unwrap().to_owned();
        versions.entry(text("name")).or_default().push(text("version"));
    }
    versions.retain(|name, versions| versions.len() > 1 && !TWICE.iter().any(|(twice, _)| twice == name));
    assert!(versions.is_empty(), "{versions:?}");
}

/// The lints find newer parts of the standard library.
#[test]
fn every_dependency_supports_the_documented_version_of_rust() {
    // Major and minor version.
    let version = |text: &str| text.split('.').take(2).map(|part| part.parse().unwrap()).collect::<Vec<u32>>();
    let ours = version(env!("CARGO_PKG_RUST_VERSION"));
    for package in packages() {
        let needed = package["rust_version"].as_str().unwrap_or("1.0");
        assert!(version(needed) <= ours, "{} needs Rust {needed}", package["name"]);
    }
}

#[test]
fn the_tools_of_the_tests_do_not_reach_users() {
    let packages = packages();
    for tool in ["proptest", "stateright", "trybuild", "tempfile"] {
        assert!(packages.iter().all(|package| package["name"] != tool), "dtq depends on {tool}");
    }
}

#[test]
fn a_program_that_only_enqueues_compiles_no_command_line() {
    for store in ["redis", "sqlite"] {
        let tree = tree(&["--no-default-features", "--features", store, "-e", "normal,build"]);
        for unused in ["clap", "toml", "tracing-subscriber", "jiff"] {
            assert!(!tree.lines().any(|line| line.split(' ').next() == Some(unused)), "{store} needs {unused}");
        }
    }
}

#[test]
fn a_program_without_the_http_api_compiles_no_http() {
    let tree = tree(&["-e", "normal,build"]);
    for unused in ["axum", "hyper", "opentelemetry", "sha2"] {
        assert!(!tree.lines().any(|line| line.split(' ').next() == Some(unused)), "the default features need {unused}");
    }
}

#[test]
fn the_macros_depend_on_what_macros_need_and_no_more() {
    let packages = packages();
    let macros = packages.iter().find(|package| package["name"] == "dtq-macros").unwrap();
    let mut needed: Vec<_> =
        macros["dependencies"].as_array().unwrap().iter().map(|one| one["name"].as_str().unwrap()).collect();
    needed.sort_unstable();
    assert_eq!(needed, ["proc-macro2", "quote", "syn"]);
}

/// Creates a program with these dependencies, and lets Cargo choose the versions. Returns its folder, or `None` without
/// a network. `DTQ` is replaced by the path of dtq.
fn beside(name: &str, dependencies: &str, main: &str) -> Option<PathBuf> {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("beside").join(name);
    fs::create_dir_all(folder.join("src")).unwrap();
    let dtq = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("dtq");
    let package = format!("[package]\nname = \"{name}\"\nversion = \"0.0.0\"\nedition = \"2024\"\n[workspace]\n");
    fs::write(folder.join("Cargo.toml"), package + &dependencies.replace("DTQ", dtq.to_str().unwrap())).unwrap();
    fs::write(folder.join("src/main.rs"), main).unwrap();
    let resolved = Command::new(env!("CARGO")).arg("generate-lockfile").current_dir(&folder).output().unwrap();
    let said = String::from_utf8_lossy(&resolved.stderr);
    if ["failed to download", "network failure", "spurious network"].iter().any(|words| said.contains(words)) {
        eprintln!("not checked without a network: {said}");
        return None;
    }
    assert!(resolved.status.success(), "{dependencies}: {said}");
    Some(folder)
}

/// A program can link only one version of SQLite, so dtq supports many versions of `rusqlite`.
#[test]
fn sqlx_and_diesel_can_be_used_beside_dtq() {
    for (name, version) in [("sqlx", "0.8"), ("sqlx", "0.9"), ("diesel", "2")] {
        let other = format!("{name} = {{ version = \"{version}\", features = [\"sqlite\"] }}");
        let dependencies = format!("[dependencies]\ndtq.path = \"DTQ\"\n{other}\n");
        beside(&format!("{name}-{version}").replace('.', "-"), &dependencies, "fn main() {}");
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

        # As for the dependencies of the workspace, so that Cargo reuses them.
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
    let Some(folder) = beside("tested", DEPENDENCIES, MAIN) else { return };
    let mut test = Command::new(env!("CARGO"));
    let tested = output(test.arg("test").current_dir(&folder).env("CARGO_TARGET_DIR", crate::debug_target()));
    assert!(tested.contains("1 passed"), "{tested}");
}

#[test]
fn an_unknown_licence_would_be_found() {
    assert!(allowed("MIT OR GPL-3.0"));
    assert!(allowed("(MIT OR Apache-2.0) AND Unicode-3.0"));
    assert!(!allowed("MIT AND GPL-3.0"));
    assert!(!allowed("none"));
}
