//! The items at the root of `dtq`.

pub use dtq_core::schedule::{Recurrence, RecurrenceError};
pub use dtq_core::store::{ActionOutcome, EventQuery, PruneReport, StoreError, StoreWarning};
pub use dtq_core::types::binary::Bytes;
pub use dtq_core::types::task_error::{BoxError, ClassifiedError, IntoTaskError, ResultExt, TaskError};
pub use dtq_core::types::{Idempotency, Period, UNLIMITED_ATTEMPTS, UniqueMode};

pub use crate::admin::{DecodeError, RowPage, TaskList, TaskRow};
pub use crate::client::{
    ActionCall, Call, CallMany, Calls, Client, ClientLimits, ClientScope, EnqueueError, Group, Handle, KeyLookup,
    NewSchedule, Queue, ResultError, ScheduleError, ScheduleInfo, SchedulePage, Schedules, Update, Watch,
};
pub use crate::context::Context;
pub use crate::context::once::{OnceFuture, OnceValue};
#[cfg(feature = "task-log")]
pub use crate::context::task_log::task_log_layer;
#[cfg(feature = "postgres")]
pub use crate::environment::connect::PostgresOptions;
#[cfg(feature = "redis")]
pub use crate::environment::connect::RedisOptions;
#[cfg(feature = "sqlite")]
pub use crate::environment::connect::{SqliteOptions, Synchronous};
pub use crate::environment::signals::shutdown_signal;
#[doc(hidden)]
pub use crate::guesses::{TestHarness, TestHarness as TestWorker};
pub use crate::registry::RegistryError;
pub use crate::registry::middleware::Next;
pub use crate::secret::{KeyRing, KeyRingError, Secret};
#[cfg(feature = "subscribers")]
pub use crate::subscriber::publisher as publish;
#[cfg(feature = "subscribers")]
pub use crate::subscriber::{
    AckError, Fields, FromJson, FromMessage, Json, Message, Outcome, Subscriber, SubscriberError, SubscriberOutput,
};
pub use crate::task::config::{Config, QueueConfig, TaskConfig};
pub use crate::task::definition::{BatchOptions, StepTask, Task, TaskDef, WorkflowTask};
pub use crate::task::failed_task::FailedTask;
pub use crate::task::implementation::Implementation;
pub use crate::task::outcome::{AttemptOutcome, NoError, Storable, Suspended, TaskOutput, TaskReturn};
pub use crate::task::shared_options::{QueueDef, TaskPolicy};
#[cfg(feature = "sqlite")]
pub use crate::testing::TestApp;
pub use crate::worker::app::App;
pub use crate::worker::services::Shutdown;
pub use crate::worker::{
    Liveness, Readiness, RunningWorker, ShutdownReport, SubscriberStats, Worker, WorkerConfig, WorkerError,
};
pub use crate::workflow::{
    Flow, FlowFuture, HistoryEvent, HistoryEventKind, HistoryEventState, HistoryExport, ReplayError, Signal,
    SignalCall, SignalError, Step, StepError, Steps, WorkflowHistory,
};
#[cfg(any(feature = "postgres", feature = "redis"))]
pub use dtq_core::store::credentials::{Credentials, CredentialsProvider};
