//! Lua scripts, which are called by their hash, or by their text if the server does not know them.

use redis::{Arg, Cmd};

/// A Lua script.
pub(crate) struct Script {
    /// The start of its text, which it shares with other scripts.
    prelude: &'static str,
    body: String,
    hash: String,
}

impl Script {
    pub(crate) fn new(text: String) -> Self {
        Self::with_prelude("", text)
    }

    pub(crate) fn with_prelude(prelude: &'static str, body: String) -> Self {
        let hash = redis::Script::new(&[prelude, &body].concat()).get_hash().to_owned();
        Self { prelude, body, hash }
    }

    /// Returns the hash that identifies the script on a server.
    pub(crate) fn hash(&self) -> &str {
        &self.hash
    }

    /// Starts a call on these keys.
    pub(crate) fn call_on(&self, keys: &[&str]) -> Cmd {
        let mut command = redis::cmd("EVALSHA");
        command.arg(&self.hash).arg(keys.len()).arg(keys);
        command
    }

    /// Returns the same call with the text instead of the hash. The server cannot lose the script between loading and
    /// calling it.
    pub(crate) fn with_text(&self, call: &Cmd) -> Cmd {
        let mut command = redis::cmd("EVAL");
        command.arg([self.prelude, &self.body].concat());
        // Skips `EVALSHA` and the hash.
        for argument in call.args_iter().skip(2) {
            // Only SCAN commands have cursors.
            if let Arg::Simple(bytes) = argument {
                command.arg(bytes);
            }
        }
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_with_the_text_has_the_arguments_of_the_call() {
        let script = Script::with_prelude("return ", "1".into());
        assert_eq!(script.hash(), Script::new("return 1".into()).hash());
        let mut call = script.call_on(&["root"]);
        call.arg(7).arg(&b"\xff\r\n"[..]).arg("");
        let mut expected = redis::cmd("EVAL");
        expected.arg("return 1").arg(1).arg("root").arg(7).arg(&b"\xff\r\n"[..]).arg("");
        assert_eq!(script.with_text(&call).get_packed_command(), expected.get_packed_command());
    }
}
