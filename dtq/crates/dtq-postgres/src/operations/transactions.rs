//! The client's side of transactions.sql.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use dtq_core::internal::{boxed, lock};
use dtq_core::store::remote::{action_fields, audit, cancel_reason, encode_entry, encode_signal_key, without_nulls};
use dtq_core::store::{
    ChangeRefusal, HistoryEntry, KeyConflict, QueueFull, Result, Selection, SignalOutcome, TaskAction,
    TransactionOutcome, TransactionRequest, TransactionStore,
};
use dtq_core::types::{Actor, Lease, NewTask, QueueName, TaskId};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::claim::lease_json;
use super::enqueue::call_json;
use crate::json::{self, merge, object};
use crate::{PostgresStore, schema};

/// The pause between background lookups of the store's identity.
const LOOKUP_PAUSE: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
#[serde(untagged)]
enum Reply {
    Accepted,
    Enqueued { enqueued: Vec<TaskId> },
    KeyConflict { index: usize, owner: TaskId, conflict: KeyConflict },
    Full { full: Depth },
    ExpiresFirst { expires_first: IgnoredAny },
    Unchangeable { unchangeable: ChangeRefusal },
    NotSent { signal: SignalOutcome, id: Option<TaskId> },
}

#[derive(Deserialize)]
struct Depth {
    depth: u64,
    limit: u32,
}

/// What all statements of a store have in common.
#[derive(Default)]
pub(crate) struct Cache {
    statement: OnceLock<&'static str>,
    identity: OnceLock<String>,
    first_lookup: tokio::sync::OnceCell<()>,
    /// Locked during a lookup in the background.
    later_lookup: Arc<tokio::sync::Mutex<()>>,
}

impl PostgresStore {
    /// Returns the store's identity, with which `submit` detects a transaction in the database of another store.
    ///
    /// It is looked up in the background, because the transaction may hold the last connection of a pooler.
    fn identity_if_known(&self) -> Option<&String> {
        let cache = &self.for_transactions;
        if cache.identity.get().is_none()
            && let Ok(guard) = cache.later_lookup.clone().try_lock_owned()
        {
            let store = self.clone();
            self.io.handle.spawn(boxed(async move {
                store.look_up_identity().await;
                drop(store);
                tokio::time::sleep(LOOKUP_PAUSE).await;
                drop(guard);
            }));
        }
        cache.identity.get()
    }

    async fn look_up_identity(&self) {
        if let Ok(identity) = self.call("identity", Value::Null).send().await {
            self.for_transactions.identity.get_or_init(|| identity);
        }
    }
}

#[async_trait]
impl TransactionStore for PostgresStore {
    fn table_check(&self) -> Option<(&'static str, String)> {
        // In a database with another name, the store is probably the wrong one, which only its identity can show.
        const SQL: &str = "SELECT marker FROM pg_catalog.json_to_record($1::pg_catalog.text::pg_catalog.json) \
                           AS own (database pg_catalog.name, marker pg_catalog.text) \
                           WHERE database = pg_catalog.current_database()
                             AND pg_catalog.to_regproc(marker) IS NOT NULL";
        if self.for_transactions.identity.get().is_some() {
            return None;
        }
        Some((SQL, object! { "database": self.target.database(), "marker": self.marker() }.to_string()))
    }

    async fn create_tables(&self) {
        self.for_transactions.first_lookup.get_or_init(|| self.look_up_identity()).await;
    }

    fn statement(&self, queue: &QueueName, request: TransactionRequest) -> (&'static str, String) {
        let store = self.identity_if_known();
        let common =
            object! { "version": schema::VERSION, "store": store, "queue": queue, "test_time": self.test_time() };
        let new_statement = || intern(format!("SELECT {}($1::pg_catalog.text)", self.target.qualify("submit")));
        let sql = self.for_transactions.statement.get_or_init(new_statement);
        (sql, json::encode(&merge(common, request_json(request))))
    }

