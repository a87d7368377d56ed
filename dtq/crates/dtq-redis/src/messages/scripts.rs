//! Lua scripts for messages that dtq did not write, one for each operation that must be atomic.

use std::sync::LazyLock;

use crate::script::Script;

pub(super) static COMMANDS: LazyLock<Script> = LazyLock::new(|| script(include_str!("lua/commands.lua")));
pub(super) static CREATE_GROUP: LazyLock<Script> = LazyLock::new(|| script(include_str!("lua/create_group.lua")));
pub(super) static DUE: LazyLock<Script> = LazyLock::new(|| script(include_str!("lua/due.lua")));
pub(super) static CLAIM: LazyLock<Script> = LazyLock::new(|| script(include_str!("lua/claim.lua")));
pub(super) static RENEW: LazyLock<Script> = LazyLock::new(|| script(include_str!("lua/renew.lua")));
pub(super) static TAKE: LazyLock<Script> = LazyLock::new(|| script(include_str!("lua/take.lua")));
pub(super) static FIND_TIMED_OUT: LazyLock<Script> = LazyLock::new(|| script(include_str!("lua/find_timed_out.lua")));
pub(super) static RECOVER: LazyLock<Script> = LazyLock::new(|| script(include_str!("lua/recover.lua")));
pub(super) static CLEAN_UP: LazyLock<Script> = LazyLock::new(|| {
    script(concat!(
        "local trim_before = (function()\n",
        include_str!("../lua/trim_before.lua"),
        "end)()\n",
        include_str!("lua/clean_up.lua")
    ))
});

fn script(text: &str) -> Script {
    Script::new(text.to_owned())
}
