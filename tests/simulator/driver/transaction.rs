//! Makes requests in a transaction, and checks what its commit does.

use std::collections::BTreeMap;
use std::time::Duration;

use dtq::database::ActionError;
use dtq::types::event::EventKind;
use dtq::types::{Status, TaskId, TaskSummary, Timestamp};
use dtq::{Handle, KeyLookup, SignalError, TaskList, WorkflowTask};

use super::Driver;
use super::operator::REASON;
use crate::ledger::{CallEntry, Cancellation, Label, Reply};
use crate::platform::transaction::Transaction;
use crate::program::{self, function_named, names};
use crate::promises::{self, Checked, Promise, Violation};
use crate::scenario::{Address, Amendment, Effect, Function, Mode, Request, Target, TaskOption};

/// A request that the store has accepted.
enum Pending {
    Call(Label, Handle<String>),
    Action(Effect, Addressee),
}

/// The task of a call, or all tasks with the key or the group of that call.
struct Addressee {
    address: Address,
    id: TaskId,
    call: CallEntry,
}

impl Driver<'_> {
    pub(super) async fn transact(&mut self, requests: &[Request]) -> Checked {
        let run = self.run;
        let Some(transaction) = run.begin() else { return Ok(()) };
        let began = self.client.store().now().await?;
        let mut pending = Vec::new();
        for request in requests {
            match request {
                Request::Submit(call) => {
                    let Some(call) = run.prepare(self.version, call, began) else { continue };
                    let handles = call.submit(self.client, &transaction).await;
                    pending.extend(handles.into_iter().map(|(label, handle)| Pending::Call(label, handle)));
                }
                &Request::Act(effect, address, target) => {
                    let Some(addressee) = self.addressee(address, target, &pending) else { continue };
                    if self.request(effect, &addressee, &transaction).await? {
                        pending.push(Pending::Action(effect, addressee));
                    }
                }
                Request::StayOpen(millis) => {
                    self.wait(Duration::from_millis(*millis)).await;
                    self.inspect().await?;
                }
                Request::RollBack => {
                    calls(&pending).for_each(|(label, _)| run.ledger().reply(label, Reply::Refused));
                    return Ok(());
                }
            }
        }
        transaction.commit().map_err(|error| Violation::new(Promise::CommandsWork, format!("{error:?}")))?;
        self.check_commit(pending, began).await
    }

    /// A key or a group that the call does not have is replaced with the id.
    fn addressee(&self, address: Address, target: Option<Target>, pending: &[Pending]) -> Option<Addressee> {
        let (call, id) = if let Some(target) = target {
            let id = self.select(target, |task| !task.status.is_terminal())?;
            (self.run.ledger().call_of(&id)?.clone(), id)
        } else {
            let (label, handle) = calls(pending).last()?;
            (self.run.ledger().calls[label].clone(), handle.id().clone())
        };
        let address = match address {
            Address::ByKey if call.function.has_key() => address,
            Address::ByGroup if call.function.options.contains(&TaskOption::Grouped) => address,
            _ => Address::ById,
        };
        Some(Addressee { address, id, call })
    }

    /// Returns false if the request is refused.
    async fn request(&self, effect: Effect, to: &Addressee, transaction: &Transaction) -> Checked<bool> {
        match to.call.function.id {
            0 => self.request_as::<names::f0>(effect, to, transaction).await,
            1 => self.request_as::<names::f1>(effect, to, transaction).await,
            2 => self.request_as::<names::f2>(effect, to, transaction).await,
            _ => self.request_as::<names::f3>(effect, to, transaction).await,
        }
    }

    async fn request_as<T: WorkflowTask>(
        &self,
        effect: Effect,
        to: &Addressee,
        transaction: &Transaction,
    ) -> Checked<bool> {
        let queue = to.id.queue().as_str();
        let by_id = self.client.handle::<String>(to.id.clone());
        let by_key = || KeyLookup::<T>::new(to.call.key.to_string()).queue(queue).on(self.client);
        let by_group = TaskList::<T>::new().group(to.call.group.to_string()).queue(queue).on(self.client);
        // These have the same methods, but no common trait.
        macro_rules! send {
            ($($call:tt)+) => {
                match to.address {
                    Address::ById => by_id.$($call)+.in_transaction(transaction).await,
                    Address::ByKey => by_key().$($call)+.in_transaction(transaction).await,
                    Address::ByGroup => by_group.$($call)+.in_transaction(transaction).await,
                }
            };
        }

        let now = self.run.ledger().note(format!("requests {effect:?} {:?} for {}", to.address, to.id));
        let notify = |number| match to.address {
            Address::ByKey => by_key().signal(program::signal(number), now),
            Address::ById | Address::ByGroup => by_id.signal(program::signal(number), now),
        };
        let result = match effect {
            Effect::Withdraw => send!(cancel(REASON)),
            Effect::Adjust(amendment) => send!(change(amendment.changes(), REASON)),
            Effect::Notify(_) if !to.call.function.is_workflow() => return Ok(false),
            Effect::Notify(number) => match notify(number).in_transaction(transaction).await {
                Ok(()) => Ok(()),
                Err(SignalError::Finished { .. } | SignalError::NotFound { .. }) => return Ok(false),
                Err(error) => return Err(Violation::new(Promise::CommandsWork, error)),
            },
        };
        match result {
            Ok(()) => Ok(true),
            Err(ActionError::Unchangeable(_)) => Ok(false),
            Err(error) => Err(Violation::new(Promise::CommandsWork, error)),
        }
    }

    /// Follows the requests in their order. An action may reach only the tasks that exist by then, and the last change
    /// counts.
    async fn check_commit(&mut self, pending: Vec<Pending>, began: Timestamp) -> Checked {
        let now = self.run.ledger().note("the transaction has committed".to_owned());
        let mut existing: Vec<_> =
            self.listing.iter().filter(|task| !task.status.is_terminal()).map(|task| task.id.clone()).collect();
        // A later call may have replaced the label in a new task.
        let mut owners = BTreeMap::new();
        for (label, handle) in calls(&pending) {
            match handle.record().await? {
                Some(record) if record.id == *handle.id() => self.run.ledger().identify(&record.id, label),
                Some(record) => drop(owners.insert(handle.id().clone(), record.id)),
                None => {}
            }
        }
        self.inspect().await?;

        let mut amendments = BTreeMap::new();
        for request in pending {
            match request {
                Pending::Call(label, handle) => {
                    let owner = owners.get(handle.id());
                    if let Some(id) = self.record_committed_call(&label, handle.id(), owner) {
                        amendments.remove(&id);
                        existing.push(id);
                    }
                }
                Pending::Action(effect, mut to) => {
                    to.id = owners.get(&to.id).unwrap_or(&to.id).clone();
                    for id in existing.iter().filter(|id| self.may_reach(&to, id)) {
                        let is_certain = self.reaches(&to, id);
                        self.run.ledger().task(id).operations.push(now);
                        match effect {
                            Effect::Withdraw => self.check_withdrawn(id, is_certain),
                            Effect::Adjust(amendment) => {
                                self.run.ledger().task(id).postponed_until = None;
                                amendments.insert(id.clone(), is_certain.then_some(amendment));
                            }
                            Effect::Notify(_) => {}
                        }
                    }
                }
            }
        }
        for task in &self.listing {
            if let Some(&Some(amendment)) = amendments.get(&task.id)
                && self.must_show(amendment, task, began).await?
            {
                self.run.ledger().note(format!("{} is changed", task.id));
                promises::check_change(self.run, amendment, task, began);
            }
        }
        Ok(())
    }

    /// Records the reply that a direct call would have got, and returns its task.
    fn record_committed_call(&self, label: &str, id: &TaskId, owner: Option<&TaskId>) -> Option<TaskId> {
        let mut ledger = self.run.ledger();
        let call = ledger.calls[label].clone();
        if ledger.tasks.get(id).is_some_and(|task| !task.events.is_empty()) {
            ledger.identify(id, label);
            ledger.reply(label, Reply::Created);
            return Some(id.clone());
        }

        let has_key = |other: &CallEntry| (other.function.id, other.key) == (call.function.id, call.key);
        let has_ended = |id: &TaskId| self.listing.iter().all(|task| task.id != *id || task.status.is_terminal());
        let is_merged = match owner {
            Some(owner) => ledger.call_of(owner).is_none_or(has_key),
            // A key can outlive the record of its task.
            None => ledger.tasks.keys().any(|id| has_ended(id) && ledger.call_of(id).is_none_or(has_key)),
        };
        if !is_merged || !call.function.has_key() {
            ledger.report(Promise::CommitsTakeEffect, format!("the handle of {label} leads to {owner:?}"));
        }
        ledger.reply(label, owner.cloned().map_or(Reply::Accepted, Reply::Joined));
        owner.cloned()
    }

    fn may_reach(&self, to: &Addressee, id: &TaskId) -> bool {
        let ledger = self.run.ledger();
        let call = ledger.call_of(id);
        let function = call.map(|call| call.function.id).or_else(|| function_named(ledger.tasks[id].name.as_ref()?));
        let is_in_scope = id.queue() == to.id.queue() && function == Some(to.call.function.id);
        match to.address {
            Address::ById if ledger.tasks.contains_key(&to.id) => *id == to.id,
            // Otherwise the call was merged into a task that is now deleted.
            Address::ById | Address::ByKey => is_in_scope && call.is_none_or(|call| call.key == to.call.key),
            Address::ByGroup => {
                is_in_scope && self.run.fixed_group_of(&ledger, id).is_none_or(|own| own == to.call.group)
            }
        }
    }

    /// Returns true if there is no doubt that an action reaches a task that it may reach.
    fn reaches(&self, to: &Addressee, id: &TaskId) -> bool {
        let (ledger, function) = (self.run.ledger(), &to.call.function);
        let keys = |function: &Function| (function.has_idempotency_key(), function.unique());
        match to.address {
            Address::ById => *id == to.id,
            Address::ByGroup => self.run.fixed_group_of(&ledger, id).is_some(),
            Address::ByKey => {
                matches!(keys(function), (true, None) | (false, Some(Mode::Latest | Mode::Finished)))
                    && self.run.versions_of(function.id).all(|other| keys(other) == keys(function))
                    && !self.run.scenario.renames(Some(function.id))
                    && ledger.call_of(id).is_some()
            }
        }
    }

    fn check_withdrawn(&self, id: &TaskId, is_certain: bool) {
        let mut ledger = self.run.ledger();
        let task = self.listing.iter().find(|task| task.id == *id);
        ledger.task(id).is_cancelled_on_purpose |=
            task.is_none_or(|task| task.cancel_requested || task.status == Status::Cancelled);
        ledger.task(id).postponed_until = None;
        // A saga protects some of its steps.
        let Some(task) = task.filter(|task| is_certain && !task.status.is_terminal() && !task.is_step) else { return };
        if task.policy.workflow && ledger.task(id).first(EventKind::Started).is_some() {
            ledger.note_cancellation(
                id,
                if task.cancel_requested { Cancellation::Accepted } else { Cancellation::TooLate },
            );
        } else if task.status != Status::Running || !task.cancel_requested {
            ledger.report(Promise::CommitsTakeEffect, format!("{id} is {} after its cancellation", task.status));
        }
    }

    /// Returns true if a task has no reason to refuse a change, and its delay has not passed yet.
    async fn must_show(&self, amendment: Amendment, task: &TaskSummary, began: Timestamp) -> Checked<bool> {
        let now = self.client.store().now().await?;
        let never_expires = self.client.get(&task.id).await?.is_some_and(|record| record.policy.ttl.is_none());
        let mut versions = function_named(&task.task).into_iter().flat_map(|id| self.run.versions_of(id));
        let is_allowed = match amendment {
            Amendment::Reprioritize(_) | Amendment::KeepLonger(_) => true,
            Amendment::AllowAttempts(_) => !task.policy.workflow,
            Amendment::Postpone(seconds) => {
                versions.all(|function| function.ordered().is_none())
                    && (seconds == 0 || now < began.plus(Duration::from_secs(seconds)))
            }
        };
        let has_started = self.run.ledger().task(&task.id).first(EventKind::Started).is_some();
        Ok(is_allowed && never_expires && !has_started && !task.status.is_terminal())
    }
}

fn calls(pending: &[Pending]) -> impl Iterator<Item = (&Label, &Handle<String>)> {
    pending.iter().filter_map(|request| match request {
        Pending::Call(label, handle) => Some((label, handle)),
        Pending::Action(..) => None,
    })
}
