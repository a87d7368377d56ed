//! Tables with aligned columns that fit the width of the terminal.

use comfy_table::{CellAlignment, Color, ColumnConstraint, ContentArrangement, Row, Width, presets};

use super::escape::escape;

/// The space between two columns.
const GAP: u16 = 2;

/// The minimum width of a truncated column.
const MIN_WIDTH: u16 = 12;

/// The maximum number of characters in a cell. comfy-table counts widths in `u16`, and a character can be two columns
/// wide.
const MAX_CELL_CHARS: usize = 30_000;

/// The colour of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum Style {
    Plain,
    Success,
    Warning,
    Error,
}

impl Style {
    const fn colour(self) -> Option<Color> {
        match self {
            Self::Plain => None,
            Self::Success => Some(Color::DarkGreen),
            Self::Warning => Some(Color::DarkYellow),
            Self::Error => Some(Color::DarkRed),
        }
    }

    const fn code(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Success => "\x1b[32m",
            Self::Warning => "\x1b[33m",
            Self::Error => "\x1b[31m",
        }
    }
}

/// The text and the colour of a cell.
#[derive(Debug, Clone)]
pub(in crate::cli) struct Cell {
    text: String,
    style: Style,
}

impl Cell {
    /// Creates a cell with a colour.
    pub(in crate::cli) fn styled(text: impl ToString, style: Style) -> Self {
        Self { text: text.to_string(), style }
    }

    /// Creates a cell that is empty if there is no text.
    pub(in crate::cli) fn optional(text: Option<impl ToString>) -> Self {
        text.map_or_else(|| "".into(), Self::from)
    }

    fn escaped(&self, max_chars: usize) -> comfy_table::Cell {
        let mut text = escape(&self.text).into_owned();
        if let Some((end, _)) = text.char_indices().nth(max_chars) {
            text.replace_range(end.., "…");
        }
        let cell = comfy_table::Cell::new_owned(text);
        match self.style.colour() {
            Some(colour) => cell.fg(colour),
            None => cell,
        }
    }
}

impl<T: ToString> From<T> for Cell {
    fn from(text: T) -> Self {
        Self::styled(text, Style::Plain)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Names and ids. They are never truncated, so that they can be copied.
    Name,
    /// Numbers, aligned to the right.
    Number,
    /// Text that is truncated to fit the terminal.
    Text,
}

/// The heading and the kind of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) struct Column(&'static str, Kind);

/// Returns a cell in a column of names or ids.
pub(in crate::cli) fn name_cell(heading: &'static str, cell: impl Into<Cell>) -> (Column, Cell) {
    (Column(heading, Kind::Name), cell.into())
}

/// Returns a cell in a column of numbers.
pub(in crate::cli) fn number_cell(heading: &'static str, cell: impl Into<Cell>) -> (Column, Cell) {
    (Column(heading, Kind::Number), cell.into())
}

/// Returns a cell in a column of text that may be truncated.
pub(in crate::cli) fn text_cell(heading: &'static str, cell: impl Into<Cell>) -> (Column, Cell) {
    (Column(heading, Kind::Text), cell.into())
}

/// Rows with headings.
#[derive(Debug, Default)]
pub(in crate::cli) struct Table {
    columns: Vec<Column>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    /// Adds a row. All rows must have the same columns.
    pub(in crate::cli) fn row<const N: usize>(&mut self, cells: [(Column, Cell); N]) {
        let (columns, cells) = cells.into_iter().unzip();
        debug_assert!(self.is_empty() || self.columns == columns);
        self.columns = columns;
        self.rows.push(cells);
    }

    /// Removes the column with this heading if all its cells are empty.
    pub(in crate::cli) fn hide_if_empty(&mut self, heading: &str) {
        let Some(index) = self.columns.iter().position(|column| column.0 == heading) else { return };
        if self.rows.iter().all(|cells| cells[index].text.is_empty()) {
            self.columns.remove(index);
            for cells in &mut self.rows {
                cells.remove(index);
            }
        }
    }

    pub(in crate::cli) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the lines of the table. Text columns are truncated so that no line is wider than `width`, where that is
    /// possible.
    pub(in crate::cli) fn render(&self, width: Option<u16>, colours: bool) -> String {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING).force_no_tty().set_truncation_indicator("…");
        // No cell contains this delimiter, so texts are truncated at the edge of the column, and not after a word.
        table.set_delimiter('\0');
        if colours {
            table.enforce_styling().style_text_only();
        }
        if let Some(width) = width {
            table.set_content_arrangement(ContentArrangement::Dynamic).set_width(width);
        }

