//! The thread that owns the write connection. It runs all pending jobs in one transaction (group commit) and replies
//! after the commit.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use dtq_core::internal::failpoint;

use super::connection::Connection;
use super::locks;
use super::opening::Opening;
use super::other_processes::ChangeDetector;
use crate::database::job::Job;
use crate::errors::{JobError, JobResult};
use crate::transaction::{Shared, Txn};

/// Jobs can join a transaction until it is this old. That is long enough to share one sync, and short enough for other
/// processes.
const GROUP_TIME: Duration = Duration::from_millis(4);
/// The maximum number of jobs in one transaction.
const GROUP_JOBS: usize = 256;
/// The pause after a commit while other processes wait for the lock. They retry up to a millisecond apart.
const YIELD_TIME: Duration = Duration::from_micros(500);

const MOVED: &str = "the file was deleted, moved or replaced while it was open; put it back, or restart this process";

/// A message to the writer thread.
pub(crate) enum Message {
    /// A job to run.
    Job(Job),
    /// A call began to wait: check for commits of other processes.
    Check,
}

impl Message {
    fn job(self) -> Option<Job> {
        match self {
            Self::Job(job) => Some(job),
            Self::Check => None,
        }
    }
}

/// The state of the writer thread.
pub(crate) struct Writer {
    conn: Connection,
    shared: Arc<Shared>,
    detector: ChangeDetector,
    yield_until: Option<Instant>,
}

/// Sends jobs to the writer.
pub(crate) enum WriterHandle {
    Thread(Sender<Message>),
    /// A simulation has no other threads, so its callers run the writer themselves.
    #[cfg(feature = "simulation")]
    Simulated(Box<std::sync::Mutex<Writer>>),
}

impl WriterHandle {
    /// Starts the writer. It ends when the handle is dropped.
    pub(crate) fn start(
        opening: Opening,
        writer: impl FnOnce(Connection) -> Writer + Send + 'static,
    ) -> std::io::Result<Self> {
        #[cfg(feature = "simulation")]
        if dtq_core::internal::simulation::is_active() {
            let conn = opening.into_connection().ok_or(std::io::ErrorKind::ResourceBusy)?;
            return Ok(Self::Simulated(Box::new(writer(conn).into())));
        }
        Writer::spawn(opening, writer).map(Self::Thread)
    }

    /// Drops the message if the writer's thread has ended.
    pub(crate) fn send(&self, message: Message) {
        match self {
            Self::Thread(sender) => drop(sender.send(message)),
            #[cfg(feature = "simulation")]
            Self::Simulated(writer) => {
                if let Some(job) = message.job() {
                    super::simulated::send(writer, job);
                }
            }
        }
    }
}

/// Why a transaction was not committed.
enum Aborted {
    /// One of its jobs failed.
    Job(JobError),
    /// It could not begin or commit.
    Whole(JobError),
}

impl Writer {
    pub(crate) fn new(conn: Connection, shared: Arc<Shared>, is_file: bool) -> Self {
        let detector = ChangeDetector { shared: Arc::clone(&shared), is_file, seen: None };
        Self { conn, shared, detector, yield_until: None }
    }

    /// Starts the thread. It ends when the last sender is dropped.
    fn spawn(
        opening: Opening,
        writer: impl FnOnce(Connection) -> Self + Send + 'static,
    ) -> std::io::Result<Sender<Message>> {
        let (sender, messages) = channel();
        let refuse = |message: Message, fault: &JobError| {
            if let Some(job) = message.job() {
                job.answer(Some(fault));
            }
        };
        let serve = move || {
            if let Some((conn, first)) = opening.first_call(&messages, refuse) {
                writer(conn).serve(first, &messages);
            }
        };
        std::thread::Builder::new().name("dtq-sqlite-write".into()).spawn(serve)?;
        Ok(sender)
    }

    fn serve(mut self, first: Message, messages: &Receiver<Message>) {
        let mut next = Some(first);
        while let Some(message) = next {
            if let Some(first) = message.job() {
                let mut group = vec![first];
                let result = self.transaction(&mut group, Some(messages));
                let is_committed = result.is_ok();
                self.reply_to_all(group, result);
                if is_committed && let Err(error) = self.conn.checkpoint() {
                    tracing::debug!(?error, "checkpoint postponed");
                }
                self.yield_lock();
            }
            self.detector.check(&self.conn.raw);
            next = self.next(messages);
        }
    }

