//! The options of the feature benchmark, and the cases that they select.

use std::num::NonZero;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};

use super::case::Case;
use super::feature::{Feature, Interface};
use crate::contenders::{CONCURRENCY, Library};
use crate::milliseconds;
use crate::stores::StoreKind;

/// The largest usual size of a case that starts a process for each item.
const COMMANDS: usize = 50;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The features, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    feature: Vec<Feature>,
    /// The stores [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    store: Vec<StoreKind>,
    /// The interfaces [default: all that offer the feature]
    #[arg(long, value_enum, value_delimiter = ',')]
    interface: Vec<Interface>,
    /// The other libraries; none if it has no value [default: all that have the feature]
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0..=1)]
    peers: Option<Vec<Library>>,
    /// The sizes, as multiples of the usual one. The other libraries run only the first
    #[arg(long, value_delimiter = ',', default_value = "1,10", value_parser = scale)]
    pub(super) scale: Vec<f64>,
    /// The usual size [default: that of each feature]
    #[arg(long)]
    items: Option<NonZero<usize>>,
    /// How often each case runs
    #[arg(long, default_value = "3")]
    pub(super) runs: NonZero<usize>,
    /// The number of workers
    #[arg(long, default_value = "4")]
    workers: NonZero<usize>,
    /// The number of tasks that a worker runs or fetches at once
    #[arg(long, default_value_t = const { NonZero::new(CONCURRENCY).unwrap() })]
    concurrency: NonZero<usize>,
    /// The round-trip time to add between the client and a server, in milliseconds
    #[arg(long, value_name = "MS", default_value = "1", value_parser = milliseconds)]
    pub(super) round_trip: Duration,
    /// How many ratios of each kind are printed
    #[arg(long, default_value_t = 20)]
    pub(super) worst: usize,
    /// Runs as the process of a case, with this JSON
    #[arg(long, hide = true)]
    pub(super) case: Option<String>,
}

impl Options {
    /// Returns the selected cases. The contenders of each follow dtq, so that they see about the same load.
    pub(super) fn cases(&self, has_baseline: bool) -> Result<Vec<Case>> {
        let mut cases = Vec::new();
        for store in selected(&self.store) {
            for feature in selected(&self.feature) {
                for interface in selected(&self.interface).filter(|&interface| feature.is_offered(store, interface)) {
                    for &scale in &self.scale {
                        let dtq = self.case_of_dtq(store, feature, interface, scale);
                        cases.push(dtq);
                        cases.extend(has_baseline.then_some(Case { is_baseline: true, ..dtq }));
                        let peers = feature.peers(store, interface).iter().filter(|_| scale == self.scale[0]);
                        let peers = peers.filter(|peer| self.peers.as_ref().is_none_or(|chosen| chosen.contains(peer)));
                        cases.extend(peers.map(|&library| Case { library, ..dtq }));
                    }
                }
            }
        }
        ensure!(!cases.is_empty(), "these stores offer none of these features through these interfaces");
        for peer in self.peers.iter().flatten() {
            ensure!(
                cases.iter().any(|case| case.library == *peer),
                "{} can run none of the selected cases: remove it from --peers",
                peer.name()
            );
        }
        Ok(cases)
    }

    fn case_of_dtq(&self, store: StoreKind, feature: Feature, interface: Interface, scale: f64) -> Case {
        let usual = self.items.map_or(feature.usual_items(), NonZero::get);
        let usual = if feature.needs_command_per_item(interface) { usual.min(COMMANDS) } else { usual };
        let items = ((usual as f64 * scale).round() as usize).max(1);
        Case {
            store,
            feature,
            interface,
            library: Library::Dtq,
            is_baseline: false,
            scale,
            items: items.next_multiple_of(feature.items_per_call(items)),
            workers: self.workers.get(),
            concurrency: self.concurrency.get(),
        }
    }
}

/// Returns the chosen values, each once, or all values if none is chosen.
fn selected<T: ValueEnum + PartialEq>(chosen: &[T]) -> impl Iterator<Item = T> {
    T::value_variants().iter().filter(|value| chosen.is_empty() || chosen.contains(value)).cloned()
}

fn scale(text: &str) -> Result<f64> {
    let scale: f64 = text.parse()?;
    ensure!(scale.is_finite() && scale > 0.0, "a scale must be greater than 0");
    Ok(scale)
}
