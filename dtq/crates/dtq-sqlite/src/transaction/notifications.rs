//! Computes which waiting calls a transaction must wake.

use crate::errors::JobResult;
use crate::waiters::Wake;

/// The notifications collected during a transaction.
#[derive(Default)]
pub(crate) struct Notifications {
    /// How often [`Self::one`] was called.
    calls_to_wake: u64,
    /// The earliest due time that the transaction gave to a task.
    due: Option<i64>,
    all: bool,
}

impl Notifications {
    /// Wakes one waiting call: a task became ready, or may start because another one ended.
    pub(crate) fn one(&mut self) {
        self.calls_to_wake += 1;
    }

    /// Wakes all waiting calls.
    pub(crate) fn all(&mut self) {
        self.all = true;
    }

    /// Records a new due time, which may be earlier than the end of a waiting call's sleep.
    pub(crate) fn due_at(&mut self, due: i64) {
        self.due = self.due.into_iter().chain([due]).min();
    }

    /// Returns the calls to wake after all changes are written. `ready` is the number of tasks that may start.
    pub(crate) fn of(self, first_due: impl FnOnce() -> JobResult<Option<i64>>, ready: u64) -> JobResult<Option<Wake>> {
        // Waiting calls already know the first due task. A task that is due later changes nothing for them.
        let is_due_first = match self.due {
            Some(due) => first_due()?.is_some_and(|first| due <= first),
            None => false,
        };
        if self.all || is_due_first {
            return Ok(Some(Wake::All));
        }
        let calls_to_wake = self.calls_to_wake.min(ready);
        Ok(if calls_to_wake > 0 { Some(Wake::Some(calls_to_wake)) } else { None })
    }
}

#[cfg(test)]
mod tests {
    use dtq_core::types::{QueueName, Status};

    use super::*;
    use crate::database::connection::Connection;
    use crate::database::{Location, setup};
    use crate::transaction::queue_row::Queue;

    fn queue() -> (Connection, Queue) {
        let conn = setup::writer(&Location::Memory, &Default::default(), Default::default()).unwrap();
        let queue = Queue::create(&conn, &QueueName::new("a").unwrap()).unwrap();
        (conn, queue)
    }

    #[test]
    fn tasks_that_stay_ready_wake_as_many() {
        let (conn, mut queue) = queue();
        (0..3).for_each(|_| queue.count_transition(None, Status::Queued));
        queue.count_transition(Some(Status::Queued), Status::Running);
        assert_eq!(queue.take_wake(&conn).unwrap(), Some(Wake::Some(2)));
        assert_eq!(queue.take_wake(&conn).unwrap(), None);
    }

    #[test]
    fn tasks_that_may_not_start_wake_no_call() {
        let (conn, mut queue) = queue();
        queue.concurrency = Some(1);
        queue.count_transition(None, Status::Running);
        queue.count_transition(None, Status::Queued);
        assert_eq!(queue.take_wake(&conn).unwrap(), None);
        queue.count_transition(Some(Status::Running), Status::Retrying);
        assert_eq!(queue.take_wake(&conn).unwrap(), Some(Wake::Some(1)));
        queue.paused = true;
        queue.count_transition(None, Status::Queued);
        assert_eq!(queue.take_wake(&conn).unwrap(), None);
    }
}
