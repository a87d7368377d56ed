//! The steps of a workflow, in the order of their calls.

use maud::{Markup, html};

use crate::internal::phrases::{count, number};
use crate::web::dashboard::parts::excerpt;
use crate::workflow::HistoryEvent;

/// The number of steps that are shown: the latest ones.
const MAX_STEPS: usize = 100;

pub(super) fn section(steps: &[HistoryEvent]) -> Markup {
    let earlier = steps.len().saturating_sub(MAX_STEPS);
    html! {
        @if !steps.is_empty() {
            section.section {
                h2 { "Steps" }
                ol.steps {
                    @if earlier > 0 { li { p { (count(earlier as u64, "earlier step")) } } }
                    @for step in &steps[earlier..] { (item(step)) }
                }
            }
        }
    }
}

fn item(step: &HistoryEvent) -> Markup {
    let is_unfinished = step.ended < step.tasks;
    html! {
        li.failed[step.failed > 0].unfinished[is_unfinished] {
            p {
                b { (step.name) }
                @if step.tasks != 1 { span.unit { (number(step.ended.into())) " of " (number(step.tasks.into())) } }
            }
            @if let Some(error) = &step.error {
                small { (excerpt(&error.to_string())) }
            } @else if is_unfinished {
                small { "not finished" }
            }
        }
    }
}
