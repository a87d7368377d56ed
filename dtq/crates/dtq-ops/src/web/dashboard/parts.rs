//! Headlines, facts, statuses and cells that several pages have. `maud` escapes all text.

use dtq_core::store::StoreError;
use dtq_core::types::{Status, Timestamp};
use maud::{Html, Output, ToHtml, html};

use crate::diagnostics::finding::Level;
use crate::text::phrases::{self, date, duration, is_near, minute};
use crate::text::times::absolute;
use crate::web::errors::HttpError;

/// The text of a cell without a value.
pub(super) const NONE: &str = "–";

/// The number of characters after which a text is cut.
const MAX_EXCERPT: usize = 240;

/// Returns the CSS class for the colour of a level.
pub(super) fn colour(level: Level) -> &'static str {
    match level {
        Level::Problem => "bad",
        Level::Warning => "warn",
        Level::Note | Level::Ok => "",
    }
}

/// Returns the head of a page, which answers its question. `facts` are from [`fact`].
pub(super) fn head(level: Level, headline: &str, facts: Html, buttons: Html) -> Html {
    html! { section.lead { h1.(colour(level)) { (headline) } dl.facts { (facts) } div.actions { (buttons) } } }
}

pub(super) fn fact(label: &str, value: impl ToHtml) -> Html {
    html! { div { dt { (label) } dd { (value) } } }
}

/// Returns a fact that has a line to itself.
pub(super) fn long_fact(label: &str, value: impl ToHtml) -> Html {
    html! { div.long { dt { (label) } dd { (value) } } }
}

/// Returns a text with the parts between backticks as code.
pub(super) fn prose(text: &str) -> Html {
    let parts = if text.matches('`').count().is_multiple_of(2) { text.split('`').collect() } else { vec![text] };
    html! { @for (index, part) in parts.iter().enumerate() { @if index % 2 == 1 { code { (part) } } @else { (part) } } }
}

/// Returns the message of an error. A long one is cut, and opens with a click.
pub(super) fn message(text: &str) -> Html {
    let start = excerpt(text);
    html! {
        @if start == text.trim_end() { span.message { (prose(&start)) } }
        @else { details.message { summary { span { (prose(&start)) } } (prose(text)) } }
    }
}

/// Returns a part of a page, or a sentence in its place if it could not be read.
pub(super) fn or_notice(what: &str, part: Result<Html, StoreError>) -> Html {
    part.unwrap_or_else(|error| html! { p.more.bad { (what) " cannot be shown: " (HttpError::from(error).detail()) } })
}

/// Returns a status with its shape.
pub(super) fn status(status: Status) -> Html {
    html! { span.status.(status.as_str()) { (status) } }
}

/// Returns the heads of columns with numbers.
pub(super) fn heads(names: &[&str]) -> Html {
    html! { @for name in names { th.n { (name) } } }
}

/// Returns the start of a text, on one line.
pub(super) fn excerpt(text: &str) -> String {
    let start: String = text.lines().next().unwrap_or_default().chars().take(MAX_EXCERPT).collect();
    if start.len() < text.trim_end().len() { start + "…" } else { start }
}

/// A cell with a number or a time.
#[derive(Default)]
pub(super) struct Cell {
    text: String,
    tooltip: Option<String>,
    colour: &'static str,
    /// Phones show only cells with a label, which may be empty.
    label: Option<&'static str>,
}

impl Cell {
    pub(super) fn text(text: impl Into<String>) -> Self {
        Self { text: text.into(), ..Self::default() }
    }

    pub(super) fn optional(text: Option<String>) -> Self {
        Self::text(text.unwrap_or_else(|| NONE.into()))
    }

    pub(super) fn number(number: u64) -> Self {
        Self::text(phrases::number(number))
    }

    /// Shows `02:41`, or `14 Dec` for another day.
    pub(super) fn time(at: Option<Timestamp>, now: Timestamp) -> Self {
        let text = at.map(|at| if is_near(at, now) { minute(at, now) } else { date(at) });
        Self { tooltip: at.map(absolute), ..Self::optional(text) }
    }

    /// Shows the time since an instant.
    pub(super) fn age(at: Timestamp, now: Timestamp) -> Self {
        Self { tooltip: Some(absolute(at)), ..Self::text(duration(now.since(at))) }
    }

    pub(super) fn tooltip(self, text: String) -> Self {
        Self { tooltip: Some(text), ..self }
    }

    pub(super) fn on_phones(self, label: &'static str) -> Self {
        Self { label: Some(label), ..self }
    }

    /// Gives it the colour of a finding that it explains, if there is one.
    pub(super) fn coloured(self, level: Option<Level>) -> Self {
        Self { colour: level.map_or("", colour), ..self }
    }
}

impl ToHtml for Cell {
    fn append_html_to(&self, output: &mut Output) {
        let colour = if matches!(self.text.as_str(), "0" | NONE) { "zero" } else { self.colour };
        output.push(html! {
            td.n.(colour).key[self.label.is_some()] data-label=[self.label] title=[&self.tooltip] { (self.text) }
        });
    }
}