    fn outcome(&self, queue: &QueueName, reply: &str) -> Result<TransactionOutcome> {
        Ok(match json::decode(reply).map_err(|error| self.corrupt("submit", error))? {
            Reply::Accepted => TransactionOutcome::Accepted,
            Reply::Enqueued { enqueued } => TransactionOutcome::Enqueued(enqueued),
            Reply::KeyConflict { index, owner, conflict } => TransactionOutcome::KeyConflict(index, owner, conflict),
            Reply::ExpiresFirst { expires_first: IgnoredAny } => TransactionOutcome::ExpiresFirst,
            Reply::Full { full: Depth { depth, limit } } => {
                TransactionOutcome::Full(QueueFull { queue: queue.clone(), depth, limit })
            }
            Reply::Unchangeable { unchangeable } => TransactionOutcome::Unchangeable(unchangeable),
            Reply::NotSent { signal: SignalOutcome::Stored, .. } => TransactionOutcome::Accepted,
            Reply::NotSent { signal, id } => TransactionOutcome::NotSent(signal, id),
        })
    }

    async fn has_completed(&self, lease: &Lease) -> Result<Option<bool>> {
        self.call("has_completed", lease_json(lease)).in_queue(lease.task_id.queue()).send().await
    }
}

/// Drivers need static statements. There is one for each schema, so each is kept for the life of the process.
fn intern(sql: String) -> &'static str {
    static KNOWN: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let mut known = lock(&KNOWN);
    let sql = known.get(&*sql).copied().unwrap_or_else(|| sql.leak());
    known.insert(sql);
    sql
}

/// A driver passes only one text, so the attachments are part of the request. They are JSON, and therefore UTF-8.
fn request_json(request: TransactionRequest) -> Value {
    let with_payload =
        |fields, payload: Option<&[u8]>| merge(fields, object! { "payload": payload.map(String::from_utf8_lossy) });
    match request {
        TransactionRequest::Enqueue(tasks) => {
            let call = |task: &NewTask| with_payload(call_json(task), Some(&task.payload));
            object! { "calls": Value::from_iter(tasks.iter().map(call)) }
        }
        TransactionRequest::Cancel(tasks, actor) => {
            audited(&tasks, &TaskAction::Cancel { statuses: Vec::new(), force: false }, &actor)
        }
        TransactionRequest::Change(tasks, changes, actor) => audited(&tasks, &TaskAction::Change(changes), &actor),
        TransactionRequest::Signal(tasks, name, value, key) => {
            let body = object! { "key": key.as_ref().map(encode_signal_key) };
            let action = merge(selection_json(&tasks), object! { "kind": "signal", "body": body });
            with_payload(object! { "action": action }, Some(&encode_entry(&HistoryEntry::Signal { name, value })))
        }
        TransactionRequest::Complete(lease, result) => {
            with_payload(object! { "lease": lease_json(&lease) }, result.as_deref())
        }
    }
}

fn audited(tasks: &Selection, action: &TaskAction, actor: &Actor) -> Value {
    let audit = audit(action.audited_as(), &action.audited_target(describe(tasks)), actor);
    let body =
        merge(without_nulls(action_fields(action)), object! { "reason": cancel_reason(&actor.reason), "audit": audit });
    object! { "action": merge(selection_json(tasks), object! { "kind": body["name"], "body": body }) }
}

/// Returns the columns of `requests` that select tasks.
fn selection_json(tasks: &Selection) -> Value {
    match tasks {
        Selection::Id(id) => object! { "task": id },
        Selection::Key { names, key, is_unique } => {
            let idempotency_key = if *is_unique { None } else { Some(key) };
            object! { "names": names, "unique_key": key, "idempotency_key": idempotency_key }
        }
        Selection::Group { names, group } => {
            let names = if names.is_empty() { None } else { Some(names) };
            object! { "names": names, "group_name": group }
        }
    }
}

fn describe(tasks: &Selection) -> String {
    let task = |names: &[String]| names.first().map(|name| format!("task:{name} ")).unwrap_or_default();
    match tasks {
        Selection::Id(id) => id.to_string(),
        Selection::Key { names, key, .. } => format!("{}key:{key}", task(names)),
        Selection::Group { names, group } => format!("{}group:{group}", task(names)),
    }
}
