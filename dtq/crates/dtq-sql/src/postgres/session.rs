//! Transactions on one connection.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dtq_core::types::Timestamp;

use super::errors::Fault;
use super::pipeline::{Batch, Pipeline, Rows, Run};
use super::statement::Statement;
use super::url::Target;
use super::wire::{Failure, Reply, Request, Wire};
use super::{schema, stalls};
use crate::engine::connection::{Connection, Driver, RowSink};
use crate::engine::needs::Lock;
use crate::engine::values::{Params, Value, params};
use crate::errors::JobResult;

/// Takes the locks whose keys are in `?1`, in order, and then reads the clock.
const LOCK: &str =
    "SELECT CAST(floor(date_part('epoch', clock_timestamp()) * 1000) AS bigint), count(pg_advisory_xact_lock(key))
                    FROM unnest(CAST(string_to_array(?1, ' ') AS bigint[])) AS key";

/// Reserves `?2` numbers of the sequence `?1`. `?3` tells the calls of one transaction apart.
const RESERVE: &str = "SELECT nextval((SELECT CAST(?1 AS regclass))) FROM generate_series(1, ?2)";

/// How many numbers are reserved at once for tasks that a job has not announced.
const SPARE_NUMBERS: usize = 32;

/// A queue outruns its statistics, so these leave the planner only index scans and nested loops.
const PLANNER_SETTINGS: [&str; 10] = [
    "enable_seqscan = off",
    "enable_bitmapscan = off",
    "enable_hashjoin = off",
    "enable_mergejoin = off",
    "enable_material = off",
    "enable_memoize = off",
    "enable_sort = off",
    "jit = off",
    "max_parallel_workers_per_gather = 0",
    "plan_cache_mode = force_generic_plan",
];

/// How long plans are kept. One that was made for an empty table may be slow once that has grown.
const PLAN_LIFETIME: Duration = Duration::from_secs(5);

/// A connection to a database that has the store's tables.
pub(super) struct Session {
    wire: Wire,
    target: Arc<Target>,
    /// What each transaction must set, because the connection is pooled.
    local_settings: String,
    statements: RefCell<HashMap<String, Rc<Statement>>>,
    planned_at: Cell<Instant>,
    transaction: RefCell<Transaction>,
    /// While queries are fetched ahead: whether one has not arrived yet.
    has_missed: Cell<Option<bool>>,
}

#[derive(Default)]
struct Transaction {
    is_open: bool,
    /// The script that begins it, until that is sent.
    begin: Option<String>,
    locks: BTreeSet<Lock>,
    pipeline: Pipeline,
    task_numbers: VecDeque<i64>,
    /// The numbers that are requested but not read yet: how many, and the total until then.
    reservations: VecDeque<(usize, usize)>,
    reserved: usize,
}

/// How a transaction that may have written is committed.
pub(super) struct Commit<'a> {
    /// The payload of a notification for other processes.
    pub(super) notification: Option<&'a str>,
    /// True if the reply depends on what the transaction has read. That must then be on disk, even if it has written nothing.
    pub(super) confirms_reads: bool,
    /// Called as soon as the locks are free.
    pub(super) on_unlock: &'a dyn Fn(),
}

impl Session {
    /// Connects, and creates the tables if they are missing.
    pub(super) fn open(target: &Arc<Target>) -> JobResult<Self> {
        let wire = Wire::connect(target)?;
        schema::ensure(&wire, target)?;

        let mut local_settings = String::new();
        if wire.is_pooled {
            local_settings = settings(target, "SET LOCAL");
        } else {
            wire.run_script(&settings(target, "SET"))?;
        }
        Ok(Self {
            wire,
            target: Arc::clone(target),
            local_settings,
            statements: RefCell::default(),
            planned_at: Instant::now().into(),
            transaction: RefCell::default(),
            has_missed: Cell::default(),
        })
    }

    /// Returns true if the timeouts and the search path apply only within transactions.
    pub(super) fn is_pooled(&self) -> bool {
        self.wire.is_pooled
    }

    /// Lets each of the next statements commit by itself.
    pub(super) fn without_transaction(&self) -> &Self {
        self.transaction.take();
        self
    }

    /// Begins a transaction that reads one snapshot. It is sent with the first query.
    pub(super) fn begin_read(&self) {
        self.begin("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;", &BTreeSet::new());
    }

    /// The same for a transaction that takes locks.
    pub(super) fn begin_write(&self, locks: &BTreeSet<Lock>) {
        // Each statement needs a new snapshot, which includes what the previous holder of a lock has written.
        self.begin("BEGIN ISOLATION LEVEL READ COMMITTED;", locks);
    }

    fn begin(&self, begin: &str, locks: &BTreeSet<Lock>) {
        // A transaction that needs another lock is rolled back in the same round trip.
        let rollback = if self.transaction.borrow().is_open { "ROLLBACK;" } else { "" };
        let mut begin = [rollback, begin, &self.local_settings].concat();
        if !self.wire.is_pooled && self.planned_at.get().elapsed() > PLAN_LIFETIME {
            self.planned_at.set(Instant::now());
            begin.push_str("DISCARD PLANS;");
        }
        self.transaction.replace(Transaction {
            is_open: true,
            begin: Some(begin),
            locks: locks.clone(),
            ..Transaction::default()
        });
        self.request(&|| drop(self.now()));
    }

