//! The store has each secret only in encrypted form. The handlers check that it arrives intact.

use anyhow::ensure;
use dtq::types::Status;

use super::evidence::Evidence;
use crate::servers::KEY_ID;

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let mut examined = 0;
    for (task, _) in evidence.tasks().filter(|(_, design)| design.has_on_failure()) {
        let Some(record) = evidence.record(&task.id) else { continue };
        let payload = String::from_utf8_lossy(&record.payload);
        if !(evidence.may_be_pruned() && record.status != Status::DeadLettered && !payload.contains(&task.key)) {
            let is_encrypted = payload.contains(&format!(r#""$secret":"{KEY_ID}:"#)) && !payload.contains("password");
            ensure!(is_encrypted, "the secret of {} is not encrypted: {payload}", task.id);
            examined += 1;
        }
    }
    Ok(examined)
}

#[cfg(test)]
#[test]
fn an_unencrypted_secret_is_a_problem() {
    use super::story::{Story, design};
    let story = |payload: &'static str| {
        let story = Story::new().accepted("a", 1, design(crate::plan::Feature::OnFailure)).stored(1, Status::Succeeded);
        story.edited(1, |record| record.payload = payload.into())
    };
    story(r#"{"$secret":"swarm:AA"}"#).passes(check);
    story(r#"{"$secret":":AA"}"#).fails(check, "not encrypted");
    story(r#"{"$secret":"swarm:password of a"}"#).fails(check, "not encrypted");
}
