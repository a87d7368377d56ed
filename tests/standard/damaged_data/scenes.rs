//! Brings a task to the place at which it is damaged, beside tasks that depend on it.

use std::time::Duration;

use dtq::store::{DeclaredLimits, Suspension, Transition};
use dtq::types::limits::GroupLimits;
use dtq::types::{Delivery, FailureHandler, OnDeadLetter, Status, TaskId};
use dtq_tests::workflow_requests::call_step;
use dtq_tests::{TaskBuilder, World, task};
use fastrand::Rng;

pub(super) const DELAY: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Ready,
    Delayed,
    Retrying,
    Running,
    Parked,
    FirstOfGroup,
    WaitingInGroup,
    DeadLetter,
    Succeeded,
    Workflow,
    Step,
}

pub(super) struct Scene {
    pub(super) damaged: TaskId,
    /// The tasks that must still run.
    pub(super) others: Vec<TaskId>,
    /// The attempts of the damaged task and of an intact one, if they are running.
    pub(super) running: Option<[Delivery; 2]>,
}

impl Place {
    pub(super) const ALL: [Self; 11] = [
        Self::Ready,
        Self::Delayed,
        Self::Retrying,
        Self::Running,
        Self::Parked,
        Self::FirstOfGroup,
        Self::WaitingInGroup,
        Self::DeadLetter,
        Self::Succeeded,
        Self::Workflow,
        Self::Step,
    ];

    /// Builds the scene in the default queue, which must be empty. `name` is a new task name.
    pub(super) async fn build(self, w: &World, name: &str, rng: &mut Rng) -> Scene {
        let plain = || task(name).group("tenant");
        let victim = plain().meta("request", "f3a9").key(name).on_failure(FailureHandler::new("alert", "failed"));
        let mode = if rng.bool() { OnDeadLetter::Hold } else { OnDeadLetter::Release };
        let ordered = |task: TaskBuilder| task.ordered("tenant", mode);
        let mut running = None;

        let (damaged, others) = match self {
            // On Redis, a ready task has a record only after its first delivery.
            Self::Ready => (released(w, victim).await, vec![]),
            Self::Delayed => (w.enqueue(victim.delay(DELAY)).await, vec![]),
            Self::Retrying => (retrying(w, victim).await, vec![]),
            Self::Running => {
                limit_to_one(w, name, rng).await;
                let own = w.running(victim).await;
                let id = own.lease.task_id.clone();
                running = Some([own, w.running(task("intact")).await]);
                (id, vec![w.enqueue(plain()).await])
            }
            Self::Parked => {
                let holder = w.running(plain()).await;
                let id = released(w, victim).await;
                limit_to_one(w, name, rng).await;
                let next = w.enqueue(plain()).await;
                assert!(w.ready().await.is_empty());
                w.succeed(&holder).await;
                (id, vec![next])
            }
            Self::FirstOfGroup => (retrying(w, ordered(victim)).await, vec![w.enqueue(ordered(plain())).await]),
            Self::WaitingInGroup => {
                let first = w.enqueue(ordered(plain())).await;
                (w.enqueue(ordered(victim)).await, vec![first, w.enqueue(ordered(plain())).await])
            }
            Self::DeadLetter => {
                let id = w.create_as(Status::DeadLettered, ordered(victim)).await.id;
                (id, vec![w.enqueue(ordered(plain())).await])
            }
            Self::Succeeded => (w.create_as(Status::Succeeded, victim).await.id, vec![]),
            Self::Workflow => {
                let (workflow, step) = waiting_for_step(w, victim, task("step")).await;
                (workflow, vec![step])
            }
            Self::Step => {
                let (workflow, step) = waiting_for_step(w, task("workflow"), victim).await;
                (step, vec![workflow])
            }
        };
        Scene { damaged, others, running }
    }
}

async fn released(w: &World, task: TaskBuilder) -> TaskId {
    let delivery = w.running(task).await;
    w.release(&delivery).await;
    delivery.lease.task_id
}

async fn retrying(w: &World, task: TaskBuilder) -> TaskId {
    let delivery = w.running(task).await;
    w.retry(&delivery, DELAY).await;
    delivery.lease.task_id
}

/// Lets one task of a name run at a time, by a limit of the name or of its groups.
async fn limit_to_one(w: &World, name: &str, rng: &mut Rng) {
    if rng.bool() {
        w.declare_limit(name, Some(1)).await;
    } else {
        let groups = Some(GroupLimits::new(Some(1), None));
        w.declare_limits(name, DeclaredLimits { groups, ..DeclaredLimits::default() }).await;
    }
}

/// Returns a suspended workflow and its delayed step.
pub(super) async fn waiting_for_step(w: &World, workflow: TaskBuilder, step: TaskBuilder) -> (TaskId, TaskId) {
    let delivery = w.running(workflow).await;
    let id = delivery.lease.task_id.clone();
    call_step(w, &delivery, step.delay(DELAY)).await;

    let suspension = Suspension { writes: 1, waits_for: "its step".into(), ..Suspension::default() };
    w.settle_to(&delivery, Transition::Suspend(suspension), Status::Waiting).await;
    let (_, step) = w.store().unfinished_steps(&id).await.unwrap().remove(0);
    (id, step)
}
