//! Sends the rows of one queue to the store, and decides what happens to each of them in the outbox.
//!
//! A row is *failing* if the store has no receipt for it after a delivery, for example because it is invalid. A failing row is an
//! *obstacle* to the later rows with its [order key](super::order), which must not overtake it.
//!
//! Every row is sent, because it may have a receipt from its first delivery or from another relay. A row that must not be applied
//! now is sent as [`RowAction::Unknown`], which only asks for that receipt.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use dtq_core::internal::boxed;
use dtq_core::store::{
    EnqueueOutcome, MAX_UNREAD_SIGNALS, OutboxRow, Refusal, RelayOutcome, RowAction, SignalOutcome, StoreError,
    WorkflowRef,
};
use dtq_core::types::{DatabaseError, QueueName};
use futures_util::future::BoxFuture;

use super::clocks::Reading;
use super::expiry::SIGNAL_TTL;
use super::order::Order;
use super::resolve::{ResolveError, Resolver};
use super::table::{DueRow, FailingRow, Outbox, RowState};
use crate::client::{Client, enqueue_counts};
use crate::registry::Registry;

/// Why the rows of a queue must all be sent again.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
}

/// A row that the store has answered, or that is invalid.
pub(super) struct Answered {
    pub(super) row: RowState,
    /// Whether the store has a receipt for it.
    pub(super) result: Result<Accepted, Failing>,
}

/// A row that has no receipt.
#[derive(Default)]
pub(super) struct Failing {
    pub(super) reason: String,
    /// Later rows with this key wait for it.
    pub(super) order_key: Option<String>,
    /// True for a signal that has found no workflow in time.
    pub(super) has_expired: bool,
}

/// A row that has a receipt.
pub(super) struct Accepted {
    pub(super) queue: QueueName,
    #[cfg_attr(not(feature = "sqlite"), allow(dead_code, reason = "`TestApp` records the call"))]
    pub(super) action: RowAction,
    pub(super) outcome: RelayOutcome,
}

impl Accepted {
    /// Returns the age of the receipt if it existed before this delivery.
    pub(super) const fn earlier_receipt(&self) -> Option<Duration> {
        match self.outcome {
            RelayOutcome::Repeated { age } => Some(age),
            _ => None,
        }
    }
}

/// The rows of each queue, in order.
pub(super) type RowsByQueue = BTreeMap<QueueName, Vec<DueRow>>;

/// Groups rows by queue. Also returns the rows whose queue name is invalid.
pub(super) fn by_queue(mut rows: Vec<DueRow>) -> (RowsByQueue, Vec<Answered>) {
    rows.sort_by_key(|row| row.state.seq);
    let mut queues = RowsByQueue::new();
    let mut invalid = Vec::new();
    for row in rows {
        match QueueName::new(&row.queue) {
            Ok(queue) => queues.entry(queue).or_default().push(row),
            Err(error) => invalid.push(Answered {
                row: row.state,
                result: Err(Failing { reason: error.to_string(), ..Failing::default() }),
            }),
        }
    }
    (queues, invalid)
}

/// A row that is ready to be sent.
struct Prepared {
    state: RowState,
    /// The error says why the row is invalid.
    action: Result<RowAction, String>,
    order: Option<Order>,
    /// See [`Resolver::precedes_workflow`].
    precedes_workflow: bool,
}

impl Prepared {
    async fn new(resolver: &mut Resolver<'_>, queue: &QueueName, row: DueRow) -> Result<Self, StoreError> {
        let action = unless_outage(resolver.resolve(queue, &row.content, row.state.age).await)?;
        let order = match (&action, &row.content) {
            (Ok(action), _) => resolver.order(queue, action).await,
            (Err(_), Ok(content)) => resolver.order_of_invalid(queue, content).await,
            (Err(_), Err(_)) => Ok(None),
        };
        let precedes_workflow = match &action {
            Ok(action) => unless_outage(resolver.precedes_workflow(queue, action).await)? == Ok(true),
            Err(_) => false,
        };
        Ok(Self { state: row.state, action, order: unless_outage(order)?.unwrap_or_default(), precedes_workflow })
    }

    /// Returns the order key of the rows that this one waits for.
    fn awaited_key(&self) -> Option<&str> {
        let order = self.order.as_ref()?;
        if order.waits { Some(order.key.as_str()) } else { None }
    }
}

/// Separates an outage, which fails the whole delivery (the outer error), from the reason why one row is invalid (the inner one).
fn unless_outage<T>(result: Result<T, ResolveError>) -> Result<Result<T, String>, StoreError> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(ResolveError::Invalid(reason)) => Ok(Err(reason)),
        Err(ResolveError::Store(error)) => Err(error),
    }
}

