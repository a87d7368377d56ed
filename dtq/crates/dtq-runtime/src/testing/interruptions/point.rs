//! The points at which a test is interrupted, and their names.

use std::fmt;

use crate::hooks::awaits::{Moment, Place, Site};

/// What happens to an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Fault {
    Drop(Place),
    LoseAcknowledgement,
    /// Also loses the checkpoints that the task has not flushed.
    LoseCheckpoints,
    FailStep,
    CancelWorkflow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Point {
    pub(super) task: &'static str,
    pub(super) fault: Fault,
    /// How often the tasks with this name have reached this point, including this time.
    pub(super) occurrence: u32,
}

impl Point {
    /// Returns the name that selects this point, such as `charge/after/14:9/1`.
    pub(super) fn name(&self) -> String {
        let fault = match self.fault {
            Fault::Drop(Place { moment, location, is_inside_once, .. }) => {
                let position = location.map(|at| format!("/{}:{}", at.line(), at.column())).unwrap_or_default();
                format!("{}{position}{}", word(moment), if is_inside_once { "/once" } else { "" })
            }
            Fault::LoseAcknowledgement => "end".into(),
            Fault::LoseCheckpoints => "checkpoint".into(),
            Fault::FailStep => "fail".into(),
            Fault::CancelWorkflow => "cancel".into(),
        };
        format!("{}/{fault}/{}", self.task, self.occurrence)
    }

    /// With real I/O, the number of suspensions depends on timing.
    pub(super) fn is_suspension(&self) -> bool {
        matches!(self.fault, Fault::Drop(Place { moment: Moment::During, .. }))
    }

    pub(super) fn ends_workflow(&self) -> bool {
        matches!(self.fault, Fault::FailStep | Fault::CancelWorkflow)
    }

    pub(super) fn remedy(&self) -> &'static str {
        match self.fault {
            Fault::Drop(Place { is_inside_once: true, .. }) => {
                "`ctx.once` repeats its work if the worker stops before the result is stored. Pass an idempotency key \
                 to the service, or accept that risk with the `trust_once` option."
            }
            Fault::Drop(_) | Fault::LoseAcknowledgement => {
                "A worker can stop here, so each effect must be safe to repeat: pass a key that the other system \
                 deduplicates, or write the effect and its record in one transaction. Enqueue a child with an \
                 idempotency key, and treat `InProgress` as success."
            }
            Fault::LoseCheckpoints => {
                "A checkpoint is stored in the background. Await `ctx.flush()` before an effect that depends on it."
            }
            Fault::FailStep | Fault::CancelWorkflow => {
                "The workflow ends early here. Give each step a compensation that also works if there is nothing to \
                 undo, and assert only what holds for every outcome."
            }
        }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let task = self.task;
        match self.fault {
            Fault::Drop(Place { moment, site, location: Some(location), .. }) => {
                let site = if site == Site::Fake { "it uses the `Fake`" } else { "the `.await`" };
                write!(f, "`{task}` is interrupted {} {site} at {location}, and runs again", word(moment))
            }
            Fault::Drop(_) => write!(f, "`{task}` is interrupted while it waits, and runs again"),
            Fault::LoseAcknowledgement => {
                write!(f, "`{task}` finishes, but runs again because its acknowledgement is lost")
            }
            Fault::LoseCheckpoints => write!(f, "`{task}` finishes, but runs again from its last flushed checkpoint"),
            Fault::FailStep => write!(f, "the step `{task}` fails permanently"),
            Fault::CancelWorkflow => write!(f, "the workflow is cancelled during its step `{task}`"),
        }?;
        if self.occurrence > 1 {
            write!(f, " (occurrence {})", self.occurrence)?;
        }
        Ok(())
    }
}

/// The faults of one run.
#[derive(Clone, Copy)]
pub(super) struct Case {
    /// The fault that first ends a workflow, so that its compensations run.
    pub(super) cause: Option<Point>,
    pub(super) point: Point,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(cause) = self.cause {
            write!(f, "{cause}, and then ")?;
        }
        self.point.fmt(f)
    }
}

const fn word(moment: Moment) -> &'static str {
    match moment {
        Moment::Before => "before",
        Moment::During => "during",
        Moment::After => "after",
    }
}
