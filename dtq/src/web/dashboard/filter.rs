//! Filters of tasks as text, such as `queue:high status:running older:1h`.

use super::fields::parse;
use super::parts::status_word;
use crate::admin::overview::{Overview, QueueState};
use crate::internal::times::duration;
use crate::types::{QueueName, QueueStats, Status, TaskFilter, Timestamp};
use crate::web::errors::HttpError;

/// The statuses of a filter that names none, in the order of a list. The store knows their current numbers.
pub(super) const COUNTED: [Status; 6] =
    [Status::Running, Status::Retrying, Status::Queued, Status::Delayed, Status::Waiting, Status::DeadLettered];

#[derive(Debug, Default, PartialEq)]
pub(super) struct Filter {
    /// Empty for all queues.
    pub(super) queues: Vec<QueueName>,
    /// Never empty.
    pub(super) statuses: Vec<Status>,
    pub(super) tasks: TaskFilter,
}

impl Filter {
    /// Parses a filter. Ages refer to `now`. Words without a known prefix are searched in payloads and errors.
    pub(super) fn parse(text: &str, now: Timestamp) -> Result<Self, HttpError> {
        let (mut filter, mut words) = (Self::default(), Vec::new());
        for word in text.split_whitespace() {
            let ago =
                |age| duration(age).map(|age| now.minus(age)).map_err(|it| HttpError::invalid(format!("{word}: {it}")));
            match word.split_once(':') {
                Some(("queue", names)) => add_each(&mut filter.queues, names, |name| parse("queue", name))?,
                Some(("status", names)) => add_each(&mut filter.statuses, names, status)?,
                Some(("task", name)) => filter.tasks.task = Some(name.to_owned()),
                Some(("older", age)) => filter.tasks.enqueued_before = Some(ago(age)?),
                Some(("newer", age)) => filter.tasks.enqueued_from = Some(ago(age)?),
                Some(("finished", age)) => filter.tasks.finished_from = Some(ago(age)?),
                _ => words.push(word),
            }
        }
        filter.tasks.text = (!words.is_empty()).then(|| words.join(" "));
        if filter.statuses.is_empty() {
            filter.statuses = COUNTED.to_vec();
        }
        Ok(filter)
    }

    pub(super) fn has_queue(&self, queue: &QueueName) -> bool {
        self.queues.is_empty() || self.queues.contains(queue)
    }

    /// Returns the selected queues, sorted by name.
    pub(super) fn select<'a>(&self, overview: &'a Overview) -> Vec<&'a QueueState> {
        overview.queues.iter().filter(|queue| self.has_queue(&queue.name)).collect()
    }
}

fn add_each<T: PartialEq>(
    to: &mut Vec<T>,
    list: &str,
    read: impl Fn(&str) -> Result<T, HttpError>,
) -> Result<(), HttpError> {
    for item in list.split(',') {
        let item = read(item)?;
        if !to.contains(&item) {
            to.push(item);
        }
    }
    Ok(())
}

fn status(word: &str) -> Result<Status, HttpError> {
    Status::ALL.into_iter().find(|status| [status_word(*status), status.as_str()].contains(&word)).ok_or_else(|| {
        HttpError::invalid(format!("{word:?} is no status: write {}", Status::ALL.map(status_word).join(", ")))
    })
}

/// Returns the number of tasks with a status. It is an upper bound for statuses that are not [`COUNTED`].
pub(super) fn tasks_with(status: Status, stats: &QueueStats) -> u64 {
    if status == Status::DeadLettered { stats.dead_letters } else { stats.of(status) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_has_prefixes_and_free_text() {
        let parse = |text| Filter::parse(text, Timestamp::from_millis(5000));
        let filter = parse("queue:a,b connect: status:queued,queued task:a::b older:2s timed").unwrap();
        assert_eq!((filter.queues.len(), filter.statuses), (2, vec![Status::Queued]));
        let TaskFilter { task, text, enqueued_before, .. } = filter.tasks;
        assert_eq!((task.as_deref(), text.as_deref()), (Some("a::b"), Some("connect: timed")));
        assert_eq!(enqueued_before, Some(Timestamp::from_millis(3000)));
        for (wrong, words) in [("status:dead", "dead-letter"), ("older:5", "5s"), ("queue:", "queue")] {
            assert!(parse(wrong).unwrap_err().detail().contains(words), "{wrong}");
        }
    }
}
