//! Tasks that ended in every way, to check what remains of them.

use std::time::Duration;

use dtq_core::store::{Report, Transition};
use dtq_core::types::{Delivery, Fraction, Policy, Status};

use crate::{LEASE, World, claim_request, task};

/// Each panics when the store returns an error, or an unexpected reply.
#[allow(clippy::missing_panics_doc, reason = "said once above")]
impl World {
    /// Reports everything that a running task can report: progress 0.5, `a line`, and the checkpoint `[7]`.
    pub async fn report_everything(&self, of: &Delivery) {
        let progress = Some((Fraction::new(0.5), "half".to_owned()));
        let lines = vec!["a line".into()];
        let checkpoint = Some("[7]".into());
        let report = Report { lease: of.lease.clone(), progress, lines, offset: 0, continues_log: false, checkpoint };
        assert_eq!(self.store().report(vec![report]).await.expect("report"), [true]);
    }

    /// Ends tasks in every way, with and without reports, and lets the longest retention pass. Then a worker claims, as
    /// idle workers do.
    pub async fn every_end_and_after(&self, retention: Duration) {
        for status in Status::ALL.into_iter().filter(|status| status.is_terminal()) {
            for reports in [true, false] {
                let new = if status == Status::Failed { task("a").no_dead_letter() } else { task("a") };
                let held = self.running(new.retention(retention).ttl(LEASE)).await;
                if reports {
                    self.report_everything(&held).await;
                }
                self.end_as(&held, status).await;
            }
        }
        self.advance(Policy::DEAD_LETTER_RETENTION + Duration::from_secs(3600));
        self.claim_with(dtq_core::store::Claim { sweep: true, ..claim_request(1) }).await;
    }

    async fn end_as(&self, held: &Delivery, status: Status) {
        match status {
            Status::Succeeded => self.succeed(held).await,
            Status::Cancelled => {
                self.cancel(&held.lease.task_id).await;
                self.settle_to(held, Transition::Release, Status::Cancelled).await;
            }
            Status::Expired => {
                self.snooze(held, LEASE * 2).await;
                self.advance(LEASE);
                assert!(self.claim(1).await.is_empty());
            }
            _ => self.fail(held).await,
        }
    }
}
