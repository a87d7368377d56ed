//! One connection to the server, for a thread that may block.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, ready, try_join_all};
use futures_util::{FutureExt, TryStreamExt};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Error, RowStream};

use super::datum::Datum;
use super::errors::Fault;
use super::pipeline::{Batch, Rows};
use super::statement::Statement;
use super::url::Target;
use dtq_postgres::connection::tls;

const CANCEL_TIMEOUT: Duration = Duration::from_millis(500);

/// What to send.
#[derive(Clone, Copy)]
pub(super) enum Request<'a> {
    /// Statements without parameters and results.
    Script(&'a str),
    Batch(&'a Batch),
    /// A statement outside of a transaction whose failure does not matter.
    Optional(&'a Batch),
}

/// The reply to a request.
#[derive(Default)]
pub(super) struct Reply {
    /// The rows of each run.
    pub(super) results: Vec<Rows>,
    pub(super) changed: usize,
}

/// The fault of a round trip.
pub(super) struct Failure {
    pub(super) fault: Fault,
    /// The request that is known to have failed. `None` if any of them may have run.
    pub(super) request: Option<usize>,
}

pub(super) struct Wire {
    /// By the address of the statement, and whether this is its batch form.
    prepared: RefCell<HashMap<(*const Statement, bool), tokio_postgres::Statement>>,
    pub(super) client: Client,
    /// The payloads of notifications, and finally the reason why the connection has ended.
    messages: RefCell<UnboundedReceiver<Result<String, Error>>>,
    /// True behind a pooler, where nothing may outlast a transaction: no setting, prepared statement or `LISTEN`.
    pub(super) is_pooled: bool,
    pub(super) timeout: Duration,
    has_timed_out: Cell<bool>,
    tls: tls::Connector,
    /// It is dropped after the client.
    io: Io,
}

/// Does the I/O of a connection while its thread waits.
struct Io(Option<Runtime>);

impl Io {
    fn block_on<T>(&self, timeout: Duration, future: impl Future<Output = Result<T, Error>>) -> Result<T, Fault> {
        let finished = self
            .0
            .as_ref()
            .and_then(|runtime| runtime.block_on(async { tokio::time::timeout(timeout, future).await }).ok());
        Ok(finished.ok_or(Fault::Timeout(timeout))??)
    }
}

impl Drop for Io {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            // This lets the connection say goodbye. A name lookup that hangs must not keep the thread.
            runtime.block_on(tokio::task::yield_now());
            runtime.shutdown_background();
        }
    }
}

