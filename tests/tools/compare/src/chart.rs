//! Draws figures as horizontal bars, for the documentation.

use std::fmt::Write;

use crate::table::rounded;

const WIDTH: usize = 720;
const TITLE_HEIGHT: usize = 44;
const BAR_HEIGHT: usize = 28;
const BARS_LEFT: f64 = 100.0;
const LONGEST_BAR: f64 = 530.0;

/// Returns an SVG image with a panel for each title. A panel has a bar for each name, and highlights the first.
pub(crate) fn svg(names: &[&str], panels: &[(&str, Vec<f64>)]) -> Result<String, std::fmt::Error> {
    let panel_height = TITLE_HEIGHT + names.len() * BAR_HEIGHT;
    let height = panels.len() * panel_height + 16;
    let mut svg = String::new();
    writeln!(svg, r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}">"#)?;
    writeln!(
        svg,
        "<style>text {{ font: 14px system-ui, sans-serif; fill: #1f2328 }} .title {{ font-weight: 600 }}</style>"
    )?;
    writeln!(svg, r#"<rect width="100%" height="100%" fill="white"/>"#)?;

    for (panel, (title, values)) in panels.iter().enumerate() {
        let top = panel * panel_height + TITLE_HEIGHT;
        writeln!(svg, r#"<text class="title" x="16" y="{}">{title}</text>"#, top - 14)?;
        let largest = values.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
        for (row, (name, value)) in names.iter().zip(values).enumerate() {
            let y = top + row * BAR_HEIGHT;
            let length = LONGEST_BAR * value / largest;
            let color = if row == 0 { "#0969da" } else { "#afb8c1" };
            writeln!(svg, r#"<text x="16" y="{}">{name}</text>"#, y + 15)?;
            writeln!(svg, r#"<rect x="{BARS_LEFT}" y="{y}" width="{length:.0}" height="20" fill="{color}"/>"#)?;
            writeln!(svg, r#"<text x="{:.0}" y="{}">{}</text>"#, BARS_LEFT + length + 8.0, y + 15, rounded(*value))?;
        }
    }
    Ok(svg + "</svg>\n")
}
