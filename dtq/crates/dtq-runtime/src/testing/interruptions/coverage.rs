//! Finds the parts of a task in which the test could have missed an effect.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::Location;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::hooks::awaits::{Moment, Place, Site};

/// What all runs of a test have seen of one task.
#[derive(Default)]
pub(super) struct Coverage {
    /// True once the test has read a `Fake` that the task has changed.
    pub(super) is_effect_read: Arc<AtomicBool>,
    uses_database: bool,
    /// For each `.await`, whether the task ever reached another place inside it. A suspension does not count, because
    /// it depends on timing.
    awaits: BTreeMap<&'static Location<'static>, bool>,
    spawned: BTreeSet<&'static Location<'static>>,
    destructors: BTreeSet<&'static Location<'static>>,
}

impl Coverage {
    /// Records a place that an attempt has reached after `previous`. Neither is a suspension.
    pub(super) fn record(&mut self, previous: Option<Place>, place: Place) {
        self.uses_database |= match place.site {
            Site::Await { future } => is_of_driver(future),
            site => matches!(site, Site::Statement(_)),
        };
        let Some(location) = place.location else { return };
        match (place.site, place.moment) {
            (Site::FakeInDestructor, _) => {
                self.destructors.insert(location);
            }
            (Site::Await { future }, Moment::After) if waits_for_spawned_work(future) => {
                self.spawned.insert(location);
            }
            (Site::Await { future }, Moment::After) if !is_one_operation(future) && !is_of_driver(future) => {
                let has_place_inside = previous != Some(Place { moment: Moment::Before, ..place });
                *self.awaits.entry(location).or_default() |= has_place_inside;
            }
            _ => {}
        }
    }

    /// Returns a sentence without its subject for each part that was not checked.
    pub(super) fn gaps(&self) -> Vec<String> {
        let mut gaps = Vec::new();
        if !self.is_effect_read.load(Relaxed) && !self.uses_database {
            gaps.push(
                "changes no `Fake` that the test reads afterwards, and runs no statement that it sees".to_owned(),
            );
        }
        for (at, _) in self.awaits.iter().filter(|(_, has_place_inside)| !**has_place_inside) {
            gaps.push(format!("has no point inside the `.await` at {at}, such as a `Fake` or a statement"));
        }
        for at in &self.spawned {
            gaps.push(format!("waits for spawned work at {at}, which cannot be interrupted"));
        }
        for at in &self.destructors {
            gaps.push(format!("uses the `Fake` at {at} in a destructor, which does not run in a crash"));
        }
        gaps
    }
}

fn waits_for_spawned_work(future: &str) -> bool {
    future.contains("::JoinHandle<") || future.contains("::JoinSet<")
}

/// Returns true for the futures that run none of the application's code.
fn is_one_operation(future: &str) -> bool {
    let paths = ["tokio::sync::", "tokio::task::yield_now::", "tokio::time::sleep::", "dtq_runtime::"];
    paths.iter().any(|path| future.starts_with(path))
}

/// Returns true for the futures of a database driver, each of which has at most one effect.
fn is_of_driver(future: &str) -> bool {
    ["sqlx_core::", "tokio_postgres::", "deadpool"].iter().any(|path| future.starts_with(path))
}
