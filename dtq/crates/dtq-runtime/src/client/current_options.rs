//! The options in the latest definition of a task. They replace the outdated ones in a stored schedule.

use std::sync::Arc;

use dtq_core::store::{Store, StoreError};
use dtq_core::types::{FailureHandler, OwnOptions, Policy, Priority, ScheduleSpec};
use serde::Deserialize;

use crate::task::definition::TaskDef;

/// Part of a task's definition.
#[derive(Deserialize)]
pub(crate) struct CurrentOptions {
    priority: u8,
    #[serde(flatten)]
    pub(crate) policy: Policy,
    on_failure: Option<FailureHandler>,
    period_argument: Option<String>,
}

impl CurrentOptions {
    pub(crate) fn of(def: &TaskDef) -> Self {
        let on_failure = def.failure_handler().map(Arc::unwrap_or_clone);
        Self {
            priority: def.priority,
            policy: def.stored_policy(),
            on_failure,
            period_argument: def.period_argument().map(Into::into),
        }
    }

    /// Returns the options that the most recently started worker has stored, if they are readable.
    pub(crate) async fn stored(store: &dyn Store, task: &str) -> Result<Option<Self>, StoreError> {
        Ok(store.definitions(Some(task)).await?.remove(task).and_then(|json| serde_json::from_str(&json).ok()))
    }

    /// Replaces the options of a schedule, except those that its call has set.
    pub(crate) fn apply_to(&self, spec: &mut ScheduleSpec) {
        fn inherit<T>(option: &mut T, current: T, is_own: bool) {
            if !is_own {
                *option = current;
            }
        }
        let Some(own) = spec.own_options else { return };
        let policy = &mut spec.policy;
        inherit(&mut spec.priority, Priority::new(self.priority).unwrap_or_default(), own.priority);
        inherit(&mut policy.max_attempts, self.policy.max_attempts, own.max_attempts || policy.workflow);
        inherit(&mut policy.max_crashes, self.policy.max_crashes, own.max_crashes);
        inherit(&mut policy.ttl, self.policy.ttl, own.ttl);
        inherit(&mut policy.retention, self.policy.retention, own.retention);
        inherit(&mut policy.keeps_record, self.policy.keeps_record, own.retention);
        inherit(&mut policy.dead_letter, self.policy.dead_letter, own.dead_letter);
        spec.on_failure = self.on_failure.clone().map(Arc::new);
        spec.period_argument.clone_from(&self.period_argument);
    }
}

/// Gives a schedule the options that only the call of an `earlier` one has set.
pub(super) fn keep_options_of_call(spec: &mut ScheduleSpec, earlier: &ScheduleSpec) {
    let ScheduleSpec { priority, policy, .. } = *earlier;
    let on_failure = spec.on_failure.as_deref().cloned();
    CurrentOptions { priority: priority.level(), policy, on_failure, period_argument: spec.period_argument.clone() }
        .apply_to(spec);
    spec.own_options = spec.own_options.zip(earlier.own_options).map(|(new, old)| OwnOptions {
        priority: new.priority || old.priority,
        max_attempts: new.max_attempts || old.max_attempts,
        max_crashes: new.max_crashes || old.max_crashes,
        ttl: new.ttl || old.ttl && spec.period_argument.is_none(),
        retention: new.retention || old.retention,
        dead_letter: new.dead_letter || old.dead_letter,
    });
    spec.policy.timeout = spec.policy.timeout.or(policy.timeout);
    spec.group = spec.group.take().or_else(|| earlier.group.clone());
    if spec.metadata.is_empty() {
        spec.metadata = earlier.metadata.clone();
    }
}
