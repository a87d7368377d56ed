//! One execution of a workflow function against its history: which future completes next, and what the function asks for.
//!
//! Futures complete one at a time, in the order of the messages. New messages never change that order, so all executions make
//! the same choices, also with `select!` and other combinators.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::mem::take;
use std::panic::Location;
use std::task::Waker;
use std::time::Duration;

use super::calls::{Called, Next, Stop, uptime};
use super::steps::{Batch, Decision, Entry, Step, call_of, end, parse};
use super::summary::{StepEnd, StepSummary};
use crate::store::{History, Message};
use crate::types::{NewTask, Timestamp};

/// What a future waits for.
pub(super) enum Wanted {
    Step {
        call: Called,
        tasks: Vec<NewTask>,
        /// The number of the stored step that the call stands for.
        stored: Option<u32>,
    },
    Time(Timestamp),
    Signal(String),
    /// The results of no calls.
    Nothing,
    /// A call that cannot be enqueued, with the error.
    Invalid(String),
}

/// The value of a future that completes.
pub(super) enum Value {
    Steps(Vec<StepEnd>),
    Signal(String),
    Time,
}

/// Futures complete in this order: position of the message, due time, number of the call. A timer completes before the
/// first message that is not earlier.
type Order = (usize, bool, Timestamp, usize);

struct Waiting {
    wanted: Wanted,
    number: usize,
    /// Set while the future is awaited.
    waker: Option<Waker>,
    dropped: bool,
}

/// The completion of a future.
struct Offer {
    id: usize,
    at: Timestamp,
    value: Value,
    /// How many messages the function has received then.
    received: usize,
}

#[derive(Default)]
pub(super) struct Replay {
    messages: Vec<(Timestamp, Message)>,
    /// The stored calls.
    steps: Vec<Step>,
    /// The number of entries in the history.
    entries: usize,
    /// When the first worker of this process started, by the store's clock.
    since: Timestamp,
    logged: usize,
    now: Timestamp,
    lines: Vec<String>,
    futures: Vec<Waiting>,
    /// Futures created, and futures awaited, since the last completion.
    created: Vec<(&'static Location<'static>, usize)>,
    awaited: Vec<usize>,
    /// All other futures, by their numbers.
    numbered: Vec<usize>,
    /// Awaited futures whose message has come, and awaited signals. Some may have been dropped since.
    ready: BTreeMap<Order, usize>,
    listening: Vec<usize>,
    /// The only future that completes if it is polled now.
    offered: Option<Offer>,
    /// How many messages the function has received, and the steps whose failures are among them.
    received: usize,
    caught: Vec<u32>,
    /// Stored steps that no call has matched, and unread signals.
    uncalled: BTreeSet<u32>,
    unread: HashMap<String, VecDeque<usize>>,
    /// Why this execution cannot continue.
    refused: Option<Stop>,
    /// The entries [`Entry::At`]. The last one is new if `is_later`.
    times: Vec<(usize, Timestamp)>,
    is_later: bool,
    /// From the last call before each requeue to that requeue.
    pauses: Vec<(Timestamp, Timestamp)>,
    requeues: u32,
}

impl Replay {
    /// `now`: when this attempt began.
    pub(super) fn new(history: History, now: Timestamp) -> Result<Self, String> {
        let entries = history.entries.len();
        let since = now.minus(uptime());
        let mut replay = Self { messages: history.messages, entries, since, ..Self::default() };
        for entry in &history.entries {
            replay.read(parse(entry)?);
        }
        replay.uncalled = (0..).take(replay.steps.len()).collect();
        let seen = replay.messages.len();
        if replay.times.last().is_none_or(|(before, _)| *before < seen) {
            replay.times.push((seen, now));
            replay.is_later = true;
        }
        replay.now = replay.first_saw(0);
        let mut last = Timestamp::default();
        for (at, _) in &mut replay.messages {
            // The clock may have gone back.
            last = last.max(*at);
            *at = last;
        }
        for index in 0..replay.messages.len() {
            match &replay.messages[index].1 {
                Message::Timer => {}
                Message::Requeued => replay.requeue(index),
                Message::Signal(name, _) => replay.unread.entry(name.clone()).or_default().push_back(index),
                Message::Ended(number, part, ..)
                | Message::Failed(number, part, ..)
                | Message::Refused(number, part, ..) => {
                    let step = replay.steps.get_mut(call_of(*number) as usize);
                    step.into_iter().for_each(|step| step.end(*number, *part, index));
                }
            }
        }
        Ok(replay)
    }

