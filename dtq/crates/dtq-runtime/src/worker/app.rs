//! The set-up of a worker: shared state, and tasks and subscribers that are registered explicitly.

use std::future::Future;

#[cfg(feature = "subscribers")]
use dtq_core::types::SubscriberDef;
use dtq_core::types::task_error::IntoTaskError;

use super::services::{Service, Shutdown};
use super::subscriptions::Subscribers;
use crate::context::Context;
use crate::context::shared_state::States;
use crate::outbox::Outbox;
use crate::registry::middleware::{Middleware, Next};
use crate::registry::redaction::ErrorRedaction;
use crate::registry::{Registration, Registry, RegistryError, linked};
#[cfg(feature = "subscribers")]
use crate::subscriber::{Subscriber, SubscriberRegistration};
use crate::task::implementation::Implementation;
use crate::task::outcome::AttemptOutcome;

/// The set-up of a worker: its shared state, middleware and outboxes.
///
/// A [`#[dtq::main]`](https://docs.rs/dtq/latest/dtq/attr.main.html) function receives an `App` to fill in. If you
/// start a [`Worker`](crate::Worker) yourself, create one with [`App::new`]. You do not normally list tasks here,
/// because every task and subscriber that is linked into the program is registered automatically.
///
/// The linker omits a library crate that nothing refers to, along with its tasks. Write `use the_crate as _;` to keep
/// it.
///
/// # Examples
/// ```
/// use dtq::prelude::*;
///
/// struct Settings {
///     sender: String,
/// }
///
/// #[dtq::task]
/// async fn welcome(#[state] settings: &Settings, user: u64) {
///     println!("mail from {} to user {user}", settings.sender);
/// }
///
/// // Keeping the set-up in a function lets tests share it, through `TestApp::setup`.
/// fn set_up(app: &mut App) {
///     app.state(Settings { sender: "shop@example.com".into() });
/// }
/// ```
#[derive(Debug, Default)]
pub struct App {
    states: States,
    middleware: Middleware,
    redaction: ErrorRedaction,
    explicit: Vec<Registration>,
    /// Tasks that are registered only if no other has their name.
    fallbacks: Vec<Registration>,
    subscribers: Subscribers,
    outboxes: Vec<Outbox>,
    pub(super) services: Vec<Service>,
    only_explicit: bool,
}