    /// Returns the server's time when the transaction got its locks.
    pub(super) fn now(&self) -> JobResult<Timestamp> {
        let keys = self.target.lock_keys(&self.transaction.borrow().locks);
        Connection::query_one(self, LOCK, [keys], |row| row.get(0).map(Timestamp::from_millis))
    }

    /// Adds the first queries of `reads` to the next round trip. Returns false if all results are known already.
    pub(super) fn request(&self, reads: &dyn Fn()) -> bool {
        self.has_missed.set(Some(false));
        reads();
        self.has_missed.take() == Some(true)
    }

    /// Reserves the numbers of new tasks with the next round trip. That is under the locks, so that they increase within each queue.
    pub(super) fn expect_tasks(&self, count: usize) {
        if count > 0 {
            let mut transaction = self.transaction.borrow_mut();
            transaction.reserved += count;
            let reservation = (count, transaction.reserved);
            transaction.reservations.push_back(reservation);
            drop(transaction);
            self.request(&|| drop(self.numbers_of(reservation)));
        }
    }

    /// Sends the remaining statements, and commits.
    ///
    /// The commit itself is asynchronous, so that the locks are free while the disk and the replicas work. A second, tiny
    /// transaction then commits with the server's durability, which covers all earlier ones. A pooler might run that on another
    /// server, so there the first commit waits.
    pub(super) fn commit(&self, Commit { notification, confirms_reads, on_unlock }: &Commit<'_>) -> JobResult<()> {
        let has_writes = self.has_changes();
        let Transaction { mut pipeline, locks, .. } = self.transaction.take();
        let is_asynchronous = !self.wire.is_pooled && !locks.is_empty() && (has_writes || *confirms_reads);
        let batches = pipeline.take();
        // Within the transaction, a notification would hold a lock of the whole server until the commit is on disk.
        let notify =
            notification.map(|payload| self.batch("SELECT pg_notify(?1, ?2)", params![self.target.channel(), payload]));
        let flush = self.batch("SELECT setval(CAST(?1 AS regclass), 1)", [self.target.qualify("flushes")]);

        let mut requests: Vec<_> = batches.iter().map(Request::Batch).collect();
        if self.wire.is_pooled && *confirms_reads && !has_writes {
            requests.push(Request::Batch(&flush));
        }
        let commit = requests.len();
        requests.push(Request::Script(if is_asynchronous {
            "SET LOCAL synchronous_commit = off; COMMIT"
        } else {
            "COMMIT"
        }));
        if !self.wire.is_pooled {
            requests
                .extend(notify.iter().map(Request::Optional).chain(is_asynchronous.then_some(Request::Batch(&flush))));
        }

        match self.round_trip(&requests, &|index| {
            if index == commit {
                on_unlock();
            }
        }) {
            Ok(_) => {}
            Err(Failure { fault, request: Some(index) }) if index < commit => return Err(fault.into()),
            Err(Failure { fault, .. }) => return Err(Fault::InDoubt(Box::new(fault)).into()),
        }
        if let Some(notify) = notify.filter(|_| self.wire.is_pooled) {
            // If this fails, the other processes find the change at their next check.
            let _ = self.round_trip(&[Request::Batch(&notify)], &|_| ());
        }
        Ok(())
    }

    /// Ends a transaction with `ROLLBACK`, or one that has only read with `COMMIT`.
    pub(super) fn end(&self, command: &str) -> JobResult<()> {
        self.transaction.take();
        Ok(self.wire.run_script(command)?)
    }

    fn numbers_of(&self, (count, total): (usize, usize)) -> JobResult<Vec<i64>> {
        Connection::query_all(self, RESERVE, params![self.target.qualify("tasks_seq_seq"), count, total], |row| {
            row.get(0)
        })
    }

