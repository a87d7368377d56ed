//! Lua scripts for messages that dtq did not write.

use std::sync::LazyLock;

use crate::script::Script;

/// All scripts.
pub(super) static SCRIPTS: LazyLock<Scripts> = LazyLock::new(Scripts::build);

/// The scripts, one for each operation that must be atomic.
pub(super) struct Scripts {
    pub(super) commands: Script,
    pub(super) create_group: Script,
    pub(super) due: Script,
    pub(super) claim: Script,
    pub(super) renew: Script,
    pub(super) clean_up: Script,
    pub(super) take: Script,
    pub(super) find_timed_out: Script,
    pub(super) recover: Script,
}

impl Scripts {
    fn build() -> Self {
        let script = |text: &str| Script::new(text.to_owned());
        Self {
            commands: script(include_str!("lua/commands.lua")),
            create_group: script(include_str!("lua/create_group.lua")),
            due: script(include_str!("lua/due.lua")),
            claim: script(include_str!("lua/claim.lua")),
            renew: script(include_str!("lua/renew.lua")),
            clean_up: script(concat!(
                "local trim_before = (function()\n",
                include_str!("../lua/trim_before.lua"),
                "end)()\n",
                include_str!("lua/clean_up.lua")
            )),
            take: script(include_str!("lua/take.lua")),
            find_timed_out: script(include_str!("lua/find_timed_out.lua")),
            recover: script(include_str!("lua/recover.lua")),
        }
    }
}
