//! `dtq::opentelemetry!` with each version that the book names. This needs the crate registry.

use dtq_tests::stdout_of;

use super::sqlite_versions::beside;
use super::{cargo_in, fixtures};

#[test]
fn an_attempt_links_to_its_caller_with_each_version_of_opentelemetry() {
    for (minor, registry) in [(29, ""), (30, ""), (31, ""), (32, ""), (33, ""), (33, r#""linkme""#)] {
        let layer = minor + 1;
        let manifest = format!(
            r#"
            [profile.dev]
            debug = false

            [dependencies]
            dtq = {{ path = "DTQ", default-features = false, features = ["sqlite", {registry}] }}
            opentelemetry = {{ version = "0.{minor}", default-features = false, features = ["trace"] }}
            opentelemetry_sdk = {{ version = "0.{minor}", default-features = false, features = ["trace"] }}
            tokio = "1"
            tracing = "0.1"
            tracing-opentelemetry = {{ version = "0.{layer}", default-features = false }}
            tracing-subscriber = "0.3"
            "#
        );
        let folder = beside("telemetry", &manifest, include_str!("program.rs"));
        let _one_build_at_a_time = fixtures();
        assert_eq!(stdout_of(cargo_in(&folder).args(["run", "--quiet"])), "checked\n", "opentelemetry 0.{minor}");
    }
}