impl Wire {
    pub(super) fn connect(target: &Target) -> Result<Self, Fault> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Fault::System)?;
        let io = Io(Some(runtime));
        let (sender, messages) = unbounded_channel();
        let connect = async |config: &tokio_postgres::Config| {
            let (client, mut connection) = config.connect(target.tls.clone()).await?;
            let sender = sender.clone();
            tokio::spawn(async move {
                while let Some(message) = poll_fn(|context| connection.poll_message(context)).await {
                    match message {
                        Ok(AsyncMessage::Notification(notification)) => {
                            drop(sender.send(Ok(notification.payload().to_owned())));
                        }
                        Ok(_) => {}
                        Err(error) => return drop(sender.send(Err(error))),
                    }
                }
            });
            let is_pooled = target.is_pooled(&client).await?;
            Ok((client, is_pooled))
        };
        let (client, is_pooled) =
            target.try_each_host(|config| io.block_on(target.options.connect_timeout, connect(config)))?;
        let timeout = target.options.response_timeout;
        Ok(Self {
            prepared: RefCell::default(),
            client,
            messages: messages.into(),
            is_pooled,
            timeout,
            has_timed_out: Cell::new(false),
            tls: target.tls.clone(),
            io,
        })
    }

    /// Waits for a call of the client.
    pub(super) fn wait<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Fault> {
        self.io.block_on(self.timeout, call).map_err(|fault| match fault {
            // The client knows only that the connection is closed.
            Fault::Driver(error) if error.is_closed() => {
                Fault::Driver(self.messages.borrow_mut().try_recv().ok().and_then(Result::err).unwrap_or(error))
            }
            Fault::Timeout(_) => {
                self.has_timed_out.set(true);
                fault
            }
            fault => fault,
        })
    }

    pub(super) fn run_script(&self, script: &str) -> Result<(), Fault> {
        self.wait(self.client.batch_execute(script))
    }

    /// Waits for the payload of a notification, or for `stop`. Returns `None` after that, or if the connection has ended.
    pub(super) fn next_notification(&mut self, timeout: Duration, stop: impl Future) -> Result<Option<String>, Fault> {
        self.io.block_on(timeout, async {
            tokio::select! {
                biased;
                _ = stop => Ok(None),
                message = self.messages.get_mut().recv() => message.transpose(),
            }
        })
    }

    /// Sends requests without waiting in between, and returns their replies. `on_reply` gets the index of each that succeeds.
    pub(super) fn round_trip(&self, requests: &[Request<'_>], on_reply: &dyn Fn(usize)) -> Result<Vec<Reply>, Failure> {
        self.prepare(requests).map_err(|fault| Failure { fault, request: Some(0) })?;

        let mut pending: Vec<LocalBoxFuture<'_, _>> = Vec::new();
        for (index, &request) in requests.iter().enumerate() {
            // The first poll queues the request. If that fails, a later COMMIT must not be sent.
            let mut reply = self.send(request).boxed_local();
            pending.push(match (&mut reply).now_or_never() {
                None => reply,
                Some(Ok(done)) => ready(Ok(done)).boxed_local(),
                Some(Err(error)) => return Err(Failure { fault: error.into(), request: Some(index) }),
            });
        }

        let receive = |(index, reply): (usize, _)| {
            let reply = match self.wait(reply) {
                Ok(reply) => reply,
                Err(fault) if fault.is_from_server() && matches!(requests[index], Request::Optional(_)) => {
                    Reply::default()
                }
                Err(fault) => return Err(Failure { request: fault.is_from_server().then_some(index), fault }),
            };
            on_reply(index);
            Ok(reply)
        };
        pending.into_iter().enumerate().map(receive).collect()
    }

    /// Prepares the statements that this connection has not run yet, in one round trip.
    fn prepare(&self, requests: &[Request<'_>]) -> Result<(), Fault> {
        let mut new = HashMap::new();
        for request in requests.iter().filter(|_| !self.is_pooled) {
            if let Request::Batch(batch) | Request::Optional(batch) = request
                && !self.prepared.borrow().contains_key(&batch.key())
            {
                new.insert(batch.key(), (batch.text(), batch.types()));
            }
        }
        if !new.is_empty() {
            let prepared =
                self.wait(try_join_all(new.values().map(|(text, types)| self.client.prepare_typed(text, types))))?;
            self.prepared.borrow_mut().extend(new.keys().copied().zip(prepared));
        }
        Ok(())
    }

    async fn send(&self, request: Request<'_>) -> Result<Reply, Error> {
        let batch = match request {
            Request::Script(script) => return self.client.batch_execute(script).await.map(|()| Reply::default()),
            Request::Batch(batch) | Request::Optional(batch) => batch,
        };
        let params = batch.params();
        let params = params.iter().map(|param| &**param as &dyn ToSql);
        let prepared = self.prepared.borrow().get(&batch.key()).cloned();
        let rows = match prepared {
            Some(statement) => self.client.query_raw(&statement, params).await?,
            None => self.client.query_typed_raw(batch.text(), params.zip(batch.types())).await?,
        };
        batch.read_reply(rows).await
    }
}

/// A commit that waits for a replica would keep its server process even after the socket is closed.
impl Drop for Wire {
    fn drop(&mut self) {
        if self.has_timed_out.get() {
            // If the server cannot be reached, there is nothing left to do.
            let _ = self.io.block_on(CANCEL_TIMEOUT, self.client.cancel_token().cancel_query(self.tls.clone()));
        }
    }
}

impl Batch {
    fn has_arrays(&self) -> bool {
        self.runs.len() > 1
    }

    fn key(&self) -> (*const Statement, bool) {
        (Rc::as_ptr(&self.statement), self.has_arrays())
    }

    fn text(&self) -> &str {
        self.statement.batch_text.as_ref().filter(|_| self.has_arrays()).unwrap_or(&self.statement.text)
    }

    fn types(&self) -> Vec<Type> {
        self.runs[0].iter().map(|datum| datum.wire_type(self.has_arrays())).collect()
    }

    fn params(&self) -> Vec<Box<dyn ToSql + '_>> {
        let param = |index: usize| -> Box<dyn ToSql + '_> {
            match &self.runs[..] {
                [only] => Box::new(&only[index]),
                runs => Box::new(runs.iter().map(|run| &run[index]).collect::<Vec<_>>()),
            }
        };
        (0..self.runs[0].len()).map(param).collect()
    }

    async fn read_reply(&self, rows: RowStream) -> Result<Reply, Error> {
        let mut rows = std::pin::pin!(rows);
        let mut results = vec![Vec::new(); self.runs.len()];
        while let Some(row) = rows.try_next().await? {
            let run = if self.has_arrays() { row.try_get::<_, i64>(row.len() - 1)? as usize - 1 } else { 0 };
            results[run].push((0..row.len()).map(|column| row.try_get(column)).collect::<Result<Vec<Datum>, _>>()?);
        }
        Ok(Reply { results, changed: rows.rows_affected().unwrap_or(0) as usize })
    }
}
