//! Sentences, statuses and cells that several pages have. `maud` escapes all text.

use dtq_core::store::StoreError;
use dtq_core::types::{Status, Timestamp};
use maud::{Markup, Render, html};

use crate::text::phrases::{self, date, duration, is_near, minute};
use crate::text::times::absolute;
use crate::web::errors::HttpError;

/// The text of a cell without a value.
pub(super) const NONE: &str = "–";

/// The colour of a sentence. Only problems have one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Severity {
    Plain,
    Warning,
    Bad,
}

impl Severity {
    pub(super) fn class(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Warning => "paused",
            Self::Bad => "failing",
        }
    }
}

/// Returns the first sentence of a page, which answers its question. `facts` are from [`fact`] and [`next`].
pub(super) fn sentence(severity: Severity, headline: &str, detail: &str, facts: Markup) -> Markup {
    html! {
        section.problem.(severity.class()) {
            h1 { b { (headline) } " " (detail) }
            @if !facts.0.is_empty() { dl { (facts) } }
        }
    }
}

pub(super) fn fact(label: &str, value: impl Render) -> Markup {
    html! { dt { (label) } dd { (value) } }
}

/// Returns the buttons below a sentence.
pub(super) fn next(buttons: Markup) -> Markup {
    html! { @if !buttons.0.is_empty() { dt { "Next" } dd.actions { (buttons) } } }
}

/// Returns a part of a page, or a sentence in its place if it could not be read.
pub(super) fn or_notice(what: &str, part: Result<Markup, StoreError>) -> Markup {
    part.unwrap_or_else(|error| html! { p.more.bad { (what) " cannot be shown: " (HttpError::from(error).detail()) } })
}

/// Returns a status with its shape.
pub(super) fn status(status: Status) -> Markup {
    html! { span.status.(status.as_str()) { (status) } }
}

/// Returns the heads of columns with numbers.
pub(super) fn heads(names: &[&str]) -> Markup {
    html! { @for name in names { th.n { (name) } } }
}

/// Returns the start of a text, on one line.
pub(super) fn excerpt(text: &str) -> String {
    text.lines().next().unwrap_or_default().chars().take(160).collect()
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

    pub(super) fn red_if(self, is_bad: bool) -> Self {
        if is_bad { Self { colour: "bad", ..self } } else { self }
    }

    pub(super) fn amber_if(self, is_warning: bool) -> Self {
        if is_warning { Self { colour: "warn", ..self } } else { self }
    }
}

impl Render for Cell {
    fn render(&self) -> Markup {
        let colour = if matches!(self.text.as_str(), "0" | NONE) { "zero" } else { self.colour };
        html! { td.n.(colour).key[self.label.is_some()] data-label=[self.label] title=[&self.tooltip] { (self.text) } }
    }
}
