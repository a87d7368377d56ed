//! Makes the calls of a scenario, and recognizes them in the tasks that they create.
//!
//! A task carries the label of its call in its arguments. If calls with the same key must have equal arguments, the
//! label is only in the metadata, which dtq does not compare.

use std::collections::BTreeSet;
use std::time::Duration;

use dtq::types::{Metadata, TaskId, Timestamp};
use dtq::{CallMany, Client, EnqueueError, Handle, Idempotency, Secret, Task};
use dtq_tests::SimulatedDatabase;
use serde::{Deserialize, Serialize};

use super::functions::asynchronous;
use super::{Definition, Run, function_named};
use crate::ledger::{CallEntry, Label, Ledger, Origin, Reply, Role};
use crate::platform::transaction::Transaction;
use crate::promises::{Promise, check_repetition};
use crate::scenario::{Behaviour, Call, CallOption, Function, FunctionId, Kind, TaskOption, Version, find};

/// Every secret begins with this text.
pub(crate) const SECRET: &str = "t0ps3cret";

/// The arguments that all functions take, besides their key and their group.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Input {
    pub(super) label: Option<Label>,
    /// `None` in the task of a declared schedule.
    pub(super) function: Option<FunctionId>,
    pub(crate) behaviour: Option<Behaviour>,
    /// Set in the second round of a workflow: the detached calls of the first.
    pub(super) earlier_calls: Option<Vec<Label>>,
    pub(super) padding: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) token: Option<Secret<String>>,
}

impl Input {
    /// Returns the label of the call that created a task with this input and this metadata.
    pub(super) fn label(&self, metadata: &Metadata) -> Option<Label> {
        self.label.clone().or_else(|| metadata.get("call").map(str::to_owned))
    }
}

/// Records what a task says about the call that created it. Returns the label of the call whose arguments it now has.
pub(crate) fn identify(
    ledger: &mut Ledger,
    id: &TaskId,
    name: &str,
    payload: &[u8],
    metadata: &Metadata,
) -> Option<Label> {
    ledger.task(id).name = Some(name.to_owned());
    // An `on_failure` task inherits the metadata of another task.
    function_named(name)?;
    let label = asynchronous::from_payload(payload).ok()?.input.label(metadata)?;
    ledger.identify(id, &label);

    let is_own = ledger.task(id).label.as_ref() == Some(&label) && ledger.calls[&label].origin.workflow().is_some();
    if let (true, Some(position), Some(decisions)) = (is_own, metadata.get("position"), metadata.get("decisions")) {
        let decisions = decisions.split_whitespace().filter_map(|decision| decision.split_once('='));
        let task = ledger.task(id);
        let workflow = label.split_once('/')?.0;
        let paths = |key| metadata.get(key).unwrap_or_default().split_whitespace();
        [task.declared, task.received] =
            ["declared", "received"].map(|key| paths(key).map(|path| format!("{workflow}/{path}")).collect());
        task.position = position.parse().ok();
        task.decisions = decisions.map(|(command, branch)| (command.to_owned(), branch.to_owned())).collect();
    }
    Some(label)
}

/// A call of the scenario, ready to be made.
pub(crate) struct Prepared<'a> {
    run: &'a Run,
    definition: &'a Definition,
    pub(super) options: &'a [CallOption],
    /// The time from which `At` counts.
    now: Timestamp,
    /// One label, or several for `enqueue_many`.
    pub(super) labels: Vec<Label>,
    pub(super) metadata: Vec<(&'static str, String)>,
}

/// Applies the options of a prepared call to a `Call` or a `CallMany`, which have the same methods but no common trait.
macro_rules! with_options {
    ($prepared:expr, $call:expr) => {{
        let prepared = $prepared;
        let seconds = Duration::from_secs;
        let mut call = $call.defined_as(prepared.definition.def);
        let key = prepared.key().to_string();
        for option in &prepared.definition.function.options {
            call = match *option {
                TaskOption::Grouped => call.group(prepared.group().to_string()),
                TaskOption::IdempotencyKey { keep } => call.idempotency_key(Idempotency::new(&key).keep(seconds(keep))),
                TaskOption::Unique(_) | TaskOption::Debounce(_) => call.unique(&key),
                _ => call,
            };
        }
        // The first of two equal options counts.
        for option in prepared.options.iter().rev() {
            call = match *option {
                CallOption::Delay(delay) => call.delay(seconds(delay)),
                CallOption::At(delay) => call.at(prepared.now.plus(seconds(delay))),
                CallOption::Replace if prepared.definition.function.has_idempotency_key() => call.replace_failed(),
                CallOption::With(TaskOption::InQueue(queue)) => call.queue(queue.name()),
                CallOption::With(TaskOption::Priority(level)) => call.priority(level),
                CallOption::With(TaskOption::MaxAttempts(_)) if prepared.definition.def.workflow => call,
                CallOption::With(TaskOption::MaxAttempts(attempts)) => call.max_attempts(attempts),
                CallOption::With(TaskOption::Timeout(timeout)) => call.timeout(seconds(timeout) / prepared.run.speed),
                CallOption::With(TaskOption::Ttl(ttl)) => call.ttl(seconds(ttl)),
                CallOption::With(TaskOption::Retention(retention)) => call.retention(seconds(retention)),
                CallOption::With(TaskOption::NoDeadLetter) => call.dead_letter(false),
                _ => call,
            };
        }
        prepared.metadata.iter().fold(call, |call, (key, value)| call.meta(*key, value))
    }};
}

