//! The points at which a test is interrupted, and their names.

use std::fmt;

use crate::hooks::awaits::{Moment, Place, Site};

/// What happens to an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Fault {
    Drop(Place),
    LoseAcknowledgement,
    FailStep,
    CancelWorkflow,
}

/// What the function sees when it runs again after an interruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Repeat {
    /// The next attempt number and the latest checkpoint, as after a crash, a timeout or an error.
    NextAttempt,
    /// The same number, as after a shutdown, a snooze or a rate limit. In attempt 1, a requeue looks the same.
    SameAttempt,
    /// The next number, but only the checkpoint of the last flush, as after a crash.
    FlushedCheckpoint,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Point {
    pub(super) task: &'static str,
    pub(super) fault: Fault,
    /// How often the tasks with this name have reached this point, including this time.
    pub(super) occurrence: u32,
    /// `None` if the fault ends a workflow.
    pub(super) repeat: Option<Repeat>,
}

impl Point {
    /// Returns the name that selects this point, such as `charge/after/14:9/1`.
    pub(super) fn name(&self) -> String {
        let fault = match self.fault {
            Fault::Drop(Place { moment, site, location, is_inside_once }) => {
                let position = match site {
                    Site::Statement(text) | Site::Call(text) => {
                        let words = text.split(|char: char| !char.is_alphanumeric()).filter(|word| !word.is_empty());
                        format!("/{}", Vec::from_iter(words).join("-"))
                    }
                    _ => location.map(|at| format!("/{}:{}", at.line(), at.column())).unwrap_or_default(),
                };
                format!("{}{position}{}", word(moment), if is_inside_once { "/once" } else { "" })
            }
            Fault::LoseAcknowledgement => "end".into(),
            Fault::FailStep => "fail".into(),
            Fault::CancelWorkflow => "cancel".into(),
        };
        let repeat = match self.repeat {
            Some(Repeat::NextAttempt) | None => "",
            Some(Repeat::SameAttempt) => "/shutdown",
            Some(Repeat::FlushedCheckpoint) => "/checkpoint",
        };
        format!("{}/{fault}/{}{repeat}", self.task, self.occurrence)
    }

    /// With real I/O, the number of suspensions depends on timing.
    pub(super) fn is_suspension(&self) -> bool {
        matches!(self.fault, Fault::Drop(Place { moment: Moment::During, .. }))
    }

    /// Returns true if a later run may not get here. Timing changes the number of suspensions and the rounds of a loop,
    /// and only a new connection runs the statements that set it up.
    pub(super) fn may_vary(&self) -> bool {
        let is_statement = matches!(self.fault, Fault::Drop(Place { site: Site::Statement(_), .. }));
        self.is_suspension() || self.occurrence > 1 || is_statement
    }

    pub(super) fn ends_workflow(&self) -> bool {
        matches!(self.fault, Fault::FailStep | Fault::CancelWorkflow)
    }

    pub(super) fn remedy(&self) -> &'static str {
        match self.fault {
            _ if self.repeat == Some(Repeat::SameAttempt) => {
                "A shutdown or a requeue can repeat attempt 1, so `ctx.attempt()` does not show whether the task has \
                 run before. Expect the effects of an earlier run in every attempt."
            }
            _ if self.repeat == Some(Repeat::FlushedCheckpoint) => {
                "A checkpoint is stored in the background. Await `ctx.flush()` before an effect that depends on it."
            }
            Fault::Drop(Place { is_inside_once: true, .. }) => {
                "`ctx.once` repeats its work if the worker stops before the result is stored. Pass an idempotency key \
                 to the service, or accept that risk with the `trust_once` option."
            }
            Fault::Drop(_) | Fault::LoseAcknowledgement => {
                "A worker can stop here, so each effect must be safe to repeat: pass a key that the other system \
                 deduplicates, or write the effect and its record in one transaction. Enqueue a child with an \
                 idempotency key."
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
                write!(f, "`{task}` is interrupted {} {site} at {location}", word(moment))
            }
            Fault::Drop(Place { site: Site::Statement(sql), .. }) => {
                write!(f, "`{task}` is interrupted after the statement `{sql}`")
            }
            Fault::Drop(Place { site: Site::Call(call), .. }) => write!(f, "`{task}` is interrupted after {call}"),
            Fault::Drop(_) => write!(f, "`{task}` is interrupted while it waits"),
            Fault::LoseAcknowledgement => write!(f, "`{task}` is interrupted after it has returned"),
            Fault::FailStep => write!(f, "the step `{task}` fails permanently"),
            Fault::CancelWorkflow => write!(f, "the workflow is cancelled during its step `{task}`"),
        }?;
        if self.occurrence > 1 {
            write!(f, " (occurrence {})", self.occurrence)?;
        }
        f.write_str(match self.repeat {
            Some(Repeat::NextAttempt) => ", and runs again",
            Some(Repeat::SameAttempt) => ", and runs again with the same attempt number",
            Some(Repeat::FlushedCheckpoint) => ", and runs again from its last flushed checkpoint",
            None => "",
        })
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