/// The first failing row with each order key.
struct Obstacles(HashMap<String, FailingRow>);

impl Obstacles {
    /// Reads the failing rows outside of this batch that have an order key of these rows.
    async fn read(outbox: &Outbox, rows: &[Prepared]) -> Result<Self, DatabaseError> {
        let keys =
            rows.iter().filter(|row| row.state.outbox_has_order_keys).filter_map(Prepared::awaited_key).collect();
        let tokens: Vec<_> = rows.iter().map(|row| row.state.token.as_str()).collect();
        let found = outbox.first_failing(&keys, &tokens).await?;
        Ok(Self(found.into_iter().map(|row| (row.order_key.clone(), row)).collect()))
    }

    fn add(&mut self, row: &Prepared) {
        if let Some(order) = &row.order
            && self.0.get(&order.key).is_none_or(|first| row.state.seq < first.seq)
        {
            let first = FailingRow { order_key: order.key.clone(), seq: row.state.seq, token: row.state.token.clone() };
            self.0.insert(order.key.clone(), first);
        }
    }

    /// Returns the token of the row that a row must wait for.
    fn before(&self, row: &Prepared) -> Option<&str> {
        let first = self.0.get(row.awaited_key()?)?;
        if first.seq < row.state.seq { Some(first.token.as_str()) } else { None }
    }
}

/// Sends the rows of a queue in order.
pub(super) fn deliver<'a>(
    outbox: &'a Outbox,
    client: &'a Client,
    registry: &'a Registry,
    queue: &'a QueueName,
    due: Vec<DueRow>,
) -> BoxFuture<'a, Result<Vec<Answered>, DeliveryError>> {
    boxed(async move {
        let mut resolver = Resolver::new(client, registry);
        let mut rows = Vec::with_capacity(due.len());
        for row in due {
            rows.push(Prepared::new(&mut resolver, queue, row).await?);
        }
        let mut obstacles = Obstacles::read(outbox, &rows).await?;
        rows.iter().filter(|row| row.action.is_err()).for_each(|row| obstacles.add(row));

        // To tell which of two merged calls is the later one, the store needs the time of each insert on its own clock.
        let merges = |row: &Prepared| matches!(&row.action, Ok(RowAction::Enqueue(task)) if task.merge_key().is_some());
        let clock =
            if rows.iter().any(merges) { Some(Reading::of_queue(&**client.store(), queue).await?) } else { None };

        let to_send = |row: &Prepared| match &row.action {
            Ok(action) if !row.precedes_workflow && obstacles.before(row).is_none() => OutboxRow {
                token: row.state.token.clone(),
                action: with_position(action.clone(), &row.state, clock),
                order_key: row.awaited_key().map(str::to_owned),
            },
            _ => OutboxRow { token: row.state.token.clone(), action: RowAction::Unknown, order_key: None },
        };
        let outcomes = send(client, queue, rows.iter().map(to_send).collect()).await?;

        let mut answers = Answers { queue, registry, obstacles, without_workflow: HashSet::new() };
        Ok(rows.into_iter().zip(outcomes).map(|(row, outcome)| answers.next(row, outcome)).collect())
    })
}

fn with_position(mut action: RowAction, row: &RowState, clock: Option<Reading>) -> RowAction {
    if let RowAction::Enqueue(task) = &mut action {
        task.origin_mut().row = clock.map(|clock| row.position(clock));
    }
    action
}

/// Returns the reply to each row. If the store rejects the batch, sends the rows one by one to find the cause.
async fn send(
    client: &Client,
    queue: &QueueName,
    rows: Vec<OutboxRow>,
) -> Result<Vec<Result<RelayOutcome, String>>, StoreError> {
    match client.store().relay(queue, rows.clone()).await {
        Err(error) if error.is_call_specific() => {}
        outcomes => return Ok(outcomes?.into_iter().map(Ok).collect()),
    }

    let mut outcomes = Vec::with_capacity(rows.len());
    // The store applies order keys only within one call, so this loop has to keep the order itself.
    let mut refused = HashSet::new();
    for mut row in rows {
        let order_key = row.order_key.take();
        if order_key.as_ref().is_some_and(|key| refused.contains(key)) {
            row.action = RowAction::Unknown;
        }
        let outcome = match client.store().relay(queue, vec![row]).await {
            Err(error) if error.is_call_specific() => Err(error.to_string()),
            outcome => Ok(outcome?.pop().unwrap_or(RelayOutcome::NotApplied)),
        };
        let has_receipt = outcome.as_ref().is_ok_and(|outcome| !outcome.is_refusal());
        if !has_receipt && let Some(key) = order_key {
            refused.insert(key);
        }
        outcomes.push(outcome);
    }
    Ok(outcomes)
}

