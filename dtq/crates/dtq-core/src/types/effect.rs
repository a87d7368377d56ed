//! What an operator must know before requeuing a task.

use std::fmt;

use serde::Serialize;

/// Something that may make the requeue of a [workflow], or of a task with `on_failure`, unsafe, and that must therefore be
/// [confirmed].
///
/// [workflow]: https://docs.rs/dtq/latest/dtq/struct.Flow.html
/// [confirmed]: https://docs.rs/dtq/latest/dtq/admin/struct.Requeue.html#method.confirm
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Effect {
    /// Why it matters.
    pub kind: EffectKind,
    /// The name of the task.
    pub task: String,
}

/// The kind of an [`Effect`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
pub enum EffectKind {
    /// A step, a detached task or an `on_failure` task was started after a failure, or at any time before a restart.
    /// A requeue does not undo it, and the workflow may run it again.
    Ran,
    /// A restart does not run the task again while its earlier run owns its key.
    Skipped,
    /// A workflow of the tree is still running, or a part of its history is gone, so its effects cannot be listed.
    Unknown,
    /// Another step has shared the task because of its key, and its workflow may have compensated for its failure.
    Shared,
    /// The requeue skips this failed compensation or final step, and not yet the workflow's steps in doubt.
    Abandoned,
}

impl Effect {
    /// A placeholder for the name of a parent whose record is gone.
    #[doc(hidden)]
    pub const PARENT: &str = "parent";

    /// Returns the text that confirms this effect: `ran:TASK`, `skip:TASK`, `shared:TASK`, `abandon:TASK` or `unknown:TASK`.
    pub fn confirmation(&self) -> String {
        let prefix = match self.kind {
            EffectKind::Ran => "ran",
            EffectKind::Skipped => "skip",
            EffectKind::Unknown => "unknown",
            EffectKind::Shared => "shared",
            EffectKind::Abandoned => "abandon",
        };
        format!("{prefix}:{}", self.task)
    }

    /// Creates an effect.
    #[doc(hidden)]
    pub fn new(kind: EffectKind, task: impl Into<String>) -> Self {
        Self { kind, task: task.into() }
    }
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let consequence = match self.kind {
            EffectKind::Ran => "has already run and may run again; if it undid earlier steps, they stay undone",
            EffectKind::Skipped => "will be skipped if its earlier run still owns its key",
            EffectKind::Unknown if self.task == Self::PARENT => {
                return f.write_str("the record of its parent workflow is gone, so any compensation there is unknown");
            }
            EffectKind::Unknown => {
                "may have compensated, but its history is incomplete; also check that workflow's own record"
            }
            EffectKind::Shared => "was shared with another step, whose workflow may have compensated for its failure",
            EffectKind::Abandoned => "has failed, and will never run; a requeue without options tries it again",
        };
        write!(f, "`{}` {consequence}", self.task)
    }
}