    /// Returns `None` when the last sender is dropped.
    fn next(&self, messages: &Receiver<Message>) -> Option<Message> {
        let Some(interval) = self.detector.check_interval() else { return messages.recv().ok() };
        match messages.recv_timeout(interval) {
            Ok(message) => Some(message),
            Err(RecvTimeoutError::Timeout) => Some(Message::Check),
            Err(RecvTimeoutError::Disconnected) => None,
        }
    }

    fn reply_to_all(&mut self, group: Vec<Job>, result: Result<(), Aborted>) {
        match result {
            Ok(()) => group.into_iter().for_each(|job| job.answer(None)),
            Err(Aborted::Job(_)) if group.len() > 1 => self.run_separately(group),
            Err(Aborted::Job(fault) | Aborted::Whole(fault)) => {
                group.into_iter().for_each(|job| job.answer(Some(&fault)));
            }
        }
    }

    /// Runs each job in its own transaction, so that a failing job does not affect the others.
    fn run_separately(&mut self, group: Vec<Job>) {
        for job in group {
            let (job, failure) = self.run_alone(job);
            job.answer(failure.as_ref());
        }
    }

    /// Runs a job in its own transaction. Returns it with the reason if it was not committed.
    pub(super) fn run_alone(&mut self, job: Job) -> (Job, Option<JobError>) {
        let mut alone = vec![job];
        let aborted = self.transaction(&mut alone, None).err();
        (alone.remove(0), aborted.map(|(Aborted::Job(fault) | Aborted::Whole(fault))| fault))
    }

    /// Runs the group in one transaction. Jobs from `arrivals` can join it.
    fn transaction(&mut self, group: &mut Vec<Job>, arrivals: Option<&Receiver<Message>>) -> Result<(), Aborted> {
        if let Err(fault) = self.begin() {
            // Jobs that arrived in the meantime have waited as long.
            group.extend(arrivals.into_iter().flat_map(Receiver::try_iter).filter_map(Message::job));
            return Err(Aborted::Whole(fault));
        }
        let result = self.run_and_commit(group, arrivals);
        if result.is_err() && !self.conn.raw.is_autocommit() {
            // Some errors roll back automatically, and there is nothing left to do if the rollback fails.
            let _ = self.conn.execute("ROLLBACK", ());
        }
        result
    }

    fn begin(&self) -> JobResult<()> {
        if self.conn.has_moved() {
            return Err(JobError::Unusable(MOVED.into()));
        }
        self.conn.begin()
    }

    fn run_and_commit(&mut self, group: &mut Vec<Job>, arrivals: Option<&Receiver<Message>>) -> Result<(), Aborted> {
        self.conn.check_format().map_err(Aborted::Whole)?;
        let mut txn = Txn::new(&self.conn, self.shared.clock.now(), &self.shared);
        run_group(&mut txn, group, arrivals).map_err(Aborted::Job)?;
        let changes = txn.finish().map_err(Aborted::Job)?;
        if failpoint::ENABLED {
            for job in &*group {
                failpoint::reach(job.operation, "uncommitted");
            }
        }
        self.conn.execute("COMMIT", ()).map_err(Aborted::Whole)?;
        self.shared.waiters.notify(&changes);
        Ok(())
    }

    /// Pauses to let other processes write. Applies for a second after another process held the lock.
    fn yield_lock(&mut self) {
        if locks::were_contended() {
            self.yield_until = Some(Instant::now() + Duration::from_secs(1));
        }
        if self.yield_until.is_some_and(|end| Instant::now() < end) {
            std::thread::sleep(YIELD_TIME);
        }
    }
}

/// Runs the one job in `group`. Then adds and runs jobs from `arrivals`, until none is pending or the group is full.
fn run_group(txn: &mut Txn<'_>, group: &mut Vec<Job>, arrivals: Option<&Receiver<Message>>) -> JobResult<()> {
    let since = Instant::now();
    let mut next = 0;
    loop {
        group[next].run(txn)?;
        next += 1;
        let Some(arrivals) = arrivals else { return Ok(()) };
        if next >= GROUP_JOBS || since.elapsed() >= GROUP_TIME {
            return Ok(());
        }
        match arrivals.try_iter().find_map(Message::job) {
            Some(job) => group.push(job),
            None => return Ok(()),
        }
    }
}
