//! The calls that people expect from Sidekiq, Celery, BullMQ, River and Temporal. Each is a compile error that names
//! the remedy.

use dtq_core::{guesses, remedies};

use crate::client::{Call, Client, Handle};
use crate::context::Context;
use crate::task::definition::Task;
use crate::worker::Worker;
use crate::workflow::Flow;

remedies! {
    EnqueueInTransaction = "to enqueue in your transaction, write `task::enqueue(..).in_transaction(&mut tx).await`";
    EnqueueLater = "to run a task later, write `task::enqueue(..).delay(duration).await`, or use `.at(time)`";
    EnqueueOnClient = "a task enqueues itself: write `task::enqueue(..).await`, and add `.on(&client)` before the \
                       `.await` to choose the client";
    Connect = "write `Client::connect(url)`, or `Client::current()` for the store that DTQ_URL names";
    TakeState = "shared state is a parameter of a task: add `#[state] name: &T`, and provide it with `app.state(..)`";
    TakeFlow = "only a workflow has steps, timers and signals: take `flow: &Flow` instead of the `Context`, and use \
                `flow.run(..)`, `flow.sleep(..)` or `flow.signal(..)`";
    RunStep = "a step is a task: write `flow.run(task::enqueue(..)).await`";
    AwaitSignal = "declare `const NAME: Signal<T> = Signal::new(\"name\");`, and write `flow.signal(NAME).await`";
    AwaitResult = "write `handle.result(timeout).await` to wait for the task and get its result";
    FindTask = "find a task with `task::by_key(key)`, or by its id with `Client::current()?.handle::<Output>(id)`";
    ScheduledTime = "a run does not know its scheduled time: use `SystemTime::from(ctx.enqueued_at())`, which is the \
                     same in each attempt, but later than that time if the run was missed";
    StartWorker = "`worker.start().await` runs a worker in the background: keep its result, await \
                   `dtq::shutdown_signal()`, and then call `stop()` on it; `#[dtq::main]` does all of that";
    UseTestApp = "write `#[dtq::test] async fn name(t: &TestApp)`, and run the tasks with `t.run_to_end().await`";
}

/// The guesses for the type of a task. The prelude imports this without its name.
pub trait TaskGuesses: Sized {
    guesses! {
        EnqueueInTransaction: enqueue_tx(_: impl Sized, _: impl Sized) enqueue_in_tx(_: impl Sized, _: impl Sized)
            enqueue_in_transaction(_: impl Sized, _: impl Sized) insert_tx(_: impl Sized, _: impl Sized);
        EnqueueLater: enqueue_in(_: impl Sized, _: impl Sized) enqueue_after(_: impl Sized, _: impl Sized)
            enqueue_at(_: impl Sized, _: impl Sized) perform_in(_: impl Sized, _: impl Sized)
            perform_at(_: impl Sized, _: impl Sized);
        FindTask: handle(_: impl Sized) by_id(_: impl Sized);
    }
}

impl<T: Task> TaskGuesses for T {}

impl<T: Task> Call<T> {
    guesses! {
        pub EnqueueInTransaction: tx(self, _: impl Sized) with_tx(self, _: impl Sized);
        pub EnqueueLater: after(self, _: impl Sized) countdown(self, _: impl Sized) eta(self, _: impl Sized)
            run_at(self, _: impl Sized) scheduled_at(self, _: impl Sized);
    }
}

impl Client {
    guesses! {
        pub EnqueueOnClient: enqueue(&self, _: impl Sized) insert(&self, _: impl Sized)
            start_workflow(&self, _: impl Sized);
        pub EnqueueInTransaction: enqueue_tx(&self, _: impl Sized, _: impl Sized)
            insert_tx(&self, _: impl Sized, _: impl Sized);
        pub Connect: from_env();
    }
}

impl Context {
    guesses! {
        pub TakeState: state(&self) data(&self);
        pub TakeFlow: run(&self, _: impl Sized) step(&self, _: impl Sized) execute_activity(&self, _: impl Sized)
            sleep(&self, _: impl Sized) signal(&self, _: impl Sized) wait_for_signal(&self, _: impl Sized);
        pub ScheduledTime: scheduled_at(&self) scheduled_for(&self) scheduled_time(&self);
    }
}

impl Flow {
    guesses! {
        pub RunStep: step(&self, _: impl Sized) activity(&self, _: impl Sized) execute_activity(&self, _: impl Sized);
        pub AwaitSignal: wait_for_signal(&self, _: impl Sized) wait_signal(&self, _: impl Sized)
            recv(&self, _: impl Sized);
    }
}

impl<T> Handle<T> {
    guesses! {
        pub AwaitResult: get(&self) wait(&self) get_result(&self);
        pub FindTask: from_id(_: impl Sized);
    }
}

impl Worker {
    guesses! {
        pub StartWorker: run(self);
    }
}

/// Stands for `TestHarness` and `TestWorker`.
#[non_exhaustive]
pub enum TestHarness {}

#[allow(clippy::new_ret_no_self, reason = "it cannot be called")]
impl TestHarness {
    guesses! {
        pub UseTestApp: new() start();
    }
}