    /// A person has requeued the workflow. Up to its last call, the function continues as before. The time since then does not
    /// count. Steps that have not succeeded run again, unless the function had received their failure and then called another
    /// step, such as a refund.
    fn requeue(&mut self, index: usize) {
        let calls: Vec<_> =
            self.steps.iter().map(|step| &step.call).filter(|call| call.requeues <= self.requeues).collect();
        let answers = || calls.iter().filter(|call| !call.detached);
        let last_call = answers().max_by_key(|call| call.after);
        let (after, from) = last_call.map_or((0, self.now), |call| (call.after, Timestamp::from_millis(call.at)));
        let from = self.pauses.last().map_or(from, |(_, to)| from.max(*to));
        let caught: BTreeSet<u32> = answers().flat_map(|call| call.caught.iter().copied()).collect();
        let to = self.messages[index].0;
        self.pauses.push((from, to));
        self.requeues += 1;
        self.messages[after.min(index)..index].iter_mut().for_each(|(at, _)| *at = to);
        for (number, step) in (0..).zip(&mut self.steps) {
            if step.call.requeues < self.requeues && !step.call.detached && !caught.contains(&number) {
                step.requeue(self.requeues, &self.messages);
            }
        }
    }

    /// Returns true if a requeue was the last message.
    pub(super) fn was_requeued(&self) -> bool {
        matches!(self.messages.last(), Some((_, Message::Requeued)))
    }

    /// Returns when an execution first saw so many messages.
    fn first_saw(&self, messages: usize) -> Timestamp {
        self.times.iter().find(|(seen, _)| *seen >= messages).map(|(_, at)| *at).unwrap_or_default()
    }

    /// Returns the steps in the order of the calls.
    pub(super) fn steps(&self) -> Vec<StepSummary> {
        let count = |count| u32::try_from(count).unwrap_or(u32::MAX);
        let step = |step: &Step| {
            let mut errors =
                step.ends.values().filter_map(|&index| end(&step.call.task, &self.messages[index].1)?.err());
            let error = errors.next();
            StepSummary {
                name: step.call.name().to_owned(),
                tasks: step.parts(),
                ended: count(step.ends.len()),
                failed: count(errors.count()) + u32::from(error.is_some()),
                error,
            }
        };
        // Tasks that it does not wait for, and those that were dropped at once, have no end.
        self.steps.iter().filter(|step| step.enqueued() > 0 && !step.call.detached).map(step).collect()
    }

    fn read(&mut self, entry: Entry) {
        let mut change = |step: u32, change: &dyn Fn(&mut Step)| {
            self.steps.get_mut(step as usize).into_iter().for_each(change);
        };
        match entry {
            Entry::Call(call) => self.steps.push(Step::from(call)),
            Entry::Enqueued(step, count, requeues) => change(step, &|step| step.note_enqueued(count, requeues)),
            Entry::Dropped(step, requeues) => change(step, &|step| step.dropped = Some(requeues)),
            Entry::Repeated { step, requeue, upto, call } => change(step, &|step| {
                step.repeated = Some((requeue, upto));
                step.call.correct(&call);
            }),
            Entry::At(seen, at) => self.times.push((seen, Timestamp::from_millis(at))),
            Entry::Logged(lines) => self.logged = lines,
        }
    }

    pub(super) fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns when a duration from now ends. The time between the last call and a requeue does not count.
    pub(super) fn after(&self, duration: Duration) -> Timestamp {
        let resume = |due: Timestamp, (from, to): &(Timestamp, Timestamp)| {
            if self.now <= *from && due > *from { due.plus(to.since(*from)) } else { due }
        };
        self.pauses.iter().fold(self.now.plus(duration), resume)
    }

    pub(super) fn log(&mut self, line: String) {
        self.lines.push(line);
    }

    pub(super) fn add(&mut self, wanted: Wanted, place: &'static Location<'static>) -> usize {
        if let Wanted::Invalid(error) = &wanted {
            self.refused.get_or_insert(Stop::never(error.clone()));
        }
        self.created.push((place, self.futures.len()));
        self.futures.push(Waiting { wanted, number: 0, waker: None, dropped: false });
        self.futures.len() - 1
    }

    pub(super) fn name(&mut self, id: usize, name: String) {
        if let Wanted::Step { call, .. } = &mut self.futures[id].wanted {
            call.name = Some(name);
        }
    }

    /// Ends this execution with an error. The workflow keeps its history.
    pub(super) fn refuse(&mut self, error: String) {
        self.refused.get_or_insert(Stop::from(error));
    }

