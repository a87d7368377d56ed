//! The book's Sentry middleware with the real crate, and the errors of anyhow, eyre and miette. This needs the crate
//! registry.

use dtq_tests::stdout_of;

use super::sqlite_versions::beside;
use super::{cargo_in, fixtures};

const MANIFEST: &str = r#"
    [profile.dev]
    debug = false

    [dependencies]
    anyhow = "1"
    dtq = { path = "DTQ", default-features = false, features = ["sqlite", "anyhow"] }
    eyre = "0.6"
    miette = { version = "7", default-features = false }
    sentry = { version = "0.49", default-features = false, features = ["backtrace", "test"] }
    tokio = "1"
"#;

#[test]
fn sentry_gets_each_error_with_its_type_its_backtrace_and_its_task() {
    let page = include_str!("../../../../docs/operations/observability.md");
    let block = page.split("```").find(|block| block.contains("async fn report_to_sentry")).unwrap();
    let (_, middleware) = block.split_once('\n').unwrap();
    let folder = beside("error-reports", MANIFEST, &[middleware, include_str!("program.rs")].concat());
    let _one_build_at_a_time = fixtures();
    let output = stdout_of(cargo_in(&folder).args(["run", "--quiet"]).env("RUST_LIB_BACKTRACE", "1"));
    assert_eq!(output, "checked\n");
}
