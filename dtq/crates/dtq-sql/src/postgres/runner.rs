//! Runs jobs on one connection, and repeats those that are known to have had no effect.

use std::collections::BTreeSet;
use std::time::Instant;

use dtq_core::internal::clock::Clock;
use dtq_core::internal::failpoint;
use dtq_core::store::ClaimKind;
use dtq_core::types::Timestamp;
use tokio_postgres::error::SqlState;

use super::errors::Fault;
use super::pool::{Pool, Turn};
use super::session::{Commit, Session};
use super::stalls;
use crate::engine::job::Job;
use crate::engine::needs::Lock;
use crate::engine::queue_row::Queue;
use crate::engine::transaction::Txn;
use crate::errors::{JobError, JobResult};
use crate::task_format::Head;

/// How often a transaction is repeated after its connection has ended. That of an idle one goes unnoticed until it is used.
const RETRIES: usize = 2;

pub(super) struct Runner<'a> {
    pool: &'a Pool,
    session: Option<Session>,
}

impl<'a> Runner<'a> {
    pub(super) fn new(pool: &'a Pool) -> Self {
        Self { pool, session: None }
    }

    pub(super) fn connect(&mut self) -> JobResult<&Session> {
        let session = match self.session.take() {
            Some(session) => session,
            None => Session::open(&self.pool.target).inspect(|_| self.pool.count_connection(1))?,
        };
        Ok(self.session.insert(session))
    }

    fn disconnect(&mut self) {
        if self.session.take().is_some() {
            self.pool.count_connection(-1);
        }
    }

    /// Runs one read, or any number of writes in one transaction, and replies to them.
    pub(super) fn run(&mut self, mut jobs: Vec<Job>, turn: Turn<'_>) {
        let failure = self.run_with_retries(&mut jobs, Some(&turn)).err();
        if jobs.len() > 1 && failure.as_ref().is_some_and(|error| error.to_error("", "").is_call_specific()) {
            // A failing job must not affect the others.
            for job in jobs {
                let mut alone = vec![job];
                let failure = self.run_with_retries(&mut alone, None).err();
                alone.remove(0).answer(failure.as_ref());
            }
            return;
        }

        // The thread counts as idle before it replies, so that the caller's next call needs no other connection.
        drop(turn);
        let has_open_snapshot = jobs[0].is_read() && failure.is_none();
        jobs.into_iter().for_each(|job| job.answer(failure.as_ref()));
        if has_open_snapshot {
            self.end("COMMIT");
        }
    }

    fn run_with_retries(&mut self, jobs: &mut Vec<Job>, turn: Option<&Turn<'_>>) -> JobResult<()> {
        let pool = self.pool;
        let mut locks = jobs[0].needs.locks.clone();
        let mut retries = 0..RETRIES;
        let began = Instant::now();
        loop {
            let session = self.connect()?;
            let result = match &mut jobs[..] {
                [job] if job.needs.is_one_statement && !session.is_pooled() => {
                    job.run(&mut transaction(pool, session.without_transaction(), Timestamp::default()))
                }
                [job] if job.is_read() => read(pool, session, job),
                _ => write(pool, session, jobs, &locks, turn),
            };
            let fault = match result {
                Ok(()) => {
                    pool.record_success();
                    return Ok(());
                }
                Err(JobError::Postgres(Fault::NeedsLock(lock))) => {
                    locks.insert(lock);
                    continue;
                }
                Err(JobError::Postgres(fault)) => fault,
                Err(error) => {
                    self.end("ROLLBACK");
                    return Err(error);
                }
            };

            if fault.needs_new_connection() || matches!(fault, Fault::Timeout(_) | Fault::InDoubt(_)) {
                self.disconnect();
            }
            self.end("ROLLBACK");
            if fault.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) {
                self.end_stalled(&locks);
                if began.elapsed() < stalls::max_wait(&pool.target.options) {
                    continue;
                }
            }
            // Rows that belong to no queue, such as those of workers, are locked in any order.
            let is_deadlock = fault.code() == Some(&SqlState::T_R_DEADLOCK_DETECTED);
            if !(fault.needs_new_connection() || is_deadlock) || retries.next().is_none() {
                return Err(fault.into());
            }
        }
    }

    fn end_stalled(&mut self, locks: &BTreeSet<Lock>) {
        let Some(session) = &self.session else { return };
        // Behind a pooler, only a transaction has the safe search path.
        session.begin_read();
        if let Err(error) = stalls::end_stalled(session, &self.pool.target, locks) {
            tracing::debug!(?error, "cannot end the session that holds a lock");
        }
        self.end("ROLLBACK");
    }

    fn end(&mut self, command: &str) {
        if self.session.as_ref().is_some_and(|session| session.end(command).is_err()) {
            self.disconnect();
        }
    }
}

impl Drop for Runner<'_> {
    fn drop(&mut self) {
        self.disconnect();
    }
}

fn transaction<'c>(pool: &'c Pool, session: &'c Session, server_time: Timestamp) -> Txn<'c> {
    let now = match &pool.shared.clock {
        Clock::System => server_time,
        Clock::Manual(clock) => clock.now(),
    };
    Txn::new(session, now, &pool.shared)
}

fn read(pool: &Pool, session: &Session, job: &mut Job) -> JobResult<()> {
    session.begin_read();
    job.run(&mut transaction(pool, session, session.now()?))
}

fn write(
    pool: &Pool,
    session: &Session,
    jobs: &mut Vec<Job>,
    locks: &BTreeSet<Lock>,
    turn: Option<&Turn<'_>>,
) -> JobResult<()> {
    let request = |jobs: &[Job]| {
        session.expect_tasks(jobs.iter().map(|job| job.needs.new_tasks).sum());
        session
            .request(&|| jobs.iter().flat_map(|job| &job.needs.tasks).for_each(|&seq| drop(Head::load(session, seq))));
    };
    session.begin_write(locks);
    session.request(&|| locks.iter().filter_map(Lock::queue).for_each(|name| drop(Queue::load(session, name))));
    request(jobs);
    let now = session.now();

    // If the locks were not free in time, these jobs fail too, because they have waited as well.
    let known = jobs.len();
    turn.inspect(|turn| turn.fill(jobs));
    request(&jobs[known..]);

    let mut txn = transaction(pool, session, now?);
    jobs.iter_mut().try_for_each(|job| job.run(&mut txn))?;
    let changes = txn.finish()?;
    for job in &*jobs {
        failpoint::reach(job.operation, "uncommitted");
    }
    if jobs.iter().any(|job| job.operation == ClaimKind::Tasks.operation()) {
        pool.notifier.record_claim(locks, changes.events);
    }
    session.commit(&Commit {
        notification: pool.notifier.payload(&changes).as_deref(),
        confirms_reads: !locks.is_empty() && jobs.iter().any(|job| !job.needs.is_poll),
        on_unlock: &|| {
            turn.inspect(|turn| turn.unlock());
            pool.shared.waiters.notify(&changes);
        },
    })
}