    /// Called when the value of a future has another type. Returns true if the future continues to wait: a signal can be
    /// sent again.
    pub(super) fn mistyped(&mut self, id: usize, error: &str) -> bool {
        match &self.futures[id].wanted {
            Wanted::Signal(name) => {
                self.lines.push(format!("ignored the signal {name:?}, because its value has another type: {error}"));
                true
            }
            _ => {
                self.refuse(format!("the result of a step has another type: {error}"));
                false
            }
        }
    }

    /// Returns the value of a future if it is the next to complete.
    pub(super) fn poll(&mut self, id: usize, waker: &Waker) -> Option<Value> {
        let future = &mut self.futures[id];
        if let Wanted::Nothing = future.wanted {
            return Some(Value::Steps(Vec::new()));
        }
        let Some(Offer { at, value, received, .. }) = self.offered.take_if(|offer| offer.id == id) else {
            if future.waker.replace(waker.clone()).is_none() {
                self.awaited.push(id);
            }
            return None;
        };
        future.waker = None;
        if let Wanted::Signal(name) = &future.wanted {
            self.unread.get_mut(name).and_then(VecDeque::pop_front);
        }
        if let (Wanted::Step { stored: Some(number), .. }, Value::Steps(ends)) = (&future.wanted, &value)
            && ends.iter().any(Result::is_err)
        {
            self.caught.push(*number);
        }
        self.now = self.now.max(at);
        self.received = self.received.max(received);
        Some(value)
    }

    /// Called when a future is dropped.
    pub(super) fn forget(&mut self, id: usize) -> Option<Waker> {
        self.offered.take_if(|offer| offer.id == id);
        self.futures[id].dropped = true;
        self.futures[id].waker.take()
    }

    /// Chooses the next future that completes, and returns its waker. Called when the function makes no progress.
    pub(super) fn next(&mut self) -> Option<Waker> {
        if self.refused.is_some() {
            return None;
        }
        if let Some(Offer { id, .. }) = self.offered.take() {
            // The function did not poll this future, so it awaits others. The next poll registers the future again.
            self.futures[id].waker = None;
        }
        self.number_calls();
        for id in take(&mut self.awaited) {
            let order = match &self.futures[id].wanted {
                Wanted::Step { stored, .. } => {
                    stored.and_then(|step| Some((self.steps[step as usize].ended?, true, Timestamp::default(), 0)))
                }
                Wanted::Time(due) => {
                    let index = self.messages.partition_point(|(at, _)| at < due);
                    (index < self.messages.len()).then_some((index, false, *due, self.futures[id].number))
                }
                Wanted::Signal(_) => {
                    self.listening.push(id);
                    None
                }
                Wanted::Nothing | Wanted::Invalid(_) => None,
            };
            self.ready.extend(order.map(|order| (order, id)));
        }
        self.listening.retain(|id| self.futures[*id].waker.is_some());
        while self.ready.first_entry().is_some_and(|first| self.futures[*first.get()].waker.is_none()) {
            self.ready.pop_first();
        }
        let signal = |id: &usize| match &self.futures[*id].wanted {
            Wanted::Signal(name) => {
                Some(((*self.unread.get(name)?.front()?, true, Timestamp::default(), self.futures[*id].number), *id))
            }
            _ => None,
        };
        let end = self.ready.first_key_value().map(|(order, id)| (*order, *id));
        let ((index, is_message, due, _), id) = self.listening.iter().filter_map(signal).chain(end).min()?;
        let at = if is_message { self.messages[index].0 } else { due }.max(self.first_saw(index + 1));
        // A timer completes before the message with which it resumed the workflow.
        let is_received = is_message || matches!(self.messages[index].1, Message::Timer);
        let value = self.value(id, index);
        let received = index + usize::from(is_received);
        self.offered = Some(Offer { id, at, value, received });
        self.futures[id].waker.clone()
    }

    /// Numbers the new calls, and finds the stored steps that they stand for.
    fn number_calls(&mut self) {
        // `select!` polls in random order. The place in the source makes the order of calls the same in all executions.
        self.created.sort();
        for (_, id) in take(&mut self.created) {
            self.numbered.push(id);
            self.futures[id].number = self.numbered.len();
            let Wanted::Step { call, stored, .. } = &mut self.futures[id].wanted else { continue };
            call.after = self.received;
            call.at = self.now.as_millis();
            call.requeues = self.requeues;
            call.since = self.since.as_millis();
            call.caught.clone_from(&self.caught);
            let find = |fits: &dyn Fn(&Step) -> bool| {
                self.uncalled.iter().copied().find(|&number| fits(&self.steps[number as usize]))
            };
            let corrected = |old: &Step| {
                old.is_correctable()
                    && call.name.is_none()
                    && old.call.is_same_task(call)
                    && old.call.parts == call.parts
            };
            *stored = find(&|old| old.call.is_same(call)).or_else(|| find(&corrected));
            stored.map(|number| self.uncalled.remove(&number));
        }
    }

