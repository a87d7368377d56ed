//! Asks the visitor to confirm the effects that have kept workflows from being requeued.

use std::collections::BTreeMap;

use dtq_runtime::admin::BulkReport;
use dtq_runtime::admin::requeue_guard::RequeueGuard;
use maud::{Markup, html};

use super::visit::Visit;
use crate::web::errors::HttpError;

/// The field with each confirmed effect.
const CONFIRMED: &str = "effect";

/// The field in which a bulk action passes the unconfirmed effects on to its next part.
pub(super) const FOUND: &str = "found";

/// Returns the checks of a requeue, with the effects that the form has confirmed.
pub(super) fn guard(visit: &Visit) -> Result<RequeueGuard, HttpError> {
    Ok(visit.site.requeue_guard(visit.fields.all(CONFIRMED)?))
}

/// The description of each effect, by its confirmation.
pub(super) struct Unconfirmed(BTreeMap<String, String>);

impl Unconfirmed {
    /// Returns the effects that earlier parts of the action have found.
    pub(super) fn so_far(visit: &Visit) -> Self {
        let found =
            visit.fields.iter().filter(|(name, _)| *name == FOUND).filter_map(|(_, value)| value.split_once(' '));
        Self(found.map(|(confirmation, text)| (confirmation.to_owned(), text.to_owned())).collect())
    }

    pub(super) fn add(&mut self, report: &BulkReport) {
        let effects = report.refused.iter().flat_map(|refused| refused.outcome.unconfirmed_effects());
        self.0.extend(effects.map(|effect| (effect.confirmation(), effect.to_string())));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the hidden fields for [`Self::so_far`].
    pub(super) fn fields(&self) -> impl Iterator<Item = (&'static str, String)> {
        self.0.iter().map(|(confirmation, text)| (FOUND, format!("{confirmation} {text}")))
    }

    /// Returns a form that sends `request` to `path` again, with the effects that the visitor has checked.
    pub(super) fn form<'a>(&self, path: &str, request: impl Iterator<Item = (&'a str, &'a str)>) -> Markup {
        html! {
            form.effects method="post" action=(path) {
                // A refusal lists all effects of a workflow, including the confirmed ones, so the checkboxes replace those.
                @for (name, value) in request.filter(|(name, _)| *name != CONFIRMED) {
                    input type="hidden" name=(name) value=(value);
                }
                @for (confirmation, text) in &self.0 {
                    label { input type="checkbox" name=(CONFIRMED) value=(confirmation); " " (text.replace('`', "")) "." }
                }
                button { "Requeue despite the checked effects" }
            }
        }
    }
}
