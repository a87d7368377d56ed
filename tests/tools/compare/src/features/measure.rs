//! Runs the process of a case, and collects its figures and those of the store.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::case::{Case, Measure, Phase};
use crate::child;
use crate::figure::percentile;
use crate::stores::{Settings, Store};

/// Every client and command of dtq reads this key ring.
const KEYS: (&str, &str) = ("DTQ_ENCRYPTION_KEYS", "compare:AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=");

/// The figures of all runs of a case.
pub(super) struct Row {
    pub(super) case: Case,
    /// For each item, with one value for each run.
    figures: BTreeMap<(Phase, Measure), Vec<f64>>,
}

impl Row {
    pub(super) fn new(case: Case) -> Self {
        Self { case, figures: BTreeMap::new() }
    }

    /// Runs the case once. Its process reaches a checkpoint before each phase, and after the phase's figures.
    pub(super) fn measure(&mut self, program: &Path, round_trip: Duration) -> Result<()> {
        let mut store =
            Store::start(&Settings { kind: self.case.store, round_trip, appendfsync: None, pgbouncer: false })?;
        let mut command = Command::new(program);
        command.args(["features", "--case", &serde_json::to_string(&(self.case, &store.url))?]).envs([KEYS]);

        let mut before = None;
        let figures = child::run(&mut command, |figures: &mut Vec<(Phase, Measure, f64)>| {
            let Some(before) = before.take() else {
                store.postgres().map_or(Ok(()), |postgres| postgres.analyze())?;
                before = Some(read(&mut store)?);
                return Ok(());
            };
            let &(phase, ..) = figures.last().context("a phase has no figures")?;
            let used = read(&mut store)?.into_iter().zip(before);
            figures.extend(used.map(|((measure, after), (_, before))| (phase, measure, after - before)));
            Ok(())
        })?;

        let mut totals = BTreeMap::<Measure, f64>::new();
        let has_both =
            [Phase::Call, Phase::Run].iter().all(|&wanted| figures.iter().any(|&(phase, ..)| phase == wanted));
        for (phase, measure, value) in figures {
            self.add(phase, measure, value);
            let total = totals.entry(measure).or_default();
            *total = if measure == Measure::Memory { total.max(value) } else { *total + value };
        }
        if has_both {
            totals.into_iter().for_each(|(measure, value)| self.add(Phase::Total, measure, value));
        }
        Ok(())
    }

    fn add(&mut self, phase: Phase, measure: Measure, value: f64) {
        self.figures.entry((phase, measure)).or_default().push(value / self.case.items as f64);
    }

    /// Returns the phases of the case. The last one covers the whole case.
    pub(super) fn phases(&self) -> impl Iterator<Item = Phase> {
        self.figures.keys().filter(|(_, measure)| *measure == Measure::Time).map(|&(phase, _)| phase)
    }

    /// Returns the value of each run, for each item; none if the case does not have this figure.
    pub(super) fn values(&self, phase: Phase, measure: Measure) -> &[f64] {
        self.figures.get(&(phase, measure)).map_or(&[], Vec::as_slice)
    }

    /// Returns NaN if the case does not have this figure.
    pub(super) fn median(&self, phase: Phase, measure: Measure) -> f64 {
        percentile(self.values(phase, measure), 0.5)
    }
}

/// Returns what the store has used since it started.
fn read(store: &mut Store) -> Result<Vec<(Measure, f64)>> {
    Ok(match store.usage()? {
        Some(usage) => vec![(Measure::ServerCpu, usage.cpu_us), (Measure::StoreSize, usage.stored_bytes)],
        None => vec![(Measure::StoreSize, store.file_bytes()?)],
    })
}
