//! Charts as SVG. x counts bars and y counts pixels. The stylesheet sets the width, so that one chart fits all
//! windows.

use maud::{Html, html};

/// The heights of a row in pixels. `dtq.css` has the same heights for its class.
#[derive(Clone, Copy)]
pub(super) struct Row {
    pub(super) class: &'static str,
    /// Above the line of the row.
    above: f64,
    below: f64,
    largest_bar: f64,
}

impl Row {
    pub(super) const PLAIN: Self = Self { class: "", above: 30.0, below: 6.0, largest_bar: 22.0 };
    /// A row with a note or with failures below its line.
    pub(super) const DEEP: Self = Self { class: "deep", above: 30.0, below: 28.0, largest_bar: 24.0 };
    /// The overview row of a queue that is failing, or has failed earlier.
    pub(super) const FAILING: Self = Self { class: "failing", above: 44.0, below: 40.0, largest_bar: 36.0 };
    /// A chart on the page of a queue, with bars only above its line.
    pub(super) const HIGH: Self = Self { class: "high", above: 52.0, below: 6.0, largest_bar: 44.0 };
    /// A chart on the page of a queue, with bars on both sides of its line.
    pub(super) const BOTH: Self = Self { class: "both", above: 72.0, below: 64.0, largest_bar: 60.0 };

    pub(super) fn height(self) -> f64 {
        self.above + self.below
    }

    /// Returns the y just below the line.
    pub(super) fn underline(self) -> f64 {
        self.above + 2.5
    }
}

/// The class and the data of an SVG path.
pub(super) type Path = (&'static str, String);

/// The values on one side of the line, one for each bar. `None` means that there is no data.
#[derive(Default)]
pub(super) struct Series {
    /// The word after a value, such as `failed`.
    unit: &'static str,
    values: Vec<Option<f64>>,
}

impl Series {
    pub(super) fn new(unit: &'static str, values: impl IntoIterator<Item = Option<f64>>) -> Self {
        Self { unit, values: values.into_iter().collect() }
    }

    pub(super) fn counts(unit: &'static str, values: impl IntoIterator<Item = u64>) -> Self {
        Self::new(unit, values.into_iter().map(|value| Some(value as f64)))
    }

    pub(super) fn highest(&self) -> f64 {
        self.values.iter().flatten().copied().fold(0.0, f64::max)
    }

    /// Returns the values for the script, which shows the one at the pointer.
    fn data(&self) -> Option<String> {
        let text =
            |value: &Option<f64>| value.map_or("-".into(), |value| ((value * 1000.0).round() / 1000.0).to_string());
        if self.highest() > 0.0 { Some(self.values.iter().map(text).collect::<Vec<_>>().join(" ")) } else { None }
    }

    /// Describes the last complete bar for screen readers.
    fn label(&self) -> Option<String> {
        Some(format!("{:.0} {}", self.values.iter().nth_back(1).copied()??, self.unit))
    }

    /// Returns the complete bars, and the current one. They begin at `y`. Each bar is a vertical stroke in SVG path
    /// syntax: `M3.5 30v-11` is the fourth bar, which rises 11 pixels from y = 30.
    fn bars(&self, y: f64, length: impl Fn(f64) -> f64) -> (String, String) {
        let bar = |(x, value): (usize, &Option<f64>)| match value {
            Some(value) if *value > 0.0 => format!("M{x}.5 {y}v{}", length(*value)),
            _ => String::new(),
        };
        let mut bars = self.values.iter().enumerate().map(bar);
        let current = bars.next_back().unwrap_or_default();
        (bars.collect(), current)
    }
}

/// A chart with successes above the line and failures below it, on one scale.
#[derive(Default)]
pub(super) struct Bars {
    pub(super) up: Series,
    pub(super) down: Series,
    /// The value of a bar with the full height, unless the chart has a higher one.
    pub(super) peak: f64,
    /// Further lines, such as a pause.
    pub(super) marks: Vec<Path>,
}

impl Bars {
    pub(super) fn draw(self, row: Row) -> Html {
        let Self { up, down, peak, marks } = self;
        let scale = row.largest_bar / peak.max(up.highest()).max(down.highest());
        // A single failure must be visible beside thousands of successes.
        let (ups, up_now) = up.bars(row.above, |value| -(value * scale).round().max(1.0));
        let (downs, down_now) = down.bars(row.above + 1.0, |value| (value * scale).round().clamp(2.0, row.below - 2.0));
        let missing = up.values.iter().enumerate().filter(|(_, value)| value.is_none());
        let gaps = missing.map(|(x, _)| format!("M{x}.5 {}v-{}", row.above, row.largest_bar)).collect();
        let bars = [("gap", gaps), ("up", ups), ("up now", up_now), ("down", downs), ("down now", down_now)];
        let label = [up.label(), down.label()].into_iter().flatten().collect::<Vec<_>>().join(", ");
        let width = up.values.len().max(down.values.len());
        html! {
            svg.bars viewBox={ "0 0 " (width) " " (row.height()) } height=(row.height()) preserveAspectRatio="none"
                role="img" aria-label={ "Latest: " (label) }
                data-names={ (up.unit) "," (down.unit) } data-up=[up.data()] data-down=[down.data()] {
                (paths(marks.into_iter().chain(bars)))
            }
        }
    }
}

/// Returns a chart of lines along a time axis of `width` units.
pub(super) fn lines(row: Row, width: usize, lines: impl IntoIterator<Item = Path>) -> Html {
    html! {
        svg.spans viewBox={ "0 0 " (width) " " (row.height()) } height=(row.height()) preserveAspectRatio="none"
            aria-hidden="true" { (paths(lines)) }
    }
}

fn paths(paths: impl IntoIterator<Item = Path>) -> Html {
    html! { @for (class, data) in paths { @if !data.is_empty() { path class=(class) d=(data) {} } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_values_stay_visible_and_the_current_bar_is_marked() {
        let up = Series::counts("succeeded", [9000, 1, 0, 4500]);
        let down = Series::counts("failed", [1, 0, 9000, 0]);
        let chart = Bars { up, down, ..Bars::default() }.draw(Row::PLAIN).into_string();
        for path in [r#""up" d="M0.5 30v-22M1.5 30v-1""#, r#""up now" d="M3.5 30v-11""#, r#"d="M0.5 31v2M2.5 31v4""#] {
            assert!(chart.contains(path), "{path} is not in {chart}");
        }
    }
}
