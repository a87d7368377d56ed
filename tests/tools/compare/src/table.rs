//! The figures of all runs of a scenario.

use std::collections::BTreeMap;

use crate::figure::{Figure, percentile};

pub(crate) struct Table {
    /// The contenders, dtq first.
    pub(crate) names: Vec<&'static str>,
    /// For each figure, the values of each contender.
    rows: BTreeMap<Figure, Vec<Vec<f64>>>,
}

impl Table {
    pub(crate) fn new(names: Vec<&'static str>) -> Self {
        Self { names, rows: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, figure: Figure, column: usize, value: f64) {
        self.rows.entry(figure).or_insert_with(|| vec![Vec::new(); self.names.len()])[column].push(value);
    }

    /// Returns the median of each contender; none if the scenario does not have this figure.
    pub(crate) fn medians(&self, figure: Figure) -> Vec<f64> {
        self.rows.get(&figure).into_iter().flatten().cloned().map(median).collect()
    }

    pub(crate) fn print(&self, title: &str) {
        print!("\n{title}\n{:38}", "");
        self.names.iter().for_each(|name| print!("{name:>20}"));
        for (&figure, columns) in &self.rows {
            let medians = self.medians(figure);
            print!("\n{:<38}{:>20}", figure.label(), rounded(medians[0]));
            for (values, own_median) in columns.iter().zip(&medians).skip(1) {
                // Runs that follow each other see about the same load, so their ratio varies less than the figures do.
                let ratio = median(columns[0].iter().zip(values).map(|(dtq, other)| dtq / other).collect());
                let ratio = if ratio.is_finite() { format!(" ({ratio:.2})") } else { String::new() };
                print!("{:>20}", rounded(*own_median) + &ratio);
            }
        }
        println!();
        if self.names.len() > 1 {
            println!("In parentheses: the median ratio of dtq to this contender in the same turn.");
        }
    }
}

fn median(values: Vec<f64>) -> f64 {
    percentile(&values, 0.5)
}

/// Formats a number with at least three significant digits.
pub(crate) fn rounded(value: f64) -> String {
    let decimals = if value.fract() == 0.0 { 0 } else { (2.0 - value.abs().log10().floor()).clamp(0.0, 4.0) as usize };
    format!("{value:.decimals$}")
}
