//! Which crates users compile. `deny.toml` has the rules for licences, sources and duplicate versions.

use std::collections::BTreeSet;

use dtq_tests::{cargo, stdout_of};

/// Returns the output of `cargo tree`, with one crate on each line.
fn tree(arguments: &str) -> String {
    stdout_of(cargo().args(["tree", "--locked", "--prefix", "none"]).args(arguments.split(' ')))
}

fn names(tree: &str) -> BTreeSet<&str> {
    tree.lines().filter_map(|line| line.split_whitespace().next()).collect()
}

#[track_caller]
fn assert_needs_none(arguments: &str, unwanted: &[&str]) {
    let tree = tree(arguments);
    let needed = names(&tree);
    assert!(needed.contains("tokio"), "{tree}");
    for name in unwanted {
        assert!(!needed.contains(name), "`cargo tree {arguments}` has {name}");
    }
}

#[test]
fn the_tools_of_the_tests_do_not_reach_users() {
    assert_needs_none("-p dtq -e no-dev --all-features", &["proptest", "rcgen", "libtest-mimic", "tempfile"]);
}

#[test]
fn a_program_that_only_enqueues_compiles_no_command_line() {
    for store in ["redis", "sqlite"] {
        let arguments = format!("-p dtq -e no-dev --no-default-features --features {store}");
        assert_needs_none(&arguments, &["clap", "toml", "tracing-subscriber", "jiff"]);
    }
}

#[test]
fn an_application_with_the_http_api_compiles_no_command_line() {
    let command_line = ["clap", "clap_complete", "comfy-table", "toml", "tracing-subscriber"];
    assert_needs_none("-p dtq -e no-dev --no-default-features --features web,redis,sqlite", &command_line);
}

#[test]
fn subscribers_are_a_default_feature_that_no_other_one_enables() {
    let has_subscribers =
        |arguments: &str| tree(&format!("-p dtq -e no-dev --format {{f}} {arguments}")).contains("subscribers");
    assert!(has_subscribers("--depth 0"));
    assert!(!has_subscribers("--no-default-features --features sqlite,redis,tls,cli,web,time-zones,anyhow,linkme"));
}

#[test]
fn a_program_without_the_http_api_compiles_no_http() {
    assert_needs_none("-p dtq -e no-dev", &["axum", "hyper", "utoipa"]);
}

/// Cargo unifies the features of all default members, so a feature that the basic tier enables also slows the
/// quickstart.
#[test]
fn the_quickstart_and_the_basic_tier_compile_no_optional_feature() {
    let heavy = ["axum", "jpeg-decoder", "opentelemetry", "proptest", "ring", "rustls", "libtest-mimic"];
    assert_needs_none("-e normal,build,dev", &heavy);
}

#[test]
fn the_macros_depend_on_what_macros_need_and_no_more() {
    let tree = tree("-p dtq-macros --all-features --depth 1");
    assert_eq!(names(&tree), ["dtq-macros", "dtq-syntax", "proc-macro2", "quote", "syn"].into());
}

#[test]
fn the_crate_that_the_macros_share_with_the_library_stays_small() {
    assert_eq!(names(&tree("-p dtq-syntax")), ["dtq-syntax", "strsim"].into());
}
