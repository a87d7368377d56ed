//! Every public future is `Send`, so that a task, a spawned future or an axum handler can await it. The compiler checks
//! these functions, and nothing calls them.
#![allow(dead_code, unused_must_use, reason = "only the types matter")]

use std::time::Duration;

use dtq::prelude::*;
use dtq::publish::{Destination, OutgoingMessage, Publisher};
use dtq::types::limits::LimitChanges;
use dtq::types::metrics::SeriesSpan;
use dtq::types::schedule::ScheduleId;
use dtq::types::{NewTask, TaskId};
use dtq::{EventQuery, Flow, Message, NewSchedule, Next, Readiness, RunningWorker, TestApp, Worker};

/// Awaits each expression in a future that must be `Send`. This also checks the temporary values of the expression.
macro_rules! assert_send {
    ($($future:expr),* $(,)?) => { $(is_send(async { $future.await; });)* };
}

fn is_send(_: impl Future + Send) {}

#[dtq::task]
async fn awaited_anywhere(text: String) -> usize {
    text.len()
}

fn call() -> Call<awaited_anywhere> {
    awaited_anywhere::enqueue(String::new())
}

fn calls(texts: &[&str]) -> dtq::CallMany<awaited_anywhere> {
    awaited_anywhere::enqueue_many(texts.iter().map(ToString::to_string))
}

fn enqueueing(client: &Client, texts: &[&str], tasks: Vec<NewTask>, handle: &Handle<usize>) {
    assert_send!(call(), calls(texts), calls(texts).enqueue_each(), client.enqueue_raw(tasks), client.scope(call()));
    assert_send!(awaited_anywhere::enqueue_many(texts.iter().map(|text| format!("{text}!"))));
    assert_send!(client.enqueue_all(call()), client.enqueue_all((call(), calls(texts), (call(), call()))));
    assert_send!(handle.record(), handle.status(), handle.progress(), handle.cancel(""), handle.result(Duration::ZERO));
}

fn clients(client: &Client, id: &TaskId, ids: &[TaskId], query: EventQuery) {
    assert_send!(client.check(), client.queues(), client.workers(), client.versions(), client.events(query));
    assert_send!(
        client.get(id),
        client.cancel(id, ""),
        client.history(id),
        client.signal(id, Signal::new(""), "value")
    );
    assert_send!(
        client.requeue(ids.iter().cloned()).send(""),
        client.discard(id, ""),
        client.purge_dead_letter(id, "")
    );
}

fn queues(queue: &dtq::Queue, span: SeriesSpan) {
    assert_send!(queue.pause(""), queue.resume(""), queue.limits(), queue.set_limits(LimitChanges::new(), ""));
    assert_send!(queue.stats(), queue.latency(), queue.schedules(), queue.audit(None, 1));
    assert_send!(queue.find_by_key(""), awaited_anywhere::by_key(""));
    assert_send!(queue.series(span), queue.task_series("", span), queue.task_counts());
}

fn listings(tasks: &dtq::admin::Tasks) {
    assert_send!(tasks.page(None, 1), tasks.list(1), tasks.count(), tasks.cancel(""));
    assert_send!(tasks.run_now(""), tasks.requeue(""), tasks.discard(""), tasks.purge(""));
    assert_send!(tasks.purge_backlog(""));
}

fn schedules(schedules: &dtq::Schedules, id: &ScheduleId, new: &NewSchedule) {
    assert_send!(schedules.add(new.clone()), schedules.change(new.clone()), schedules.list(), schedules.get(id));
    assert_send!(schedules.pause(id), schedules.resume(id), schedules.remove(id), schedules.run_now(id));
}

fn handlers(ctx: &Context, flow: &Flow, message: &Message, next: Next) {
    assert_send!(ctx.flush(), ctx.cancelled(), ctx.once("", Duration::ZERO, || async { Ok::<_, TaskError>(()) }));
    assert_send!(
        flow.run(call()),
        flow.run_many(calls(&[])),
        flow.signal(Signal::<u32>::new("")),
        flow.sleep(Duration::ZERO)
    );
    assert_send!(message.cancelled(), message.ack(), message.retry(), message.discard(), next.run());
}

fn publishers(publisher: &Publisher, message: OutgoingMessage, texts: &[String]) {
    assert_send!(
        publisher.publish(message),
        publisher.publish_all(texts.iter().map(|text| OutgoingMessage::text(Destination::list("a"), text))),
        publisher.transaction(texts.iter().map(|text| OutgoingMessage::text(Destination::list("a"), text))),
    );
}

fn workers(worker: Worker, running: RunningWorker, readiness: &mut Readiness) {
    assert_send!(worker.start(), running.stop(), readiness.changed(), dtq::shutdown_signal());
}

fn test_apps(t: &TestApp) {
    assert_send!(t.drain(), t.drain_within(Duration::ZERO), t.run_to_end(), t.crash_worker());
    assert_send!(t.advance("1s"), t.start_schedules(), t.scope(call()));
}
