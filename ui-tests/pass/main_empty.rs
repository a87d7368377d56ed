//! A program without set-up.
#![deny(warnings, missing_docs)]
mod hidden {
    #[dtq::main]
    pub async fn main() {}
}

#[test]
fn it_can_be_used() {
    let _ = hidden::main as fn() -> std::process::ExitCode;
}