impl App {
    /// Creates an empty app. A worker also runs all tasks and subscribers that are linked into the program.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds shared state for handlers that take `#[state]` of this type. A worker refuses to start with two values of
    /// the same type.
    ///
    /// An `Arc<T>` or a `Box<T>` also serves handlers that take `&T`. For `#[state] mailer: &dyn Mailer`, call
    /// `app.state::<Arc<dyn Mailer>>(Arc::new(smtp))`.
    pub fn state<T: Send + Sync + 'static>(&mut self, value: T) -> &mut Self {
        self.states.put(value);
        self
    }

    /// Runs a function around every attempt of every task, for example to measure it or to report its error. The first
    /// function that is added is the outermost.
    ///
    /// The function must call [`Next::run`] to run the task, and usually returns what that returns. It may also return
    /// a different outcome, such as an error, without running the task.
    /// [`Failure::error`](dtq_core::types::Failure::error) has the original error of a failed attempt. The future of
    /// the function is dropped one second after the timeout of the attempt, or together with that of a cancelled task.
    ///
    /// ```
    /// use std::time::Instant;
    /// use dtq::{Context, AttemptOutcome, Next};
    ///
    /// async fn timing(ctx: Context, next: Next) -> AttemptOutcome {
    ///     let began = Instant::now();
    ///     let ended = next.run().await;
    ///     let error = ended.failure().map(|failure| failure.message.as_str());
    ///     tracing::info!(elapsed = ?began.elapsed(), error, "{} ended", ctx.task());
    ///     ended
    /// }
    ///
    /// # fn set_up(app: &mut dtq::App) {
    /// app.middleware(timing);
    /// # }
    /// ```
    pub fn middleware<F>(&mut self, function: impl Fn(Context, Next) -> F + Send + Sync + 'static) -> &mut Self
    where
        F: Future<Output = AttemptOutcome> + Send + 'static,
    {
        self.middleware.add(function);
        self
    }

    /// Adds a function that redacts the error message of each attempt before the worker logs, traces or stores it. This
    /// covers tasks, workflows, subscribers and the rows of an outbox. [Middleware](App::middleware) still sees the
    /// original message.
    ///
    /// The panics of handlers are then no longer printed to standard error. They are logged and stored like other
    /// errors. A message is truncated to 4,096 bytes before the function sees it. If the function panics, the whole
    /// message is withheld.
    ///
    /// ```
    /// # fn set_up(app: &mut dtq::App) {
    /// app.redact_errors(|message| match message.split_once("token=") {
    ///     Some((before, _)) => format!("{before}token=[redacted]"),
    ///     None => message.to_owned(),
    /// });
    /// # }
    /// ```
    pub fn redact_errors(&mut self, function: impl Fn(&str) -> String + Send + Sync + 'static) -> &mut Self {
        self.redaction.add(function);
        self
    }

    /// Runs a [relay](crate::outbox::Relay) in the worker, which enqueues the rows that transactions commit to the
    /// [outbox](crate::outbox) of this database. `database` is the connection pool of a driver that
    /// [`driver!`](crate::driver) names.
    ///
    /// Give the relay its own pool with three connections, because it falls behind if it has to wait for a pool that
    /// your tasks or requests keep busy. It enqueues to all queues. Call this once for each database that has an
    /// outbox.
    #[cfg(feature = "outbox")]
    pub fn outbox<M: 'static>(&mut self, database: impl crate::outbox::Database<M>) -> &mut Self {
        self.outboxes.push(Outbox::new(database));
        self
    }

    /// Runs a future beside the worker, such as a web server, and drains it with the worker. `name` identifies it in
    /// the log.
    ///
    /// The function is called when the worker starts, so commands and tests do not run it. It must return soon after
    /// its [`Shutdown`] completes, and is dropped at the end of the drain timeout. If it returns an error or panics,
    /// the `worker` command shuts down and exits with code 1. If you start the worker yourself, watch
    /// [`service_failed`](crate::RunningWorker::service_failed).
    ///
    /// ```
    /// # async fn serve_until(_: impl Future<Output = ()>) -> std::io::Result<()> { Ok(()) }
    /// # fn set_up(app: &mut dtq::App) {
    /// app.service("http", |shutdown| serve_until(shutdown));
    /// # }
    /// ```
    pub fn service<F, E>(&mut self, name: &'static str, start: impl FnOnce(Shutdown) -> F + Send + 'static) -> &mut Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: IntoTaskError,
    {
        let run = async |shutdown| start(shutdown).await.map_err(E::into_task_error);
        self.services.push(Service::new(name, Box::new(|shutdown| Box::pin(run(shutdown)))));
        self
    }

    /// Registers a task explicitly, for platforms without link-time registration. A task that is also linked
    /// in is registered once. For a declared task, name the function that implements it.
    pub fn register<T: Implementation>(&mut self) -> &mut Self {
        self.explicit.push(Registration::of::<T>());
        self
    }

    /// Registers a task unless the program has one with its name.
    #[cfg(feature = "sqlite")]
    pub(crate) fn register_fallback<T: Implementation>(&mut self) {
        self.fallbacks.push(Registration::of::<T>());
    }

    /// Registers a subscriber explicitly, for platforms without link-time registration. A subscriber that is
    /// also linked in is registered once.
    #[cfg(feature = "subscribers")]
    pub fn subscribe<S: Subscriber>(&mut self) -> &mut Self {
        self.subscribers.add(SubscriberRegistration::of::<S>());
        self
    }

    /// Registers a subscriber with options that are only known at run time, such as its source. Call it once for each
    /// message source.
    ///
    /// The compiler checks the options in the attribute. Options that are set here are checked when the worker starts.
    /// `needs_ack` and `blocking` follow from the function's signature, so changing them has no effect.
    #[cfg(feature = "subscribers")]
    pub fn subscribe_with<S: Subscriber>(&mut self, options: impl FnOnce(&mut SubscriberDef)) -> &mut Self {
        let mut subscriber = SubscriberRegistration::of::<S>();
        options(&mut subscriber.def);
        subscriber.def.needs_ack = S::DEF.needs_ack;
        subscriber.def.blocking = S::DEF.blocking;
        self.subscribers.add(subscriber);
        self
    }

    /// Ignores linked tasks and subscribers, and uses only those that are registered explicitly.
    pub fn only_registered(&mut self) -> &mut Self {
        self.only_explicit = true;
        self
    }

    /// Returns the shared state that was added so far.
    #[cfg(feature = "sqlite")]
    pub(crate) fn states(&self) -> States {
        self.states.clone()
    }

    pub(crate) fn subscribers(&self) -> Subscribers {
        self.subscribers.resolve(!self.only_explicit)
    }

    /// Splits the app into its parts, after checking that it provides the shared state of every task.
    pub(crate) fn checked(self) -> Result<(Registry, Subscribers, States), RegistryError> {
        let registry = self.registry()?;
        let subscribers = self.subscribers();
        registry.check_state(&self.states)?;
        Ok((registry, subscribers, self.states))
    }

    /// Registers a function under a definition that the simulator has generated.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn register_as<T: Implementation>(&mut self, def: &crate::task::definition::TaskDef) -> &mut Self {
        self.explicit.push(Registration { def: *def, ..Registration::of::<T>() });
        self
    }

    /// Returns the tasks of this program.
    ///
    /// # Errors
    /// See [`RegistryError`].
    #[doc(hidden)]
    pub fn registry(&self) -> Result<Registry, RegistryError> {
        let mut tasks: Vec<Registration> = Vec::new();
        if !self.only_explicit {
            tasks.extend(linked::tasks());
        }
        tasks.extend_from_slice(&self.explicit);
        for fallback in &self.fallbacks {
            if tasks.iter().all(|task| task.def.name != fallback.def.name) {
                tasks.push(*fallback);
            }
        }

        let registry = match Registry::of(tasks) {
            // A worker without tasks is valid if it has other work.
            Err(RegistryError::Empty) if !self.subscribers().is_empty() || !self.outboxes.is_empty() => {
                Registry::default()
            }
            registry => registry?,
        };
        Ok(registry.with_hooks(&self.middleware, &self.redaction))
    }

    /// Returns the configured outboxes.
    pub(crate) fn outboxes(&self) -> Vec<Outbox> {
        self.outboxes.clone()
    }
}
