//! A program without set-up.
#![deny(warnings, missing_docs)]
mod hidden {
    #[dtq::main]
    pub async fn main() {}
}

#[test]
fn works() {
    let _ = hidden::main as fn() -> std::process::ExitCode;
}
