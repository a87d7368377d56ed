//! The SQL store. Its rules are written once, in `operations/` and `limits/`, and run on an engine.
//!
//! This crate is an internal part of [dtq](https://docs.rs/dtq), and has no stable API. Depend on `dtq` instead.
#![cfg(any(feature = "sqlite", feature = "postgres"))]

mod engine;
mod errors;
mod lease_token;
mod limit_format;
mod limits;
mod operations;
#[cfg(feature = "postgres")]
mod postgres;
mod schema;
#[cfg(feature = "sqlite")]
mod sqlite;
mod task_format;

use std::sync::Arc;

use dtq_core::store::{BATCH, Result, StoreError, StoreLocation};
use engine::Engine;
use engine::job::{Call, Job, Reply, Work};
use engine::needs::Needs;
use engine::transaction::{Shared, Txn, View};
use errors::JobResult;
#[cfg(feature = "sqlite")]
pub use sqlite::options::{SqliteOptions, Synchronous};

/// A store that keeps tasks in an SQL database. Clones share the same store; its threads end with the last clone.
#[derive(Clone)]
pub struct SqlStore {
    /// The address, for error messages.
    name: Arc<str>,
    location: Arc<StoreLocation>,
    shared: Arc<Shared>,
    engine: Arc<dyn Engine>,
}

impl SqlStore {
    fn new(name: Arc<str>, unique_name: String, shared: Arc<Shared>, engine: impl Engine + 'static) -> Self {
        let location = Arc::new(StoreLocation {
            address: name.to_string(),
            unique_name,
            is_cluster: false,
            has_remote_locks: engine.is_remote(),
        });
        Self { name, location, shared, engine: Arc::new(engine) }
    }

    /// Sends `work` to the engine. It runs even if the returned future is dropped.
    fn write<T: Send + 'static>(
        &self,
        operation: &'static str,
        needs: Needs,
        work: impl Fn(&mut Txn<'_>) -> JobResult<T> + Send + 'static,
    ) -> Reply<'_, T> {
        let work = Work::Write(Box::new(move |txn| {
            let output = work(txn)?;
            operations::follow_up(txn)?;
            Ok(Box::new(output))
        }));
        self.submit(operation, needs, work).reply()
    }

    /// Writes a long list in transitions of [`BATCH`] items. All are sent to the engine at once, so they can share a
    /// commit.
    async fn write_batches<I, T, F>(
        &self,
        operation: &'static str,
        items: Vec<I>,
        needs: fn(&[I]) -> Needs,
        work: F,
    ) -> Result<Vec<T>>
    where
        I: Send + 'static,
        T: Send + 'static,
        F: Fn(&mut Txn<'_>, &[I]) -> JobResult<Vec<T>> + Clone + Send + 'static,
    {
        let mut answers = Vec::with_capacity(items.len().div_ceil(BATCH));
        for batch in batches(items) {
            let work = work.clone();
            answers.push(self.write(operation, needs(&batch), move |txn| work(txn, &batch)));
        }
        let (mut all, mut errors) = (Vec::new(), Vec::new());
        for answer in answers {
            match answer.await {
                Ok(outputs) if all.is_empty() => all = outputs,
                Ok(outputs) => all.extend(outputs),
                Err(error) => errors.push(error),
            }
        }
        error_of_batches(errors, !all.is_empty()).map_or(Ok(all), Err)
    }

    fn read<T: Send + 'static>(
        &self,
        operation: &'static str,
        work: impl Fn(&View<'_>) -> JobResult<T> + Send + 'static,
    ) -> Reply<'_, T> {
        self.submit(operation, Needs::default(), Work::Read(Box::new(move |view| Ok(Box::new(work(view)?))))).reply()
    }

    fn submit(&self, operation: &'static str, needs: Needs, work: Work) -> Call<'_> {
        let (job, answer) = Job::new(operation, Arc::clone(&self.name), needs, work);
        self.engine.submit(job);
        Call::new(&self.name, operation, answer)
    }
}

/// Returns the error of a call whose batches had these errors. It states whether any batch may have been applied.
fn error_of_batches(errors: Vec<StoreError>, has_succeeded_in_part: bool) -> Option<StoreError> {
    let error = errors.into_iter().min_by_key(|error| !error.may_be_applied())?;
    Some(if has_succeeded_in_part && !error.may_be_applied() {
        StoreError::PartiallyApplied(Box::new(error))
    } else {
        error
    })
}

fn batches<I>(items: Vec<I>) -> Vec<Vec<I>> {
    if items.len() <= BATCH {
        return if items.is_empty() { Vec::new() } else { vec![items] };
    }
    let mut items = items.into_iter();
    std::iter::from_fn(|| Some(items.by_ref().take(BATCH).collect::<Vec<_>>()).filter(|batch| !batch.is_empty()))
        .collect()
}

impl std::fmt::Debug for SqlStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SqlStore").field("address", &self.name).finish_non_exhaustive()
    }
}