/// Interprets the store's replies to the rows of a batch, in order.
struct Answers<'a> {
    queue: &'a QueueName,
    registry: &'a Registry,
    obstacles: Obstacles,
    /// The order keys of the signals whose workflow is unknown. The store has not tried the later signals with these keys.
    without_workflow: HashSet<String>,
}

impl Answers<'_> {
    fn next(&mut self, row: Prepared, outcome: Result<RelayOutcome, String>) -> Answered {
        let reason = match outcome {
            Ok(outcome) if !outcome.is_refusal() => {
                let accepted = self.accept(row.action.unwrap_or(RowAction::Unknown), outcome);
                return Answered { row: row.state, result: Ok(accepted) };
            }
            Ok(refusal) => self.explain(&row, &refusal),
            Err(reason) => reason,
        };
        let reason = self.registry.redaction().apply_to(reason);
        self.obstacles.add(&row);
        let has_expired = self.has_expired(&row);
        // An expired signal will not be applied, so later rows need not wait for it.
        let order_key = if has_expired { None } else { row.order.map(|order| order.key) };
        Answered { row: row.state, result: Err(Failing { reason, order_key, has_expired }) }
    }

    /// Returns true for a signal whose workflow is unknown, or has started too long after it.
    fn has_no_workflow(&self, row: &Prepared) -> bool {
        // `explain` records a signal without an order key under its own token.
        let order_key = row.awaited_key().unwrap_or(&row.state.token);
        let was_not_found = row.action.is_ok() && self.without_workflow.contains(order_key);
        row.precedes_workflow || was_not_found
    }

    /// Returns true for a signal that will never be applied. See `expiry.rs`.
    fn has_expired(&self, row: &Prepared) -> bool {
        if row.precedes_workflow {
            return true;
        }
        // After an outage, the row that starts the workflow may be just behind the signal, so the first failure is not final.
        let has_failed_before = row.state.error.is_some();
        self.has_no_workflow(row) && row.state.age >= SIGNAL_TTL && has_failed_before
    }

    fn accept(&self, action: RowAction, outcome: RelayOutcome) -> Accepted {
        if let (RowAction::Enqueue(task), RelayOutcome::Enqueue(outcome)) = (&action, &outcome) {
            match outcome {
                EnqueueOutcome::New(_) => enqueue_counts::add(task, 1),
                EnqueueOutcome::Existing { id, other_arguments: true }
                | EnqueueOutcome::Refused(Refusal::InProgress { id, other_arguments: true }) => {
                    tracing::warn!(task = task.task, existing = %id, "outbox row skipped: a task with different arguments has its key");
                }
                _ => {}
            }
        }
        if let (RowAction::Signal { workflow, name, .. }, RelayOutcome::Signal(SignalOutcome::Finished(status))) =
            (&action, &outcome)
        {
            let workflow = describe(self.queue, workflow);
            tracing::info!(signal = name, workflow, %status, "signal from the outbox ignored: its workflow has ended");
        }
        Accepted { queue: self.queue.clone(), action, outcome }
    }

    /// Returns the error message of a refused row. Also records an unknown workflow, for the later signals to it.
    fn explain(&mut self, row: &Prepared, refusal: &RelayOutcome) -> String {
        if *refusal == RelayOutcome::Signal(SignalOutcome::NotFound) {
            self.without_workflow.insert(row.awaited_key().unwrap_or(&row.state.token).to_owned());
        }
        match (&row.action, refusal) {
            (Err(reason), _) => reason.clone(),
            (Ok(RowAction::Signal { workflow, name, .. }), RelayOutcome::Signal(SignalOutcome::TooMany)) => format!(
                "signal {name:?}: workflow {} has {MAX_UNREAD_SIGNALS} unread signals; the row waits until the workflow reads some",
                describe(self.queue, workflow)
            ),
            (Ok(RowAction::Signal { workflow, name, .. }), _) if self.has_no_workflow(row) => {
                let state = if self.has_expired(row) {
                    "was unknown, and the row has expired; delete it, and send the signal again if it is still needed"
                } else {
                    "is unknown; check the key and the queue, because the row expires five minutes after its insert"
                };
                format!("signal {name:?}: workflow {} {state}", describe(self.queue, workflow))
            }
            _ => format!(
                "it waits for row {}, which is failing and has the same workflow, ordered group or unique key",
                self.obstacles.before(row).unwrap_or_default()
            ),
        }
    }
}

fn describe(queue: &QueueName, workflow: &WorkflowRef) -> String {
    match workflow {
        WorkflowRef::Id(id) => id.to_string(),
        WorkflowRef::Key { names, key } => {
            format!(
                "`{}` with the idempotency key {key:?} in queue {queue:?}",
                names.first().map_or("", String::as_str)
            )
        }
    }
}
