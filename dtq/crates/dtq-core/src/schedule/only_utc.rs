//! Replaces `zone.rs` if the `time-zones` feature is disabled.

use super::OffsetChange;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Zone;

impl Zone {
    pub(super) fn find(name: &str) -> Result<Self, String> {
        if name.eq_ignore_ascii_case("UTC") {
            return Ok(Self);
        }
        let shown: String = name.chars().take(60).collect();
        Err(format!("{shown:?} is not \"UTC\": this program was built without dtq's `time-zones` feature"))
    }

    pub(super) fn name(&self) -> &'static str {
        "UTC"
    }

    pub(super) fn offset(&self, _at: i64) -> i64 {
        0
    }

    pub(super) fn next_change(&self, _after: i64) -> Option<OffsetChange> {
        None
    }

    pub(super) fn last_change(&self, _until: i64) -> Option<OffsetChange> {
        None
    }
}

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    std::iter::once("UTC")
}
