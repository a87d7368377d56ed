//! The attempt of an inline step, as its [`Context`] sees it.
//!
//! The store knows only the workflow's lease. So the step's progress, log lines and `once` go through the workflow's
//! context.

use std::mem::replace;
use std::sync::Mutex;

use dtq_core::internal::lock;
use dtq_core::store::LineAuthor;
use dtq_core::types::StepRef;

use super::Context;

#[derive(Debug)]
pub(crate) struct InlineAttempt {
    pub(crate) workflow: Context,
    pub(crate) step: StepRef,
    /// The first is 1.
    pub(crate) number: u32,
    log: Mutex<Log>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Log {
    Empty,
    Written,
    Discarded,
}

impl InlineAttempt {
    pub(crate) fn new(workflow: Context, step: StepRef, number: u32) -> Self {
        Self { workflow, step, number, log: Mutex::new(Log::Empty) }
    }

    pub(crate) fn log(&self, text: String) {
        let mut log = lock(&self.log);
        if *log != Log::Discarded {
            self.write(text, replace(&mut *log, Log::Written) == Log::Empty);
        }
    }

    /// Tells watchers to discard the lines of this attempt, and drops those that follow.
    pub(crate) fn discard_log(&self) {
        if replace(&mut *lock(&self.log), Log::Discarded) == Log::Written {
            self.write(String::new(), true);
        }
    }

    fn write(&self, text: String, is_first: bool) {
        let author = LineAuthor { step: self.step.clone(), attempt: self.number, is_first };
        self.workflow.inner.reporting.log(self.workflow.lease(), text, Some(author));
    }
}
