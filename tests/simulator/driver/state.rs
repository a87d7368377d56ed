//! Reads the state of the store while the workers are frozen, and checks what must hold in every state.

use dtq::EventQuery;
use dtq::admin::Tasks;
use dtq::types::event::EventKind;
use dtq::types::{Attempt, ErrorKind, Status, TaskId, TaskSummary};
use dtq_tests::queue;

use super::Driver;
use crate::ledger::{Event, TaskEntry, Tick};
use crate::program;
use crate::promises::{self, Checked, Promise, Violation};
use crate::scenario::{Kind, Queue};

/// More tasks than any scenario creates.
const ALL: usize = 10_000;

impl Driver<'_> {
    /// Reads the tasks and the new events, and checks them. Returns true if anything has changed since the last
    /// inspection.
    pub(super) async fn inspect(&mut self) -> Checked<bool> {
        self.fleet.finish_calls().await;
        let began = self.run.ledger().trace.len();
        let listing = self.list_all().await?;
        let events = self.read_events().await?;
        let previous = std::mem::replace(&mut self.listing, listing);
        for task in self.listing.iter().filter(|task| previous.iter().all(|known| known.id != task.id)) {
            if let Some(record) = self.client.get(&task.id).await? {
                program::identify(&mut self.run.ledger(), &record.id, &record.task, &record.payload, &record.metadata);
                let is_refusal = |first: &Attempt| first.failure.kind == ErrorKind::Refused;
                self.run.ledger().task(&record.id).is_refusal = record.attempts.first().is_some_and(is_refusal);
            }
        }
        self.note_unknown_tasks(&events);
        self.note_needed_tasks(began);
        self.check_changes(&previous, &events).await?;
        if self.listing == previous {
            return Ok(!events.is_empty());
        }
        for status in Status::ALL {
            if !with_status(&self.listing, status).eq(with_status(&previous, status)) {
                self.check_pages(status).await?;
            }
        }
        self.check_counts().await?;
        if !self.is_outdated().await? {
            promises::check_listing(self.run, &self.listing);
        }
        Ok(true)
    }

    /// Records which tasks nobody had dropped or cancelled when the listing began.
    fn note_needed_tasks(&self, began: Tick) {
        let mut ledger = self.run.ledger();
        for task in self.listing.iter().filter(|task| !task.cancel_requested && !task.status.is_terminal()) {
            let Some(entry) = ledger.tasks.get_mut(&task.id) else { continue };
            if !entry.was_restarted && entry.ends().next().is_none() {
                entry.needed_until = began;
            }
        }
    }

    /// Records which of the new dead letters no worker knew. Such a failure reaches no middleware.
    fn note_unknown_tasks(&self, events: &[(TaskId, Event)]) {
        for (id, event) in events.iter().filter(|(_, event)| event.kind == EventKind::DeadLettered) {
            let failure = self.listing.iter().find(|task| task.id == *id).and_then(|task| task.last_failure.as_ref());
            if failure.is_some_and(|failure| failure.kind == ErrorKind::UnknownTask) {
                self.run.ledger().task(id).ends_as_unknown.insert(event.number);
            }
        }
    }

    /// Checks what has happened since the `previous` listing.
    async fn check_changes(&mut self, previous: &[TaskSummary], events: &[(TaskId, Event)]) -> Checked {
        let earlier = std::mem::replace(&mut self.witnesses, self.fleet.witnesses());
        let witnesses = &earlier & &self.witnesses;
        events.iter().for_each(|(id, event)| self.limits.check(self.run, &witnesses, id, event));
        promises::check_priorities(self.run, &self.limits, previous, events);
        promises::check_postponed(&mut self.run.ledger(), events);
        let schedules: Vec<_> = self.client.schedules().list().await?.into_iter().map(|info| info.schedule).collect();
        if !schedules.is_empty() && !self.is_outdated().await? {
            self.schedules.check(&mut self.run.ledger(), schedules, previous, &self.listing);
        }
        Ok(())
    }

    /// Checks that no live worker has kept a task for a very long wait without calling its function. `before` is the
    /// listing from before the wait, which `began` then.
    pub(super) async fn check_deliveries(&self, before: &[TaskSummary], began: Tick) -> Checked {
        if self.platform.is_real_time() || self.fleet.has_lost_contact() {
            return Ok(());
        }
        let workers = self.client.workers().await?;
        for task in before.iter().filter(|task| task.status == Status::Running && self.listing.contains(task)) {
            let owner = self.client.get(&task.id).await?.and_then(|record| record.worker);
            let mut ledger = self.run.ledger();
            let entry = &ledger.tasks[&task.id];
            let is_unchanged = entry.events.iter().all(|event| event.seen < began);
            // A batch may wait for a slot or a permit.
            let is_single = ledger.call_of(&task.id).is_some_and(|call| call.function.kind != Kind::Batch);
            let is_owner_alive = workers.iter().any(|worker| Some(&worker.id) == owner.as_ref());
            if is_unchanged && is_single && is_owner_alive && entry.attempts.is_empty() {
                ledger.report(Promise::WorkersKeepOnlyWhatTheyReceive, format!("{} has never arrived", task.id));
            }
        }
        Ok(())
    }

    async fn list_all(&self) -> Checked<Vec<TaskSummary>> {
        // A listing is consistent if the revision is the same before and after it.
        while let Some(revision) = self.platform.revision() {
            if let Some((known, listing)) = &*self.last_read.borrow()
                && *known == revision
            {
                return Ok(listing.clone());
            }
            let listing = self.client.tasks().list(ALL).await?;
            self.last_read.replace(Some((revision, listing)));
        }

        let mut listing = self.client.tasks().list(ALL).await?;
        // In real time, a call that a worker sent before it was frozen can still arrive.
        while self.platform.is_real_time() {
            let earlier = std::mem::replace(&mut listing, self.client.tasks().list(ALL).await?);
            if earlier == listing {
                break;
            }
        }
        Ok(listing)
    }

    /// Adds the new events of tasks to the ledger, and returns them.
    async fn read_events(&mut self) -> Checked<Vec<(TaskId, Event)>> {
        let queues = Queue::ALL.map(|name| queue(name.name())).to_vec();
        let page = self.client.events(EventQuery::new(queues, self.cursor.clone()).limit(ALL)).await?;
        self.cursor = page.next;

        let mut ledger = self.run.ledger();
        let mut events = Vec::new();
        for event in page.events {
            let Some(id) = event.task else { continue };
            let seen = ledger.note(format!("  {id} {}", event.kind.as_str()));
            ledger.events += 1;
            let event = Event { kind: event.kind, queue: Queue::of(&id), at: event.at, number: ledger.events, seen };
            ledger.task(&id).events.push(event);
            events.push((id, event));
        }
        Ok(events)
    }

    /// Checks that the listing of a status has the same tasks if it is read one task at a time.
    async fn check_pages(&self, status: Status) -> Checked {
        let tasks = self.client.tasks().status(status);
        let is_reversed = self.run.ledger().events % 2 == 1;
        let tasks = if is_reversed { tasks.newest_first() } else { tasks };
        let listed = tasks.list(ALL).await?;
        let paged = pages_of_one(&tasks.max_scan(1), self.listing.len()).await?;

        let mut expected: Vec<_> = with_status(&self.listing, status).map(|task| &task.id).collect();
        let mut found: Vec<_> = paged.iter().map(|task| &task.id).collect();
        expected.sort();
        found.sort();
        if (paged != listed || found != expected) && !self.is_outdated().await? {
            self.report(
                Promise::ListingsPage,
                format!("the {status} tasks are {expected:?}, but the pages have {found:?}"),
            );
        }
        Ok(())
    }

    /// Returns true if the tasks have changed during an inspection. In real time, records expire even while workers are
    /// frozen.
    async fn is_outdated(&self) -> Checked<bool> {
        Ok(self.platform.is_real_time() && self.list_all().await? != self.listing)
    }

    async fn check_counts(&self) -> Checked {
        for name in Queue::ALL.map(Queue::name) {
            let stats = self.client.queue(name).stats().await?;
            let counts = Status::UNFINISHED.map(|status| (status, stats.of(status)));
            for (status, count) in counts.into_iter().chain([(Status::DeadLettered, stats.dead_letters)]) {
                let listed = with_status(&self.listing, status).filter(|task| task.id.queue().as_str() == name).count();
                let unswept = if status == Status::DeadLettered { self.expired_dead_letters(name) } else { 0 };
                if !(listed as u64..=(listed + unswept) as u64).contains(&count) && !self.is_outdated().await? {
                    self.report(
                        Promise::ListingsAreConsistent,
                        format!("{name} counts {count} {status} tasks, and lists {listed}"),
                    );
                }
            }
        }
        Ok(())
    }

    /// Returns how many dead letters have left the list by themselves. A queue counts them until a worker deletes them.
    fn expired_dead_letters(&self, queue: &str) -> usize {
        let ledger = self.run.ledger();
        let is_unlisted = |id: &TaskId| id.queue().as_str() == queue && self.listing.iter().all(|task| task.id != *id);
        let is_untouched_dead_letter = |task: &TaskEntry| {
            let end = task.ends().last().filter(|end| end.kind == EventKind::DeadLettered);
            end.is_some_and(|end| task.operations.iter().all(|&at| at < end.seen))
        };
        ledger.tasks.iter().filter(|(id, task)| is_unlisted(id) && is_untouched_dead_letter(task)).count()
    }
}

fn with_status(listing: &[TaskSummary], status: Status) -> impl Iterator<Item = &TaskSummary> {
    listing.iter().filter(move |task| task.status == status)
}

/// Reads a listing with pages of one task. Stops after more pages than all `stored` tasks can fill.
async fn pages_of_one(tasks: &Tasks, stored: usize) -> Checked<Vec<TaskSummary>> {
    let mut all = Vec::new();
    let mut after = None;
    for _ in 0..stored + 10 {
        let page =
            tasks.page(after.as_deref(), 1).await.map_err(|error| Violation::new(Promise::ListingsPage, error))?;
        all.extend(page.tasks);
        after = page.next;
        if after.is_none() {
            return Ok(all);
        }
    }
    Err(Violation::new(Promise::ListingsPage, format!("the listing `{}` does not end", tasks.filter())))
}
