//! The time series of a queue.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use dtq_core::store::{SeriesQuery, SeriesSelector, StoreError, StoredPoints, point_text};
use dtq_core::types::{AttemptCounts, SeriesPoint, SeriesSpan, check_task_name};

use crate::client::Queue;

impl Queue {
    /// Returns the attempts and the size of the queue over time: [`SeriesSpan::points`] points, oldest first. Each
    /// starts at a multiple of [`SeriesSpan::interval`]. The last point is the current one, which is incomplete.
    ///
    /// The store keeps a week of this history, from which the dashboard draws its charts. It is approximate: workers
    /// send their counts every 10 seconds, so a crash loses the latest ones. Queue lengths are sampled once a minute,
    /// and percentiles are estimated from a histogram.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn series(&self, span: SeriesSpan) -> Result<Vec<SeriesPoint>, StoreError> {
        self.points(SeriesSelector::Queue, span, span.points()).await
    }

    /// Returns the attempts of one task name, like [`Queue::series`] but without samples. The intervals are 5 min for
    /// spans up to eight hours, and 2 h for longer ones.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name or the task name is invalid, or another [`StoreError`] if the
    /// store fails.
    pub async fn task_series(&self, task: &str, span: SeriesSpan) -> Result<Vec<SeriesPoint>, StoreError> {
        check_task_name(task)?;
        let intervals = span.length().as_secs() / span.of_tasks().interval().as_secs();
        self.points(SeriesSelector::Task(task.to_owned()), span.of_tasks(), intervals as usize).await
    }

    /// Returns the length of a recent window, between 10 and 15 min, and the attempts in that window by task name.
    ///
    /// # Errors
    /// Returns [`StoreError::Name`] if the queue name is invalid, or another [`StoreError`] if the store fails.
    pub async fn task_counts(&self) -> Result<(Duration, BTreeMap<String, AttemptCounts>), StoreError> {
        let query = SeriesQuery {
            queue: self.name()?.clone(),
            of: SeriesSelector::Prefix(String::new()),
            span: SeriesSpan::EightHours.resolution(),
            // Two whole intervals of 5 min, and the current one.
            intervals: 3,
        };
        let StoredPoints { points, now } = self.client.store().series(query.clone()).await?;
        let mut tasks = BTreeMap::<_, AttemptCounts>::new();
        for (task, at, numbers) in points {
            tasks.entry(task).or_default().add(&point_text::read(at, &numbers).counts);
        }
        Ok((now.since(query.start(now)), tasks))
    }

    /// Returns the latest points of one series, also those without data.
    async fn points(
        &self,
        of: SeriesSelector,
        span: SeriesSpan,
        intervals: usize,
    ) -> Result<Vec<SeriesPoint>, StoreError> {
        let query = SeriesQuery { queue: self.name()?.clone(), of, span: span.resolution(), intervals };
        let StoredPoints { points, now } = self.client.store().series(query).await?;
        let mut stored: HashMap<_, _> = points.into_iter().map(|(_, at, numbers)| (at, numbers)).collect();
        let starts = (0..intervals).rev().map(|back| span.interval_start(now, back));
        Ok(starts.map(|at| point_text::read(at, &stored.remove(&at).unwrap_or_default())).collect())
    }
}