    /// Returns the value of a future that completes with this message.
    fn value(&self, id: usize, index: usize) -> Value {
        match (&self.futures[id].wanted, &self.messages[index].1) {
            (Wanted::Step { stored: Some(number), .. }, _) => {
                let step = &self.steps[*number as usize];
                Value::Steps(
                    step.ends.values().filter_map(|&index| end(&step.call.task, &self.messages[index].1)).collect(),
                )
            }
            (Wanted::Signal(_), Message::Signal(_, json)) => Value::Signal(json.get().to_owned()),
            _ => Value::Time,
        }
    }

    /// Returns what the execution asks for. `returned`: the function has returned, and all its futures are dropped.
    pub(super) fn decide(&mut self, returned: bool) -> Result<Decision, Stop> {
        if returned {
            self.number_calls();
        }
        if let Some(stop) = self.refused.take() {
            return Err(stop);
        }
        self.check_history()?;
        let mut decision = Decision::default();
        let time = self.times.last().filter(|_| self.is_later);
        decision.batches.extend(time.map(|(seen, at)| Batch::from(Entry::At(*seen, at.as_millis()))));
        if self.lines.len() > self.logged {
            decision.note(Entry::Logged(self.lines.len()));
            decision.lines = self.lines.split_off(self.logged);
        }
        let mut awaits = false;
        for id in take(&mut self.numbered) {
            awaits |= self.futures[id].waker.is_some();
            self.request(id, &mut decision)?;
        }
        if !returned && !awaits {
            return Err(Stop::from(
                "it awaits something that `flow` did not return: put this work into a task, and call it with `flow.run(..)`"
                    .to_owned(),
            ));
        }
        if returned {
            let open = |number: &u32| self.steps[*number as usize].is_open();
            decision.cancel.extend(self.uncalled.iter().copied().filter(open));
            // No other execution follows that needs the time.
            decision.batches.retain(|batch| !matches!(batch.entries[..], [Entry::At(..)]));
        }
        Ok(decision)
    }

    /// Returns an error if this program must not continue the workflow.
    fn check_history(&self) -> Result<(), Stop> {
        let mut uncalled = self.uncalled.iter().map(|number| &self.steps[*number as usize].call);
        if let Some(newer) = uncalled.find(|call| call.is_newer_than(self.since)) {
            let reason =
                format!("a newer version of the program has called `{}`, and its workers continue", newer.name());
            return Err(Stop { reason, next: Next::OtherWorker });
        }
        if self.entries < MAX_ENTRIES {
            return Ok(());
        }
        Err(Stop::from(format!(
            "its history has {MAX_ENTRIES} entries, the limit: use `flow.run_many(..)` for many equal steps, or let the workflow \
             enqueue itself again with `flow.enqueue(..)` and return"
        )))
    }