    fn bind(&self, sql: &str, params: &[Value<'_>]) -> (Rc<Statement>, Run) {
        let mut statements = self.statements.borrow_mut();
        let statement = statements.get(sql).cloned().unwrap_or_else(|| {
            let statement = Rc::new(Statement::new(sql, params.len(), &self.target.quoted_schema()));
            statements.insert(sql.to_owned(), Rc::clone(&statement));
            statement
        });
        (statement, params.iter().map(|&value| value.into()).collect())
    }

    fn batch(&self, sql: &str, params: impl Params) -> Batch {
        let (statement, run) = self.bind(sql, params.values().as_ref());
        Batch::new(statement, vec![run])
    }

    fn round_trip(&self, requests: &[Request<'_>], on_reply: &dyn Fn(usize)) -> Result<Vec<Reply>, Failure> {
        self.target.options.round_trips.fetch_add(1, Ordering::Relaxed);
        self.wire.round_trip(requests, on_reply)
    }

    /// Sends the pipeline. Returns the reply to its last write.
    fn flush(&self) -> JobResult<Reply> {
        let mut transaction = self.transaction.borrow_mut();
        let (begin, batches) = (transaction.begin.take(), transaction.pipeline.take());
        let requests: Vec<_> =
            begin.as_deref().map(Request::Script).into_iter().chain(batches.iter().map(Request::Batch)).collect();
        let replies = self.round_trip(&requests, &|_| ()).map_err(|failure| failure.fault)?;

        let mut last_write = Reply::default();
        for (batch, reply) in batches.into_iter().zip(replies.into_iter().skip(begin.is_some().into())) {
            if batch.statement.is_write {
                last_write = reply;
            } else {
                transaction.pipeline.receive(batch, reply.results);
            }
        }
        Ok(last_write)
    }

    fn write_now(&self, statement: &Rc<Statement>, run: Run) -> JobResult<Reply> {
        self.check_may_write()?;
        self.transaction.borrow_mut().pipeline.add_last(statement, run);
        self.flush()
    }

    fn check_may_write(&self) -> JobResult<()> {
        if self.has_missed.get().is_some() { Err(Fault::NotFetched.into()) } else { Ok(()) }
    }

    fn read(&self, statement: &Rc<Statement>, run: &Run) -> JobResult<Rc<Rows>> {
        let request = || self.transaction.borrow_mut().pipeline.request(statement, run);
        if let Some(rows) = request() {
            return Ok(rows);
        }
        if self.has_missed.get().is_some() {
            self.has_missed.set(Some(true));
            return Err(Fault::NotFetched.into());
        }
        self.flush()?;
        Ok(request().ok_or(Fault::NotFetched)?)
    }
}

impl Driver for Session {
    fn defer(&self, sql: &str, params: &[Value<'_>]) -> JobResult<()> {
        self.check_may_write()?;
        let (statement, run) = self.bind(sql, params);
        self.transaction.borrow_mut().pipeline.add(&statement, run);
        Ok(())
    }

    fn change(&self, sql: &str, params: &[Value<'_>]) -> JobResult<usize> {
        let (statement, run) = self.bind(sql, params);
        Ok(self.write_now(&statement, run)?.changed)
    }

    fn query(&self, sql: &str, params: &[Value<'_>], sink: RowSink<'_>) -> JobResult<()> {
        let (statement, run) = self.bind(sql, params);
        let rows = if statement.is_write {
            Rc::new(self.write_now(&statement, run)?.results.concat())
        } else {
            self.read(&statement, &run)?
        };
        rows.iter().try_for_each(|row| sink(row))
    }

    fn fetch_ahead(&self, reads: &dyn Fn()) -> JobResult<()> {
        if self.has_missed.get().is_some() {
            // An outer call sends the queries.
            reads();
            return Ok(());
        }
        while self.request(reads) {
            self.flush()?;
        }
        Ok(())
    }

    fn require(&self, lock: Lock) -> JobResult<()> {
        if self.transaction.borrow().locks.contains(&lock) { Ok(()) } else { Err(Fault::NeedsLock(lock).into()) }
    }

    fn next_task_number(&self) -> JobResult<i64> {
        loop {
            if let Some(number) = self.transaction.borrow_mut().task_numbers.pop_front() {
                return Ok(number);
            }
            let reservation = self.transaction.borrow_mut().reservations.pop_front();
            match reservation {
                Some(reservation) => self.transaction.borrow_mut().task_numbers = self.numbers_of(reservation)?.into(),
                None => self.expect_tasks(SPARE_NUMBERS),
            }
        }
    }

    fn has_changes(&self) -> bool {
        self.transaction.borrow().pipeline.has_writes()
    }

    /// Autovacuum does this.
    fn shrink(&self) -> JobResult<bool> {
        Ok(false)
    }
}

/// Returns a script that applies the settings with `SET` or `SET LOCAL`.
fn settings(target: &Target, set: &str) -> String {
    let millis = |duration: Duration| duration.as_millis().clamp(1, i32::MAX as u128);
    let options = &target.options;
    let own = [
        "search_path = pg_catalog".to_owned(),
        // The server gives up first, so that the caller knows that nothing was applied.
        format!("lock_timeout = {}", millis(stalls::lock_timeout(options))),
        format!("statement_timeout = {}", millis(options.response_timeout / 10 * 9)),
        // These end the transaction of a frozen process: the second one if it has stopped reading a long reply.
        format!("idle_in_transaction_session_timeout = {}", millis(options.stall_timeout)),
        format!("tcp_user_timeout = {}", millis(options.stall_timeout)),
        // By default, the server would keep the connections of a lost machine for two hours.
        "tcp_keepalives_idle = 10".to_owned(),
        "tcp_keepalives_interval = 2".to_owned(),
    ];
    own.iter().map(String::as_str).chain(PLANNER_SETTINGS).map(|setting| format!("{set} {setting};")).collect()
}
