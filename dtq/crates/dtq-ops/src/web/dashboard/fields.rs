//! The fields of queries and forms: reads them, and writes links that have them.

use std::any::Any;
use std::fmt::Display;
use std::num::{IntErrorKind, ParseIntError};
use std::str::FromStr;
use std::sync::Arc;

use dtq_core::types::{QueueName, ScheduleId, TaskId};
use dtq_runtime::admin::bulk::Action;
use dtq_runtime::admin::{ParseFilterError, TaskFilter};
use dtq_runtime::client::Client;
use dtq_runtime::client::named_options::{OfChange, OptionSet};
use dtq_runtime::client::overrides::Overrides;

use crate::web::errors::HttpError;

/// The fields of a query or of a form.
#[derive(Clone)]
pub(super) struct Fields(Arc<[(String, String)]>);

impl Fields {
    pub(super) fn read(encoded: &[u8]) -> Self {
        Self(form_urlencoded::parse(encoded).into_owned().collect())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    /// Returns a field without spaces around it. It is empty if it is missing.
    pub(super) fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default().trim()
    }

    pub(super) fn required<T: FromStr<Err: Display + 'static>>(&self, name: &str) -> Result<T, HttpError> {
        parse(name, self.text(name))
    }

    /// Parses a field unless it is empty.
    pub(super) fn optional<T: FromStr<Err: Display + 'static>>(&self, name: &str) -> Result<Option<T>, HttpError> {
        if self.text(name).is_empty() { Ok(None) } else { self.required(name).map(Some) }
    }

    /// Parses all fields with this name.
    pub(super) fn all<T: FromStr<Err: Display + 'static>>(&self, name: &str) -> Result<Vec<T>, HttpError> {
        self.iter().filter(|(key, _)| *key == name).map(|(_, value)| parse(name, value)).collect()
    }

    /// Parses the field `action` of a form for tasks.
    pub(super) fn action(&self, client: &Client) -> Result<Action, HttpError> {
        let name = self.text("action");
        if name == "change" {
            return Ok(Action::Change(self.new_options()?.to_changes(client)?));
        }
        Action::from_name(name).ok_or_else(|| HttpError::invalid(format!("unknown action {name:?}")))
    }

    /// Parses those fields of a change that are not empty.
    fn new_options(&self) -> Result<Overrides, HttpError> {
        let mut overrides = Overrides::default();
        for option in OfChange::all().filter(|option| !self.text(option.name).is_empty()) {
            (option.set)(&mut overrides, option.kind.value_of(self.text(option.name)))
                .map_err(|error| HttpError::invalid(format!("{}: {error}", option.name)))?;
        }
        Ok(overrides)
    }

    /// Returns the page to show after a form.
    pub(super) fn back(&self) -> String {
        let (page, fields) = split_link(self.text("back"));
        link(page, fields.iter())
    }

    /// Returns the other fields.
    pub(super) fn without(&self, name: &str) -> Self {
        Self(self.0.iter().filter(|(key, _)| key != name).cloned().collect())
    }
}

/// Returns the name and the fields of the page in a link. It is always a page of the dashboard.
pub(super) fn split_link(text: &str) -> (&str, Fields) {
    let (page, query) = text.split_once('?').unwrap_or((text, ""));
    let is_page = !page.is_empty() && page.bytes().all(|byte| byte.is_ascii_lowercase());
    if is_page { (page, Fields::read(query.as_bytes())) } else { ("overview", Fields::read(&[])) }
}

pub(super) fn parse<T: FromStr<Err: Display + 'static>>(name: &str, text: &str) -> Result<T, HttpError> {
    text.parse().map_err(|error: T::Err| match (&error as &dyn Any).downcast_ref().map(ParseIntError::kind) {
        Some(IntErrorKind::InvalidDigit) => HttpError::invalid(format!("{name}: enter a whole number, such as 10")),
        _ => HttpError::invalid(format!("{name}: {error}")),
    })
}

pub(super) fn parse_filter(text: &str) -> Result<TaskFilter, HttpError> {
    text.parse().map_err(|error: ParseFilterError| HttpError::invalid(error.to_string()))
}

/// Returns the link to a page with these fields.
pub(super) fn link<'a>(page: &str, fields: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    if query.is_empty() { page.to_owned() } else { format!("{page}?{query}") }
}

pub(super) fn queue_link(queue: &QueueName) -> String {
    link("queue", [("name", queue.as_str())])
}

pub(super) fn task_link(id: &TaskId) -> String {
    link("task", [("id", id.to_string().as_str())])
}

pub(super) fn tasks_link(filter: &str) -> String {
    link("tasks", [("filter", filter)])
}

pub(super) fn schedule_link(id: &ScheduleId) -> String {
    link("schedule", [("id", id.to_string().as_str())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_form_never_leads_to_another_site() {
        let back = |to: &str| Fields::read(&link("", [("back", to)]).as_bytes()[1..]).back();
        for to in ["", "//example.com", "https://example.com", "javascript:alert(1)", "\\\\a", "../a"] {
            assert_eq!(back(to), "overview", "{to}");
        }
        assert_eq!(back("queue?name=a\nb"), "queue?name=a%0Ab");
    }
}
