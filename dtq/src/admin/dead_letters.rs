//! The dead letters of a queue: list, group, requeue, discard and purge.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::Duration;

use super::bulk::Since;
use crate::admin::{BulkPart, BulkReport};
use crate::client::Queue;
use crate::store::{DeadLetterPage, DeadLetterQuery, RequeueFrom, StoreError, Target, TaskAction};
use crate::types::{DeadLetter, DeadLetterFilter, ErrorGroup, ErrorKind, ListOrder};

/// The dead letters of a queue that match a filter: see [`Queue::dead_letters`].
#[derive(Debug, Clone)]
pub struct DeadLetters {
    queue: Queue,
    filter: DeadLetterFilter,
    order: ListOrder,
}

/// Dead letters grouped by their error.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ErrorGroups {
    /// The groups, the largest first; [`DeadLetters::GROUPS`] at most.
    pub groups: Vec<ErrorGroup>,
    /// The number of dead letters in no group, because there were too many groups.
    pub others: u64,
}

/// What the dead letters of one group have in common: task name, kind of error, message.
type GroupKey = (String, ErrorKind, String);

impl DeadLetters {
    pub(super) fn of(queue: Queue) -> Self {
        Self { queue, filter: DeadLetterFilter::default(), order: ListOrder::default() }
    }

    /// The maximum number of groups that [`DeadLetters::groups`] returns.
    pub const GROUPS: usize = 1000;

    /// Selects the dead letters of the task with this name.
    #[must_use]
    pub fn task(mut self, name: impl Into<String>) -> Self {
        self.filter.task = Some(name.into());
        self
    }

    /// Selects the dead letters whose last failure is of this kind.
    #[must_use]
    pub fn kind(mut self, kind: ErrorKind) -> Self {
        self.filter.kind = Some(kind);
        self
    }

    /// Selects the dead letters whose last error message contains this text; case matters.
    #[must_use]
    pub fn saying(mut self, text: impl Into<String>) -> Self {
        self.filter.text = Some(text.into());
        self
    }

    /// Selects the dead letters that failed longer ago than this.
    #[must_use]
    pub fn older_than(mut self, age: Duration) -> Self {
        self.filter.older_than = Some(age);
        self
    }

    /// Selects the dead letters that failed at most this long ago.
    #[must_use]
    pub fn newer_than(mut self, age: Duration) -> Self {
        self.filter.newer_than = Some(age);
        self
    }

    /// Lists the newest dead letters first, instead of the oldest.
    #[must_use]
    pub fn newest_first(mut self) -> Self {
        self.order = ListOrder::NewestFirst;
        self
    }

    /// Replaces the filter.
    pub(crate) fn matching(self, filter: DeadLetterFilter) -> Self {
        Self { filter, ..self }
    }

    /// Returns the filter. The audit log shows it as text.
    pub fn filter(&self) -> &DeadLetterFilter {
        &self.filter
    }

    /// Returns one page. A page with fewer than `limit` dead letters is not necessarily the last one: the
    /// last page has no [`DeadLetterPage::next`].
    ///
    /// # Errors
    /// Returns an error when the store fails, or when `after` is not a position in this list.
    pub async fn page(&self, after: Option<String>, limit: usize) -> Result<DeadLetterPage, StoreError> {
        let (queue, filter) = (self.queue.name()?.clone(), self.filter.clone());
        self.queue.client.store().dead_letters(DeadLetterQuery { queue, filter, order: self.order, after, limit }).await
    }

