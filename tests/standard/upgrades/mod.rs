//! Today's dtq on the stores that released commits have written. docs/operations/upgrades.md has the promises.
//!
//! `recorded/` has those stores, which `cargo record-stores COMMIT` writes. `formats/` describes today's formats.

mod descriptions;
mod formats;
mod import;
mod migrations;
mod recordings;
mod scenario;

/// Turns each `async fn check(kind: Kind)` into a module with a test for each store.
macro_rules! for_each_kind {
    ($($check:ident),+) => {$(
        mod $check {
            use dtq_tests::upgrades::Kind;

            #[tokio::test]
            async fn on_sqlite() {
                super::$check(Kind::Sqlite).await;
            }

            #[tokio::test]
            async fn on_postgres() {
                super::$check(Kind::Postgres).await;
            }

            #[tokio::test]
            async fn on_redis() {
                super::$check(Kind::Redis).await;
            }
        }
    )+};
}
use for_each_kind;

/// Fails with the first line in which two long texts differ.
#[track_caller]
fn assert_same_lines(found: &str, expected: &str, subject: &str) {
    let lines = |text| str::lines(text).chain(["(the end)"]);
    for (number, (found, expected)) in (1..).zip(lines(found).zip(lines(expected))) {
        assert!(found == expected, "{subject}\nline {number} is:\n{found}\ninstead of:\n{expected}");
    }
}
