//! Brings tasks into any status.

use std::time::Duration;

use dtq::store::{Signal, Suspension, Transition};
use dtq::types::{Delivery, Status, TaskId};

use crate::{TaskBuilder, World, task};

/// The time to live of a task that [`World::bring_to`] lets expire.
pub const LIFE: Duration = Duration::from_secs(30);

/// A task in the wanted status.
#[derive(Debug, Clone)]
pub struct Brought {
    /// Its id.
    pub id: TaskId,
    /// Its latest delivery, if it ever started. The lease is valid when the status is `running`.
    pub delivery: Option<Delivery>,
}

impl World {
    /// Makes a task and brings it into a status, in a queue named after that status.
    ///
    /// `delayed`, `retrying` and `waiting` tasks are due in an hour.
    pub async fn bring_to(&self, status: Status) -> Brought {
        self.bring(status, task("brought").queue(&format!("at-{status}"))).await
    }

    /// Brings this task into a status.
    ///
    /// # Panics
    /// When its status is another one at the end.
    pub async fn bring(&self, status: Status, task: TaskBuilder) -> Brought {
        const HOUR: Duration = Duration::from_secs(3600);
        let brought = match status {
            Status::Delayed => self.enqueued(task.delay(HOUR)).await,
            Status::Queued => self.enqueued(task).await,
            Status::Cancelled => {
                let brought = self.enqueued(task).await;
                self.cancel(&brought.id).await;
                brought
            }
            Status::Expired => {
                let brought = self.enqueued(task.ttl(LIFE)).await;
                self.advance(LIFE + Duration::from_secs(1));
                let queue = brought.id.queue().clone();
                let claimed = self.claim_with(dtq::store::Claim { queue, ..crate::want(1) }).await;
                assert!(claimed.deliveries.is_empty(), "a task past its time to live was delivered");
                brought
            }
            Status::Failed => self.started(task.no_dead_letter()).await,
            _ => self.started(task).await,
        };
        if let Some(delivery) = &brought.delivery {
            match status {
                Status::Retrying => self.retry(delivery, HOUR).await,
                Status::Waiting => self.suspend(delivery, HOUR).await,
                Status::Succeeded => self.succeed(delivery).await,
                Status::Failed | Status::DeadLettered => self.fail(delivery).await,
                _ => {}
            }
        }
        assert_eq!(self.status(&brought.id).await, status);
        brought
    }

    /// Turns a running task into a workflow without steps, and suspends it.
    pub async fn suspend(&self, delivery: &Delivery, time: Duration) {
        let workflow = delivery.lease.task_id.clone();
        let signal = Signal { id: workflow.to_string(), workflow, message: r#""timer""#.into() };
        assert!(self.store().signal(signal).await.expect("signal"));
        let suspension = Suspension { until: Some(self.now().plus(time)), seen: 1, known: 0, waits_for: String::new() };
        self.settle_to(delivery, Transition::Suspend(suspension), Status::Waiting).await;
    }

    async fn enqueued(&self, task: TaskBuilder) -> Brought {
        Brought { id: self.enqueue(task).await, delivery: None }
    }

    async fn started(&self, task: TaskBuilder) -> Brought {
        let delivery = self.running(task).await;
        Brought { id: delivery.lease.task_id.clone(), delivery: Some(delivery) }
    }
}
