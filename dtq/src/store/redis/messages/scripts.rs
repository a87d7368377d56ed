//! Lua scripts for messages that dtq did not write.

use std::sync::LazyLock;

use crate::store::redis::script::Script;

/// All scripts.
pub(super) static SCRIPTS: LazyLock<Scripts> = LazyLock::new(Scripts::build);

/// The scripts, one for each operation that must be atomic.
pub(super) struct Scripts {
    pub(super) steps: Script,
    pub(super) due: Script,
    pub(super) claim: Script,
    pub(super) renew: Script,
    pub(super) tidy: Script,
    pub(super) take: Script,
    pub(super) silent: Script,
    pub(super) recover: Script,
}

impl Scripts {
    fn build() -> Self {
        let script = |text: &str| Script::new(text.to_owned());
        Self {
            steps: script(include_str!("lua/steps.lua")),
            due: script(include_str!("lua/due.lua")),
            claim: script(include_str!("lua/claim.lua")),
            renew: script(include_str!("lua/renew.lua")),
            tidy: script(concat!(
                "local trim_before = (function()\n",
                include_str!("../lua/trim_before.lua"),
                "end)()\n",
                include_str!("lua/tidy.lua")
            )),
            take: script(include_str!("lua/take.lua")),
            silent: script(include_str!("lua/silent.lua")),
            recover: script(include_str!("lua/recover.lua")),
        }
    }
}
