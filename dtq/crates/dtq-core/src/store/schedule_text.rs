//! The stored form of a schedule's definition: JSON with only a hash of the payload.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::internal::canonical;
use crate::types::{
    FailureHandler, Metadata, MissedRunPolicy, OverlapPolicy, OwnOptions, Policy, Priority, ScheduleId, ScheduleSpec,
    Timing, Unique, check_task_name,
};

/// Stands for [`OverlapPolicy::Skip`] beside [`MissedRunPolicy::All`], so that no program skips such a run.
const WAIT: &str = "wait";

/// The stored fields. Unknown fields are ignored, because a newer version may have written them.
#[derive(Serialize, Deserialize)]
struct Text {
    task: String,
    /// The stores compare this instead of the payload, whose text can differ for equal arguments.
    #[serde(default)]
    payload_hash: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    period_argument: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unique: Option<Unique>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cron: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    every_ms: Option<u64>,
    missed: Cow<'static, str>,
    overlap: Cow<'static, str>,
    priority: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(flatten)]
    policy: Policy,
    #[serde(skip_serializing_if = "Option::is_none")]
    own_options: Option<OwnOptions>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_failure: Option<FailureHandler>,
    #[serde(default, skip_serializing_if = "Metadata::is_empty")]
    meta: Metadata,
}

/// Returns the stored form. Equal definitions have equal texts.
pub fn write(spec: &ScheduleSpec) -> String {
    let (cron, zone, every_ms) = spec.timing.parts();
    let waits = (spec.missed, spec.overlap) == (MissedRunPolicy::All, OverlapPolicy::Skip);
    let text = Text {
        task: spec.task.clone(),
        payload_hash: format!("{:016x}", canonical::text_hash(&spec.payload)),
        period_argument: spec.period_argument.clone(),
        unique: spec.unique.clone(),
        cron,
        zone,
        every_ms,
        missed: spec.missed.as_str().into(),
        overlap: if waits { WAIT } else { spec.overlap.as_str() }.into(),
        priority: spec.priority.level(),
        group: spec.group.clone(),
        policy: spec.policy,
        own_options: spec.own_options,
        on_failure: spec.on_failure.as_deref().cloned(),
        meta: spec.metadata.clone(),
    };
    // Cannot fail: the text contains only strings and numbers.
    serde_json::to_string(&text).unwrap_or_default()
}

/// Returns the times of a schedule as a line of [`Schedule::edits`](crate::types::Schedule::edits) has them.
pub fn timing(spec: &ScheduleSpec) -> String {
    // Cannot fail: it contains only strings and numbers.
    serde_json::to_string(&spec.timing).unwrap_or_default()
}

/// Parses the stored form. Returns `None` if this version does not support it.
pub fn read(id: ScheduleId, text: &str, payload: Bytes) -> Option<ScheduleSpec> {
    let text: Text = serde_json::from_str(text).ok()?;
    let timing = match (text.cron, text.every_ms) {
        (Some(expression), None) => {
            Timing::Cron { expression, zone: text.zone.unwrap_or_else(|| Timing::UTC.to_owned()) }
        }
        (None, Some(millis)) => Timing::Every(Duration::from_millis(millis)),
        _ => return None,
    };
    // The task name is shown to users, so it is validated even if another program wrote it.
    check_task_name(&text.task).ok()?;
    Some(ScheduleSpec {
        id,
        timing,
        missed: MissedRunPolicy::ALL.into_iter().find(|one| one.as_str() == text.missed)?,
        overlap: OverlapPolicy::ALL.into_iter().find(|one| one.as_str() == text.overlap.replace(WAIT, "skip"))?,
        task: text.task,
        payload,
        period_argument: text.period_argument,
        unique: text.unique,
        priority: Priority::new(text.priority).ok()?,
        group: text.group,
        on_failure: text.on_failure.map(Arc::new),
        metadata: text.meta,
        policy: text.policy,
        own_options: text.own_options,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(timing: Timing) -> ScheduleSpec {
        ScheduleSpec {
            id: "high:a".parse().unwrap(),
            timing,
            missed: MissedRunPolicy::All,
            overlap: OverlapPolicy::Skip,
            task: "report".into(),
            payload: Bytes::from_static(b"{}"),
            period_argument: Some("day".into()),
            unique: Some(Unique::new("one", crate::types::UniqueMode::UntilFinished)),
            priority: Priority::HIGHEST,
            group: Some("tenant".into()),
            on_failure: Some(Arc::new(FailureHandler::new("alert", "failed"))),
            metadata: Metadata::from_iter([("team", "billing")]),
            policy: Policy { ttl: Some(Duration::from_millis(5)), ..Policy::DEFAULT },
            own_options: Some(OwnOptions { ttl: true, ..OwnOptions::default() }),
        }
    }

    #[test]
    fn a_specification_survives() {
        let cron = Timing::Cron { expression: "*/5 * * * *".into(), zone: "Europe/Berlin".into() };
        for timing in [cron, Timing::Every(Duration::from_millis(1500))] {
            let spec = spec(timing);
            let text = write(&spec);
            assert!(!text.contains('\n'));
            assert_eq!(read(spec.id.clone(), &text, spec.payload.clone()), Some(spec));
        }
    }

    #[test]
    fn what_is_not_understood_is_none() {
        let id: ScheduleId = "a".parse().unwrap();
        let good = write(&spec(Timing::Every(Duration::from_secs(1))));
        for bad in [
            "",
            "{}",
            &good.replace("wait", "maybe"),
            &good.replace("every_ms", "each_ms"),
            &good.replace("report", "\\u001b[2J"),
        ] {
            assert_eq!(read(id.clone(), bad, Bytes::new()), None, "{bad}");
        }
        let newer = good.replace("{\"task\"", "{\"colour\":1,\"task\"");
        assert!(read(id, &newer, Bytes::new()).is_some());
    }
}
