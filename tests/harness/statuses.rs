//! Brings tasks into any status.

use std::time::Duration;

use dtq_core::store::{SignalOutcome, SignalRequest, Suspension, Transition};
use dtq_core::types::{Delivery, Status, TaskId};

use crate::{TaskBuilder, World, task};

/// The time to live of a task that [`World::create_with_status`] lets expire.
pub const TTL: Duration = Duration::from_secs(30);

/// A task in the wanted status.
#[derive(Debug, Clone)]
pub struct CreatedTask {
    /// Its id.
    pub id: TaskId,
    /// Its latest delivery, if it ever started. The lease is valid when the status is `running`.
    pub delivery: Option<Delivery>,
}

impl World {
    /// Makes a task and brings it into a status, in a queue named after that status.
    ///
    /// `delayed`, `retrying` and `waiting` tasks are due in an hour.
    pub async fn create_with_status(&self, status: Status) -> CreatedTask {
        self.create_as(status, task("created").queue(&format!("at-{status}"))).await
    }

    /// Brings this task into a status.
    ///
    /// # Panics
    /// When its status is another one at the end.
    pub async fn create_as(&self, status: Status, task: TaskBuilder) -> CreatedTask {
        const HOUR: Duration = Duration::from_secs(3600);
        let created = match status {
            Status::Delayed => self.enqueued(task.delay(HOUR)).await,
            Status::Queued => self.enqueued(task).await,
            Status::Cancelled => {
                let created = self.enqueued(task).await;
                self.cancel(&created.id).await;
                created
            }
            Status::Expired => {
                let created = self.enqueued(task.ttl(TTL)).await;
                self.advance(TTL + Duration::from_secs(1));
                let queue = created.id.queue().clone();
                let claimed = self.claim_with(dtq_core::store::Claim { queue, ..crate::claim_request(1) }).await;
                assert!(claimed.deliveries.is_empty(), "a task past its time to live was delivered");
                created
            }
            Status::Failed => self.started(task.no_dead_letter()).await,
            _ => self.started(task).await,
        };
        if let Some(delivery) = &created.delivery {
            match status {
                Status::Retrying => self.retry(delivery, HOUR).await,
                Status::Waiting => self.suspend(delivery, HOUR).await,
                Status::Succeeded => self.succeed(delivery).await,
                Status::Failed | Status::DeadLettered => self.fail(delivery).await,
                _ => {}
            }
        }
        assert_eq!(self.status(&created.id).await, status);
        created
    }

    /// Suspends a running task. It has no history, so the store can cancel it without a worker.
    pub async fn suspend(&self, delivery: &Delivery, time: Duration) {
        let workflow = delivery.lease.task_id.clone();
        let value = serde_json::from_str("null").expect("JSON");
        let signal = SignalRequest { key: None, id: workflow.to_string(), workflow, name: "unread".into(), value };
        assert_eq!(self.store().signal(signal).await.expect("signal"), SignalOutcome::Stored);
        let suspension = Suspension { until: Some(self.now().plus(time)), wakes: 1, ..Suspension::default() };
        self.settle_to(delivery, Transition::Suspend(suspension), Status::Waiting).await;
    }

    async fn enqueued(&self, task: TaskBuilder) -> CreatedTask {
        CreatedTask { id: self.enqueue(task).await, delivery: None }
    }

    async fn started(&self, task: TaskBuilder) -> CreatedTask {
        let delivery = self.running(task).await;
        CreatedTask { id: delivery.lease.task_id.clone(), delivery: Some(delivery) }
    }
}