impl Run {
    /// Prepares a call without recording it. Returns `None` if this version does not have the function.
    pub(crate) fn prepare<'a>(&'a self, version: Version, call: &'a Call, now: Timestamp) -> Option<Prepared<'a>> {
        let definition = self.program(version).task(call.0)?;
        if call.1.iter().any(|option| matches!(option, CallOption::With(TaskOption::Timeout(_) | TaskOption::Ttl(_)))) {
            self.ledger().with_own_timeout.insert(call.0);
        }
        Some(Prepared { run: self, definition, options: &call.1, now, labels: Vec::new(), metadata: Vec::new() })
    }
}

impl Prepared<'_> {
    fn key(&self) -> u8 {
        find!(self.options, CallOption::Key(key) => key).unwrap_or_default()
    }

    fn group(&self) -> u8 {
        find!(self.options, CallOption::Group(group) => group).unwrap_or_default()
    }

    pub(super) fn many(&self) -> Option<u8> {
        find!(self.options, CallOption::Many(count) => count)
    }

    /// Records the call in the ledger, unless a replay has done so before.
    pub(super) fn record(&mut self, origin: &Origin, label: &str) {
        self.labels = match self.many() {
            Some(count) => (0..count).map(|index| format!("{label}#{index}")).collect(),
            None => vec![label.to_owned()],
        };
        self.metadata.push(("call", label.to_owned()));

        let Definition { function, def, .. } = self.definition;
        let mut ledger = self.run.ledger();
        let is_new = self.labels.iter().any(|label| !ledger.calls.contains_key(label));
        let began = if is_new { ledger.note(format!("{label} calls {} with {:?}", def.name, self.options)) } else { 0 };
        let queue = find!(self.options, CallOption::With(TaskOption::InQueue(queue)) => queue);
        let own = find!(self.options, CallOption::With(TaskOption::Timeout(seconds)) => Duration::from_secs(seconds));
        let own = own.map(|timeout| timeout / self.run.speed);
        let versions = self.run.programs.iter().filter_map(|program| program.task(function.id));
        let timeouts = BTreeSet::from_iter(versions.map(|version| own.or(version.def.policy.timeout)));
        let timeout = timeouts.iter().find_map(|timeout| *timeout).filter(|_| def.workflow);
        for (index, label) in (0..).zip(&self.labels) {
            let call = CallEntry {
                origin: origin.clone(),
                role: Role::Ordinary,
                function: function.clone(),
                name: def.name,
                queue: queue.unwrap_or_else(|| function.queue()),
                key: self.key(),
                group: self.group(),
                began,
                index,
                is_ambiguous: false,
                has_own_arguments: self.has_own_arguments(),
                is_invalid: false,
                arguments: self.describe_arguments(label),
                replaces: self.options.contains(&CallOption::Replace),
                has_dropped_itself: false,
                may_have_lost: false,
                timeout,
                has_timeout_by_version: timeouts.len() > 1,
                may_have_refused: false,
                reply: None,
                runs: Vec::new(),
            };
            let differs = |earlier: &CallEntry| earlier.function != call.function || earlier.name != call.name;
            let is_ambiguous = ledger.calls.get(label).is_some_and(differs);
            let entry = ledger.calls.entry(label.clone()).or_insert(call);
            entry.is_ambiguous |= is_ambiguous;
            entry.timeout = entry.timeout.or(timeout);
            entry.is_invalid |= self.has_refused_option();
        }
    }

    /// Returns true if an option of the call contradicts those of its task.
    fn has_refused_option(&self) -> bool {
        let Definition { function, def, .. } = self.definition;
        let is_ordered = function.ordered().is_some();
        let has_limits = function.options.iter().any(TaskOption::is_limit);
        let mut ttl = find!(function.options, TaskOption::Ttl(ttl) => ttl);
        for option in self.options {
            if let CallOption::With(TaskOption::Ttl(own)) = *option {
                ttl = Some(own);
            }
        }
        self.options.iter().any(|option| match *option {
            CallOption::Delay(delay) | CallOption::At(delay) => is_ordered || ttl.is_some_and(|ttl| delay >= ttl),
            CallOption::With(TaskOption::InQueue(queue)) => {
                (is_ordered || has_limits || function.has_key()) && queue != function.queue()
            }
            CallOption::With(TaskOption::Priority(level)) => is_ordered && level != def.priority,
            CallOption::With(TaskOption::NoDeadLetter) => function.ordered() == Some(true),
            CallOption::With(TaskOption::Timeout(_)) => function.kind == Kind::Batch,
            CallOption::With(TaskOption::Retention(retention)) => {
                find!(function.options, TaskOption::IdempotencyKey { keep } => keep)
                    .is_some_and(|keep| retention < keep)
            }
            _ => false,
        })
    }

    /// Returns false if the call must be able to share a task with another one. The answer is the same in both
    /// versions.
    fn has_own_arguments(&self) -> bool {
        let function = &self.definition.function;
        self.many().is_some()
            || function.kind == Kind::Batch
            || self.options.contains(&CallOption::OwnArguments)
            || !self.run.versions_of(function.id).any(Function::has_key)
            || self.run.versions_of(function.id).any(Function::merges_calls)
    }

    fn arguments(&self, label: Option<&Label>) -> asynchronous {
        let function = &self.definition.function;
        let input = Input {
            label: label.filter(|_| self.has_own_arguments()).cloned(),
            function: Some(function.id),
            behaviour: find!(self.options, CallOption::Does(behaviour) => behaviour),
            earlier_calls: None,
            padding: if self.options.contains(&CallOption::Padded) { " ".repeat(1000) } else { String::new() },
            // The call of a schedule has no label, and cannot have a secret.
            token: find!(self.options, CallOption::WithSecret(n) => Secret::new(format!("{SECRET} {n}")))
                .filter(|_| label.is_some()),
        };
        asynchronous {
            key: self.key(),
            group: self.group(),
            input,
            added: self.definition.has_added_argument.then_some(1),
        }
    }

    /// Returns a text that is equal for equal arguments.
    fn describe_arguments(&self, label: &Label) -> String {
        let asynchronous { key, group, input, added } = self.arguments(Some(label));
        format!("{key} {group} {input:?} {:?} {added:?}", input.token.as_ref().map(Secret::expose))
    }

    pub(crate) fn call(&self) -> dtq::Call<asynchronous> {
        self.part(0)
    }

    /// Returns one of the calls of an `enqueue_many`.
    pub(super) fn part(&self, index: usize) -> dtq::Call<asynchronous> {
        with_options!(self, dtq::Call::new(self.arguments(self.labels.get(index))))
    }

    pub(super) fn calls(&self) -> CallMany<asynchronous> {
        with_options!(self, CallMany::new(&self.labels, |label| self.arguments(Some(label))))
    }

    fn record_with_new_label(&mut self, origin: &Origin) {
        let label = format!("c{}", self.run.ledger().note(String::new()));
        self.record(origin, &label);
    }

    /// Enqueues the call, and records the reply.
    pub(crate) async fn enqueue(mut self, client: &Client) {
        self.record_with_new_label(&Origin::Direct);
        let results = match self.many() {
            Some(_) => self.calls().on(client).enqueue_each().await,
            None => Ok(vec![self.call().on(client).await]),
        };
        let results = results.unwrap_or_else(|error| vec![Err(error); self.labels.len()]);
        for (label, result) in self.labels.iter().zip(results) {
            record_reply(&mut self.run.ledger(), label, result);
        }
    }

    /// Enqueues the call in a transaction. Returns its handles, or records that it was refused.
    pub(crate) async fn submit(mut self, client: &Client, transaction: &Transaction) -> Vec<(Label, Handle<String>)> {
        self.record_with_new_label(&Origin::Transaction);
        let handles = match self.many() {
            Some(_) => self.calls().on(client).in_transaction(transaction).await,
            None => self.call().on(client).in_transaction(transaction).await.map(|handle| vec![handle]),
        };
        if let Err(error) = &handles {
            self.run.ledger().note(error.to_string());
            self.labels.iter().for_each(|label| self.run.ledger().reply(label, Reply::Refused));
        }
        self.labels.into_iter().zip(handles.unwrap_or_default()).collect()
    }

    /// Commits the call to the outbox, and records the reply.
    pub(crate) async fn commit(mut self, client: &Client, database: &SimulatedDatabase) {
        self.record_with_new_label(&Origin::Outbox);
        let result = match self.many() {
            Some(_) => self.calls().on(client).via_outbox(database).await,
            None => self.call().on(client).via_outbox(database).await,
        };
        // No key of a simulated function contains the `input` argument.
        let function = &self.definition.function;
        let has_accepted_calls = result.is_ok() && !self.labels.is_empty();
        if has_accepted_calls && (function.ordered().is_some() || function.merges_calls()) {
            self.run.ledger().report(Promise::OutboxRefusesCallsThatNeedOrder, format!("{:?}", self.labels));
        }
        for label in &self.labels {
            self.run.ledger().reply(label, if result.is_ok() { Reply::Accepted } else { Reply::Refused });
        }
    }
}

fn record_reply(ledger: &mut Ledger, label: &str, result: Result<Handle<String>, EnqueueError>) {
    check_repetition(ledger, label, &result);
    match result {
        Ok(handle) if handle.is_duplicate() => ledger.reply(label, Reply::Joined(handle.id().clone())),
        Ok(handle) => {
            ledger.identify(handle.id(), label);
            ledger.task(handle.id()).is_created_directly = true;
            ledger.reply(label, Reply::Created);
        }
        Err(EnqueueError::Store { cause, .. }) if cause.may_be_applied() => {}
        Err(_) => ledger.reply(label, Reply::Refused),
    }
}
