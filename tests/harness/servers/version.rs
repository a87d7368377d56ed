//! Which server program the tests run.

use std::process::Command;
use std::sync::LazyLock;

use anyhow::Context;

/// Returns the error message for a server program that cannot be started.
pub(super) fn not_installed() -> String {
    match std::env::var("DTQ_TEST_SERVER") {
        Ok(path) => format!("cannot run {path}: set DTQ_TEST_SERVER to the absolute path of a server, or unset it"),
        Err(_) => "cannot run redis-server: run ./test.sh to install it".to_owned(),
    }
}

/// Returns a command for the program in `DTQ_TEST_SERVER`, or for `redis-server` by default.
pub(super) fn server_command() -> Command {
    Command::new(std::env::var_os("DTQ_TEST_SERVER").unwrap_or_else(|| "redis-server".into()))
}

/// The product and version of the server program.
#[derive(Debug, Clone, Copy)]
pub struct ServerVersion {
    /// True for Valkey, false for Redis.
    pub is_valkey: bool,
    /// The major and minor version.
    pub number: (u32, u32),
}

impl ServerVersion {
    /// Returns the version that this run uses. Panics if the program is missing.
    pub fn current() -> Self {
        static VERSION: LazyLock<ServerVersion> = LazyLock::new(|| {
            let output = server_command().arg("--version").output().with_context(not_installed).unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            ServerVersion::parse(&text).unwrap_or_else(|| panic!("no server version in {text:?}"))
        });
        *VERSION
    }

    /// Returns true if the server has `FUNCTION` and `FCALL`.
    pub fn has_functions(self) -> bool {
        self.number >= (7, 0)
    }

    fn parse(text: &str) -> Option<Self> {
        let (product, version) = text.split_once(" v=")?;
        let mut parts = version.split('.').map_while(|part| part.parse().ok());
        Some(Self { is_valkey: !product.starts_with("Redis"), number: (parts.next()?, parts.next()?) })
    }
}