    /// Returns the first `limit` dead letters.
    pub async fn list(&self, limit: usize) -> Result<Vec<DeadLetter>, StoreError> {
        let mut letters = Vec::new();
        let mut after = None;
        while letters.len() < limit {
            let page = self.page(after, limit - letters.len()).await?;
            letters.extend(page.letters);
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        Ok(letters)
    }

    /// Counts the dead letters by task, kind of error and message. Reads all of them, page by page.
    pub async fn groups(&self) -> Result<ErrorGroups, StoreError> {
        let mut known: HashMap<GroupKey, ErrorGroup> = HashMap::new();
        let mut others = 0;
        let mut after = None;
        loop {
            let page = self.page(after, PAGE).await?;
            for letter in page.letters {
                others += u64::from(!grouped(&mut known, letter));
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        let mut groups: Vec<_> = known.into_values().collect();
        groups.sort_by(|a, b| {
            (b.count, &a.task, &a.message, a.kind.as_str()).cmp(&(a.count, &b.task, &b.message, b.kind.as_str()))
        });
        Ok(ErrorGroups { groups, others })
    }

    /// Requeues all of them, as [`Client::requeue`](crate::Client::requeue) does. Tasks that become dead letters again
    /// meanwhile are skipped.
    /// Tasks whose unique key another task holds are not requeued: see [`BulkReport::refused`].
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn example(client: &dtq::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let letters = client.queue("high").dead_letters();
    /// let report = letters.task("charge").saying("timed out").requeue("deployed the fix").await?;
    /// println!("{} requeued", report.done);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns an error when the store fails. What was done until then stays done, and the same call continues with the
    /// rest.
    pub async fn requeue(&self, reason: impl Into<String>) -> Result<BulkReport, StoreError> {
        self.all(&TaskAction::Requeue { from: RequeueFrom::DeadLetters, payload: None }, &reason.into()).await
    }

    /// Removes all of them from the list of dead letters. Their records are kept until their retention ends.
    ///
    /// # Errors
    /// As for [`DeadLetters::requeue`].
    pub async fn discard(&self, reason: impl Into<String>) -> Result<BulkReport, StoreError> {
        self.all(&TaskAction::Discard, &reason.into()).await
    }

    /// Deletes all of them and their records.
    ///
    /// # Errors
    /// As for [`DeadLetters::requeue`].
    pub async fn purge(&self, reason: impl Into<String>) -> Result<BulkReport, StoreError> {
        self.all(&TaskAction::Purge, &reason.into()).await
    }

    /// Applies an action to every dead letter that existed when the call began.
    async fn all(&self, action: &TaskAction, reason: &str) -> Result<BulkReport, StoreError> {
        let now = self.queue.dead_letters().page(None, 1).await?.now;
        Ok(self.act_part(action, reason, BulkPart::whole(now)).await?.0)
    }

    /// Applies an action to a part of the dead letters. Returns the position of the next part, if there is one.
    pub(crate) async fn act_part(
        &self,
        action: &TaskAction,
        reason: &str,
        part: BulkPart,
    ) -> Result<(BulkReport, Option<String>), StoreError> {
        let as_of = part.as_of;
        // The store would compute ages at its current time.
        let walk =
            &self.clone().matching(DeadLetterFilter { older_than: None, newer_than: None, ..self.filter.clone() });
        let page = |after| async move {
            let page = walk.page(after, PAGE).await?;
            let since = Since::new(as_of, page.now);
            let dead = page.letters.into_iter().filter(|it| !since.contains(it.at) && self.filter.fits(it, as_of));
            Ok((dead.map(|letter| Target { id: letter.id, finished_at: Some(letter.at) }).collect(), page.next))
        };
        self.queue.act_on_pages(action, (&self.filter.to_string(), reason), part, page).await
    }
}

/// Dead letters read at once.
const PAGE: usize = 512;

/// Adds a dead letter to its group. Returns false when the group is new and there are too many groups.
fn grouped(known: &mut HashMap<GroupKey, ErrorGroup>, letter: DeadLetter) -> bool {
    let full = known.len() >= DeadLetters::GROUPS;
    let message = ErrorGroup::shared(&letter.failure.message);
    match known.entry((letter.task, letter.failure.kind, message)) {
        Entry::Occupied(entry) => {
            let group = entry.into_mut();
            group.count += 1;
            group.first_at = group.first_at.min(letter.at);
            if letter.at >= group.last_at {
                (group.last_at, group.example) = (letter.at, letter.id);
            }
        }
        Entry::Vacant(_) if full => return false,
        Entry::Vacant(entry) => {
            let (task, kind, message) = entry.key().clone();
            let (first_at, last_at, example) = (letter.at, letter.at, letter.id);
            entry.insert(ErrorGroup { task, kind, message, count: 1, first_at, last_at, example });
        }
    }
    true
}