        table.set_header(self.single_line(&Vec::from_iter(self.columns.iter().map(|column| column.0.into())), width));
        table.add_rows(self.rows.iter().map(|cells| self.single_line(cells, width)));

        let content_widths = table.column_max_content_widths();
        for (index, column) in table.column_iter_mut().enumerate() {
            let gap = if index == 0 { 0 } else { GAP };
            let Column(_, kind) = self.columns[index];
            column.set_padding((gap, 0));
            if kind == Kind::Text && content_widths[index] > MIN_WIDTH {
                column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(gap + MIN_WIDTH)));
            } else {
                column.set_constraint(ColumnConstraint::ContentWidth);
            }
            if kind == Kind::Number {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        table.trim_fmt() + "\n"
    }

    fn single_line(&self, cells: &[Cell], width: Option<u16>) -> Row {
        let mut row = Row::new();
        row.max_height(1);
        for (cell, Column(_, kind)) in cells.iter().zip(&self.columns) {
            let mut max_chars = MAX_CELL_CHARS;
            if *kind == Kind::Text
                && let Some(width) = width
            {
                // comfy-table wraps the whole text before it drops all lines but the first, which takes quadratic time.
                max_chars = max_chars.min(2 * usize::from(width.max(MIN_WIDTH)));
            }
            row.add_cell(cell.escaped(max_chars));
        }
        row
    }
}

/// Returns names and values, one pair per line. This is not a table, because values such as payloads are never
/// truncated.
pub(super) fn render_key_values(rows: &[(&str, Cell)], colours: bool) -> String {
    let label_width = rows.iter().map(|(name, _)| name.len() + ":".len()).max().unwrap_or_default() + usize::from(GAP);
    let line = |(name, cell): &(&str, Cell)| {
        let mut value = escape(&cell.text);
        if colours && cell.style != Style::Plain {
            value = format!("{}{value}\x1b[0m", cell.style.code()).into();
        }
        let line = format!("{:label_width$}{value}", format!("{name}:"));
        format!("{}\n", line.trim_end_matches(' '))
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table {
        let mut table = Table::default();
        table.row([
            name_cell("queue", "high"),
            number_cell("ready", 7),
            text_cell("error", "it failed\nqueue 9 fine \u{1b}[2J"),
        ]);
        table.row([
            name_cell("queue", "default"),
            number_cell("ready", 1200),
            text_cell("error", Cell::styled("日本語 is wide", Style::Error)),
        ]);
        table
    }

    #[test]
    fn columns_are_aligned_and_a_cell_stays_in_its_line() {
        assert_eq!(
            table().render(None, false),
            "queue    ready  error\n\
             high         7  it failed\\nqueue 9 fine \\u{1b}[2J\n\
             default   1200  日本語 is wide\n"
        );
    }

    #[test]
    fn text_is_cut_to_fit_and_names_are_not() {
        assert_eq!(
            table().render(Some(30), false),
            "queue    ready  error\n\
             high         7  it failed\\nqu…\n\
             default   1200  日本語 is wide\n"
        );
        let narrow = table().render(Some(5), false);
        assert!(narrow.contains("default   1200  日本語 is w…\n"), "{narrow}");
    }

    #[test]
    fn colours_take_no_space() {
        let mut table = Table::default();
        table.row([name_cell("status", Cell::styled("failed", Style::Error)), name_cell("id", "a")]);
        assert_eq!(table.render(None, true), "status  id\n\x1b[38;5;1mfailed\x1b[39m  a\n");
    }

    #[test]
    fn a_huge_cell_is_truncated_in_a_table_and_whole_in_key_values() {
        let huge = "語".repeat(100_000);
        let mut table = Table::default();
        table.row([name_cell("id", "a"), text_cell("reason", &huge)]);
        for width in [None, Some(0), Some(80)] {
            let text = table.render(width, false);
            assert!(text.lines().count() == 2 && text.ends_with("語…\n"), "{width:?}");
        }
        assert!(render_key_values(&[("result", (&huge).into())], false) == format!("result:  {huge}\n"));
    }
}
