//! Compares dtq's figures with those of other cases. In every ratio, more is worse for dtq.

use super::case::{Case, Measure, Phase};
use super::feature::{Family, Feature, Interface};
use super::measure::Row;
use crate::contenders::Library;
use crate::figure::percentile;
use crate::stores::StoreKind;

/// A smaller growth of the memory or the store is mostly noise, so it counts as this much.
const MIN_GROWTH_BYTES: f64 = 1024.0 * 1024.0;

pub(super) struct Ratio {
    pub(super) value: f64,
    pub(super) case: Case,
    pub(super) phase: Phase,
    pub(super) measure: Measure,
    /// What the figure is compared with.
    pub(super) reference: String,
}

/// A figure of a row.
#[derive(Clone, Copy)]
pub(super) struct Cell<'a>(pub(super) &'a Row, pub(super) Phase, pub(super) Measure);

impl Cell<'_> {
    /// Returns the median ratio of the values in the same run, which varies less than the values do.
    pub(super) fn relative_to(self, other: Self) -> Option<f64> {
        let ratios: Vec<_> = self.values().zip(other.values()).map(|(own, other)| own / other).collect();
        Some(percentile(&ratios, 0.5)).filter(|ratio| ratio.is_finite())
    }

    fn values(self) -> impl Iterator<Item = f64> {
        let Self(row, phase, measure) = self;
        let is_size = matches!(measure, Measure::Memory | Measure::StoreSize);
        let minimum = if is_size { MIN_GROWTH_BYTES / row.case.items as f64 } else { 0.0 };
        row.values(phase, measure).iter().map(move |value| value.max(minimum))
    }

    fn ratio(self, other: Self, reference: impl Into<String>) -> Option<Ratio> {
        let Self(row, phase, measure) = self;
        Some(Ratio { value: self.relative_to(other)?, case: row.case, phase, measure, reference: reference.into() })
    }
}

/// Compares the time of each phase with that of the library that is fastest in it.
pub(super) fn to_fastest_peer(rows: &[Row], dtq: &Row) -> Vec<Ratio> {
    let peers: Vec<_> = rows.iter().filter(|row| row.case.library != Library::Dtq && is_rival(row, dtq)).collect();
    let compare = |phase| {
        let time = |row: &Row| row.median(phase, Measure::Time);
        let peer = peers.iter().filter(|row| time(row).is_finite()).min_by(|a, b| time(a).total_cmp(&time(b)))?;
        Cell(dtq, phase, Measure::Time).ratio(Cell(peer, phase, Measure::Time), peer.case.contender())
    };
    single_phases(dtq).filter_map(compare).collect()
}

/// Compares the cost of an attempt with that of a plain task, and the cost of an action or a listing with that of an
/// enqueue.
pub(super) fn to_plain(rows: &[Row], dtq: &Row) -> Option<Ratio> {
    let Case { store, feature, interface, scale, .. } = dtq.case;
    let is_like_plain = feature.family() == Family::Tasks || feature.needs_command_per_item(interface);
    let interface = if is_like_plain { interface } else { Interface::Rust };
    let plain = find(rows, store, Feature::Plain, interface, scale).filter(|_| feature != Feature::Plain)?;
    let (plain_phase, reference) = match feature.family() {
        Family::Actions | Family::Listings => (Phase::Call, "an enqueue"),
        _ => (plain.phases().last()?, "a plain task"),
    };
    let cost = cost_on(store);
    let ratio = Cell(dtq, dtq.phases().last()?, cost).ratio(Cell(plain, plain_phase, cost), reference)?;
    Some(Ratio { value: ratio.value / feature.attempts(), ..ratio })
}

/// Compares the time and the memory for each item with those at the first scale.
pub(super) fn to_first_scale(rows: &[Row], dtq: &Row, first_scale: f64) -> Vec<Ratio> {
    let Case { store, feature, interface, scale, .. } = dtq.case;
    let Some(first) = find(rows, store, feature, interface, first_scale).filter(|_| scale != first_scale) else {
        return Vec::new();
    };
    let times = single_phases(dtq).map(|phase| (phase, Measure::Time));
    let sizes = dtq.phases().last().into_iter().flat_map(|all| [(all, Measure::Memory), (all, Measure::StoreSize)]);
    let reference = format!("{} items", first.case.items);
    let compare = |(phase, measure)| Cell(dtq, phase, measure).ratio(Cell(first, phase, measure), &reference);
    times.chain(sizes).filter_map(compare).collect()
}

/// Compares the time and the cost of each phase with those of the other commit.
pub(super) fn to_baseline(rows: &[Row], dtq: &Row) -> Vec<Ratio> {
    let Some(baseline) = rows.iter().find(|row| row.case.is_baseline && is_rival(row, dtq)) else { return Vec::new() };
    let figures = dtq.phases().flat_map(|phase| [(phase, Measure::Time), (phase, cost_on(dtq.case.store))]);
    let compare = |(phase, measure)| Cell(dtq, phase, measure).ratio(Cell(baseline, phase, measure), "the baseline");
    figures.filter_map(compare).collect()
}

/// Returns the row of this commit of dtq.
pub(super) fn find(rows: &[Row], store: StoreKind, feature: Feature, interface: Interface, scale: f64) -> Option<&Row> {
    own_rows(rows).find(|Row { case, .. }| {
        (case.store, case.feature, case.interface, case.scale) == (store, feature, interface, scale)
    })
}

/// Returns the rows of this commit of dtq.
pub(super) fn own_rows(rows: &[Row]) -> impl Iterator<Item = &Row> {
    rows.iter().filter(|row| row.case.library == Library::Dtq && !row.case.is_baseline)
}

/// Returns true if a case differs from dtq's only in its contender.
fn is_rival(row: &Row, dtq: &Row) -> bool {
    Case { library: Library::Dtq, is_baseline: false, ..row.case } == dtq.case
}

/// Returns the phases but the total. The one call that starts a large workflow is too short to compare.
fn single_phases(row: &Row) -> impl Iterator<Item = Phase> {
    let is_one_workflow = row.case.feature.family() == Family::Workflows && row.case.calls() == 1;
    row.phases().filter(move |&phase| phase == Phase::Run || phase == Phase::Call && !is_one_workflow)
}

/// Returns the CPU time that includes the store's.
pub(super) fn cost_on(store: StoreKind) -> Measure {
    if store == StoreKind::Sqlite { Measure::ProcessCpu } else { Measure::ServerCpu }
}