    /// Adds what one future requests.
    fn request(&mut self, id: usize, decision: &mut Decision) -> Result<(), Stop> {
        let Waiting { wanted, waker, dropped, .. } = &mut self.futures[id];
        let is_awaited = waker.is_some();
        match wanted {
            Wanted::Time(due) if is_awaited => decision.until = decision.until.into_iter().chain([*due]).min(),
            Wanted::Signal(name) if is_awaited => decision.waits_for.push(format!("signal {name}")),
            Wanted::Step { call, tasks, stored } => {
                if is_awaited {
                    decision.waits_for.push(call.name().to_owned());
                }
                let number = match stored {
                    Some(number) if self.steps[*number as usize].call.parts == call.parts => *number,
                    Some(number) => return Err(self.steps[*number as usize].call.resized(call)),
                    None => {
                        let mut others = self.uncalled.iter().map(|number| &self.steps[*number as usize].call);
                        others.try_for_each(|old| old.check(call, self.requeues > 0))?;
                        decision.note(Entry::Call(call.clone()));
                        self.steps.push(Step::from(call.clone()));
                        u32::try_from(self.steps.len() - 1).unwrap_or(u32::MAX)
                    }
                };
                let step = &self.steps[number as usize];
                if !*dropped {
                    step.enqueue(number, call, take(tasks), decision);
                } else if step.ended.is_none() && step.dropped != Some(self.requeues) {
                    decision.note(Entry::Dropped(number, self.requeues));
                    decision.cancel.extend((step.enqueued() > 0).then_some(number));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// The maximum number of entries in a history, because each execution reads all of them. Three for a step of a chain.
const MAX_ENTRIES: usize = 30_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::definition::TaskDef;
    use crate::types::QueueName;

    fn history(entries: &[&str], messages: &[&str]) -> History {
        let message = |(at, text): (i64, &&str)| (Timestamp::from_millis(at), serde_json::from_str(text).unwrap());
        let entries = entries.iter().map(|entry| entry.as_bytes().to_vec().into()).collect();
        History { entries, messages: (1..).zip(messages).map(message).collect(), ..History::default() }
    }

    fn call(after: usize, caught: &str) -> String {
        format!(r#"{{"call":{{"task":"a","args":{{}},"build":1,"after":{after},"caught":[{caught}]}}}}"#)
    }

    #[test]
    fn a_requeue_repeats_the_failures_that_no_call_has_answered() {
        let failed = |number| format!(r#"{{"failed":[{number},null,"default:5-1796025140123-7","failed","no"]}}"#);
        let calls = [call(0, ""), r#"{"enqueued":[0,1,0]}"#.into(), call(1, "0"), r#"{"enqueued":[1,1,0]}"#.into()];
        let messages = [failed(0), failed(1), r#""requeued""#.into()];
        let messages = messages.each_ref().map(String::as_str);
        let replay = Replay::new(history(&calls.each_ref().map(String::as_str), &messages), Timestamp::default());
        let steps = replay.unwrap().steps;
        assert_eq!((steps[0].ended, steps[0].repeat.len()), (Some(0), 0), "the second call followed this failure");
        assert_eq!((steps[1].ended, steps[1].repeat.first()), (None, Some(&0)));
    }

    fn wanted(task: &'static str, payload: &'static str) -> Wanted {
        let aliases: &[&str] = if task == "a" { &["former"] } else { &["a"] };
        let aliases = if task == "former" { &[] } else { aliases };
        let tasks = vec![NewTask::new(QueueName::default(), task, payload)];
        let call = Called::new(&TaskDef { aliases, ..TaskDef::new(task) }, &tasks, None, false);
        Wanted::Step { call, tasks, stored: None }
    }

    /// Returns the stored step that a call of a changed program stands for, or the error.
    fn matched(task: &'static str, payload: &'static str, name: Option<&str>) -> Result<Option<u32>, Stop> {
        matched_since(0, task, payload, name)
    }

    /// `since`: when the worker started that made the stored call.
    fn matched_since(
        since: i64,
        task: &'static str,
        payload: &'static str,
        name: Option<&str>,
    ) -> Result<Option<u32>, Stop> {
        let Wanted::Step { call, .. } = wanted("a", r#"{"x":1}"#) else { panic!("a call") };
        let mut stored = serde_json::to_value(Entry::Call(call)).unwrap();
        stored["call"]["build"] = 1.into();
        stored["call"]["since"] = since.into();
        let entries = [&stored.to_string(), r#"{"enqueued":[0,1,0]}"#];
        let mut replay = Replay::new(history(&entries, &[]), Timestamp::from_millis(1000)).unwrap();
        let id = replay.add(wanted(task, payload), Location::caller());
        name.into_iter().for_each(|name| replay.name(id, name.to_owned()));
        assert!(replay.poll(id, Waker::noop()).is_none());
        assert!(replay.next().is_none());
        let Wanted::Step { stored, .. } = &replay.futures[id].wanted else { panic!("a call") };
        let stored = *stored;
        replay.decide(false).map(|_| stored)
    }

    #[test]
    fn a_changed_program_continues_with_the_stored_steps() {
        assert_eq!(matched("a", r#"{"x":1}"#, None), Ok(Some(0)));
        assert_eq!(matched("renamed", r#"{"x":1,"new":true}"#, None), Ok(Some(0)));
        // A worker of the old version continues what the new one has called.
        assert_eq!(matched("former", r#"{"x":1}"#, None), Ok(Some(0)));
        assert!(matched("a", r#"{"x":2}"#, None).unwrap_err().reason.contains("(changed arguments: x)"));
        assert_eq!(matched("a", r#"{"x":2}"#, Some("a")), Ok(Some(0)));
        assert_eq!(matched("a", r#"{"x":2}"#, Some("new")), Ok(None));
    }

    #[test]
    fn an_older_program_leaves_what_it_does_not_call_to_the_newer_one() {
        assert_eq!(matched_since(2000, "a", r#"{"x":1}"#, None), Ok(Some(0)));
        let stop = matched_since(2000, "a", r#"{"x":2}"#, Some("new")).unwrap_err();
        assert_eq!(
            (stop.next, stop.reason.contains("a newer version of the program has called `a`")),
            (Next::OtherWorker, true)
        );
    }
}
