//! Compares the generated code with the files in `src/snapshots`. `SNAPSHOTS=overwrite` accepts changes.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use proc_macro2::TokenStream;

/// Formats code like this repository.
fn formatted(code: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut rustfmt = Command::new("rustfmt");
    rustfmt.args(["--edition", "2024", "--config-path"]).arg(folder);
    let mut rustfmt = rustfmt.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    rustfmt.stdin.take().unwrap().write_all(code.as_bytes()).unwrap();
    String::from_utf8(rustfmt.wait_with_output().unwrap().stdout).unwrap()
}

fn check(name: &str, attribute: fn(TokenStream, TokenStream) -> TokenStream, options: &str, function: &str) {
    let tokens = |text: &str| text.parse::<TokenStream>().unwrap();
    let code = formatted(&attribute(tokens(options), tokens(function)).to_string());
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/snapshots").join(name);
    if std::env::var_os("SNAPSHOTS").is_some_and(|what| what == "overwrite") {
        std::fs::write(&file, &code).unwrap();
    }
    assert_eq!(std::fs::read_to_string(&file).unwrap_or_default(), code, "{name} differs");
}

#[test]
fn generated_code_is_as_in_the_snapshots() {
    check(
        "task.expanded",
        crate::task::task,
        r#"max_attempts = 5, queue = "high", timeout = "30s", backoff = exponential(base = "2s")"#,
        "async fn charge(ctx: &Context, #[state] db: &Db, order: OrderId, cents: u64) \
         -> Result<Receipt, ChargeError> {}",
    );
    check(
        "subscriber.expanded",
        crate::subscriber::subscriber,
        r#"claiming = "orders", group = "billing", min_idle = "60s", dead_letter = "orders.dead""#,
        "async fn on_order(order: Json<Order>, meta: &Message, #[state] db: &Db) -> Result<Outcome, BookError> {}",
    );
}

#[cfg(feature = "test-util")]
#[test]
fn a_test_with_interruptions_creates_no_outer_app() {
    let function = "async fn pays(t: &TestApp) {}".parse().unwrap();
    let code = formatted(&crate::test_attr::test("interrupt".parse().unwrap(), function).to_string());
    assert!(code.contains("::block_on_test(") && !code.contains("::test("), "{code}");
}
