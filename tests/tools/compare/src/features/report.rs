//! Prints the worst ratios of the feature benchmark, and then all its figures.

use super::Options;
use super::case::{Case, Measure, Phase};
use super::measure::Row;
use super::ratios::{self, Cell, Ratio, own_rows};
use crate::table::rounded;

pub(super) fn print(rows: &[Row], options: &Options) {
    let worst = |title, ratios_of: &dyn Fn(&Row) -> Vec<Ratio>| {
        print_worst(title, own_rows(rows).flat_map(ratios_of).collect(), options.worst);
    };
    worst("Time, relative to the fastest other library", &|dtq| ratios::to_fastest_peer(rows, dtq));
    worst("Cost of each attempt, relative to plain tasks", &|dtq| Vec::from_iter(ratios::to_plain(rows, dtq)));
    worst("Time and memory for each item, relative to the first size", &|dtq| {
        ratios::to_first_scale(rows, dtq, options.scale[0])
    });
    worst("Time and cost, relative to the baseline", &|dtq| ratios::to_baseline(rows, dtq));
    print_first_ends(rows);
    print_figures(rows, options.runs.get());
}

fn print_worst(title: &str, mut ratios: Vec<Ratio>, limit: usize) {
    if !ratios.is_empty() {
        println!("\n{title}; the worst {} of {}", limit.min(ratios.len()), ratios.len());
    }
    ratios.sort_by(|a, b| b.value.total_cmp(&a.value));
    for Ratio { value, case, phase, measure, reference } in ratios.into_iter().take(limit) {
        println!("{value:8.2}  {case}  {:7}{:13}against {reference}", phase.label(), measure.label());
    }
}

fn print_first_ends(rows: &[Row]) {
    let shares = rows.iter().map(|row| (row.median(Phase::Run, Measure::RunsAtFirstEnd), row.case));
    let mut shares: Vec<_> = shares.filter(|(share, _)| share.is_finite()).collect();
    if !shares.is_empty() {
        println!("\nSteps that have run when the first workflow finishes");
    }
    shares.sort_by(|a, b| b.0.total_cmp(&a.0));
    for (share, case) in shares {
        println!("{:7.1}%  {case}  {}", share * 100.0, case.contender());
    }
}

fn print_figures(rows: &[Row], runs: usize) {
    println!("\nFigures for each item; median of {runs}");
    let headings = ["per second", "server us", "process us", "memory B", "store B", "dtq's rate", "dtq's CPU"];
    println!("{:36}{:>7}  {:16}{:6}{}", "", "items", "", "", columns(headings.map(String::from)));
    for row in rows {
        let Case { store, feature, interface, scale, .. } = row.case;
        let dtq = ratios::find(rows, store, feature, interface, scale).filter(|dtq| dtq.case != row.case);
        for phase in row.phases() {
            let number = |value: f64| if value.is_finite() { rounded(value) } else { String::new() };
            let figure = |measure| number(row.median(phase, measure));
            let dtq_ratio = |measure| Cell(dtq?, phase, measure).relative_to(Cell(row, phase, measure));
            let cells = [
                number(1e6 / row.median(phase, Measure::Time)),
                figure(Measure::ServerCpu),
                figure(Measure::ProcessCpu),
                figure(Measure::Memory),
                figure(Measure::StoreSize),
                dtq_ratio(Measure::Time).map(|ratio| format!("{:.2}", 1.0 / ratio)).unwrap_or_default(),
                dtq_ratio(ratios::cost_on(store)).map(|ratio| format!("{ratio:.2}")).unwrap_or_default(),
            ];
            println!("{}  {:16}{:6}{}", row.case, row.case.contender(), phase.label(), columns(cells).trim_end());
        }
    }
    println!("The last two columns have dtq's rate and the CPU time of its store, relative to those of the contender.");
}

fn columns(cells: [String; 7]) -> String {
    cells.map(|cell| format!("{cell:>11}")).concat()
}
