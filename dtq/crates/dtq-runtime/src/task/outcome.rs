//! Outcomes: what a handler returns, and how the attempt ends.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dtq_core::internal::codec;
use dtq_core::store::Suspension;
use dtq_core::types::task_error::{Directive, IntoTaskError, TaskError};
use dtq_core::types::{ErrorKind, Failure, binary};
use serde::Serialize;

use crate::context::completion::check_result_size;
use crate::secret::Secret;

/// How an attempt ended, as [middleware](crate::App::middleware) sees it. A [`TaskError`](crate::TaskError) converts
/// into it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum AttemptOutcome {
    /// Succeeded, with the result as JSON; `None` for a result without data.
    Succeeded(Option<Bytes>),
    /// Failed or requested a retry, after the backoff or a delay of its own.
    #[non_exhaustive]
    Retry {
        /// The delay that the handler set, which the cap of the backoff does not limit.
        after: Option<Duration>,
        /// The error.
        failure: Failure,
    },
    /// Snoozed: the task runs again without using an attempt.
    Snooze(Duration),
    /// An external service rate-limited the task. See [`TaskError::rate_limited`].
    #[non_exhaustive]
    RateLimited {
        /// The length of the cooldown for the tasks with this name, or of this group.
        delay: Duration,
        /// The error.
        failure: Failure,
    },
    /// A [workflow](crate::Flow) is waiting for a step, a signal or a timer.
    Suspend(Suspended),
    /// Dropped by the handler, with the reason.
    Drop(String),
    /// Failed permanently, without a retry.
    Failed(Failure),
    /// How each task of a batch ended, in their order.
    Batch(Vec<Self>),
}

/// What a suspended workflow waits for. Middleware passes it on unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suspended(pub(crate) Box<Suspension>);

impl AttemptOutcome {
    /// Turns a result of more than `limit` bytes into a permanent failure, because the store might reject it.
    pub(crate) fn limit_result(self, limit: usize) -> Self {
        if let Self::Succeeded(Some(result)) = &self
            && let Err(message) = check_result_size(result, limit)
        {
            return Self::Failed(Failure::new(ErrorKind::Unencodable, message));
        }
        self
    }

    /// Returns the error of a failed attempt. The task may run again.
    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Retry { failure, .. } | Self::RateLimited { failure, .. } | Self::Failed(failure) => Some(failure),
            Self::Succeeded(_) | Self::Snooze(_) | Self::Suspend(_) | Self::Drop(_) | Self::Batch(_) => None,
        }
    }

    /// Like [`failure`](Self::failure), but also returns the errors of the individual tasks in a batch.
    pub fn failures(&self) -> impl Iterator<Item = &Failure> {
        let each = if let Self::Batch(each) = self { each } else { std::slice::from_ref(self) };
        each.iter().filter_map(Self::failure)
    }

    pub(crate) fn timed_out(task: &'static str, limit: Duration) -> Self {
        let setting = super::config::cite_timeout(task, limit);
        let message = format!("ran longer than its timeout of {}{setting}", humantime::format_duration(limit));
        Self::Retry { after: None, failure: Failure::new(ErrorKind::Timeout, message) }
    }

    /// Drops the errors that the handler returned, and keeps their messages. A message that middleware made too long
    /// is truncated.
    pub(crate) fn drop_originals(&mut self) {
        self.map_errors(&str::to_owned);
    }

    /// Replaces each error message with the text that `change` returns for it.
    pub(crate) fn map_errors(&mut self, change: &impl Fn(&str) -> String) {
        match self {
            Self::Retry { failure, .. } | Self::RateLimited { failure, .. } | Self::Failed(failure) => {
                *failure = Failure::new(failure.kind, change(&failure.message));
            }
            Self::Drop(reason) => *reason = change(reason),
            Self::Batch(each) => each.iter_mut().for_each(|outcome| outcome.map_errors(change)),
            Self::Succeeded(_) | Self::Snooze(_) | Self::Suspend(_) => {}
        }
    }

    /// Creates [`AttemptOutcome::Retry`].
    pub const fn retry(after: Option<Duration>, failure: Failure) -> Self {
        Self::Retry { after, failure }
    }

    /// Creates [`AttemptOutcome::RateLimited`].
    pub const fn rate_limited(delay: Duration, failure: Failure) -> Self {
        Self::RateLimited { delay, failure }
    }
}

/// Types that a task function may return.
///
/// The trait is implemented for `()`, [`Result`], common standard types, and every type that implements
/// [`TaskOutput`].
#[diagnostic::on_unimplemented(
    message = "a task cannot return `{Self}` directly",
    label = "not a valid return type for a task",
    note = "return it in a `Result`, such as `Result<{Self}, TaskError>`",
    note = "or mark your own type: `impl dtq::TaskOutput for {Self} {{}}`"
)]
pub trait TaskReturn {
    /// The result type, which [`Handle::result`](crate::Handle::result) returns.
    type Output;
    /// The error type. It must implement [`IntoTaskError`](crate::IntoTaskError).
    type Error;

    /// Converts the returned value into a result or an error.
    ///
    /// # Errors
    /// Returns the error that the handler returned.
    fn into_result(self) -> Result<Self::Output, Self::Error>;
}

/// Marks a type that a task may return directly, without a `Result` around it.
///
/// ```
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Summary { lines: u64 }
/// impl dtq::TaskOutput for Summary {}
///
/// #[dtq::task]
/// fn summarise(text: String) -> Summary {
///     Summary { lines: text.lines().count() as u64 }
/// }
/// ```
// The messages equal those of `TaskReturn`, because the compiler may report either trait for the same mistake.
#[diagnostic::on_unimplemented(
    message = "a task cannot return `{Self}` directly",
    label = "not a valid return type for a task",
    note = "return it in a `Result`, such as `Result<{Self}, TaskError>`",
    note = "or mark your own type: `impl dtq::TaskOutput for {Self} {{}}`"
)]
pub trait TaskOutput: Serialize + Send + 'static {}

/// The error type of a task that returns no `Result`.
#[derive(Debug, thiserror::Error)]
pub enum NoError {}

#[diagnostic::do_not_recommend]
impl<T: TaskOutput> TaskReturn for T {
    type Output = T;
    type Error = NoError;

    fn into_result(self) -> Result<T, NoError> {
        Ok(self)
    }
}

impl<T, E> TaskReturn for Result<T, E> {
    type Output = T;
    type Error = E;

    fn into_result(self) -> Self {
        self
    }
}

/// The error for a handler written by hand that awaits although it is a plain function.
pub(crate) fn not_ready() -> AttemptOutcome {
    AttemptOutcome::Failed(Failure::new(ErrorKind::Error, "a handler whose definition is `blocking` must not await"))
}

/// Converts the return value of a handler into the end of the attempt.
pub fn settled<T: Storable, E: IntoTaskError>(returned: Result<T, E>) -> AttemptOutcome {
    match returned.map(|value| value.stored()) {
        Ok(Ok(bytes)) => AttemptOutcome::Succeeded(bytes),
        Ok(Err(error)) => AttemptOutcome::Failed(Failure::new(ErrorKind::Unencodable, format!("result: {error}"))),
        Err(error) => error.into_task_error().into(),
    }
}

/// Converts the return value of a handler for a task with `permanent_if = rule`. When `rule` returns true, a failure
/// is permanent, even if it asks for a retry.
pub fn permanent_if<T: Storable, E: IntoTaskError>(returned: Result<T, E>, rule: fn(&E) -> bool) -> AttemptOutcome {
    settled(returned.map_err(|error| classify(error, rule)))
}

pub(crate) fn classify<E: IntoTaskError>(error: E, is_permanent: fn(&E) -> bool) -> TaskError {
    let is_permanent = is_permanent(&error);
    let error = error.into_task_error();
    // The other directives, such as a snooze, do not mean that the task has failed.
    let is_failure = matches!(error.directive(), Directive::Retry | Directive::RetryAfter(_));
    if is_permanent && is_failure { error.into_permanent() } else { error }
}

/// Ends an attempt with an error.
impl From<TaskError> for AttemptOutcome {
    fn from(error: TaskError) -> Self {
        let directive = error.directive();
        let failure = |kind| Failure::of_error(kind, error);
        match directive {
            Directive::Permanent => Self::Failed(failure(ErrorKind::Permanent)),
            Directive::Retry => Self::Retry { after: None, failure: failure(ErrorKind::Error) },
            Directive::RetryAfter(delay) => Self::Retry { after: Some(delay), failure: failure(ErrorKind::Error) },
            Directive::MissingKey => Self::Retry { after: None, failure: failure(ErrorKind::MissingKey) },
            Directive::Cancel => Self::Drop(failure(ErrorKind::Cancelled).message),
            Directive::Snooze(delay) => Self::Snooze(delay),
            Directive::RateLimited(delay) => Self::RateLimited { delay, failure: failure(ErrorKind::RateLimited) },
        }
    }
}

/// A result that can be stored.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the result of a task: it is not `Serialize`",
    label = "a task's result is stored, so this type and all its fields must be `Serialize`",
    note = "derive it where the type is defined: `#[derive(serde::Serialize, serde::Deserialize)]`",
    note = "return `()` when the result is not needed"
)]
pub trait Storable {
    /// Encodes the result; `None` for a result without data.
    ///
    /// # Errors
    /// Returns the error of the type's `Serialize`, or an error when JSON cannot represent the value.
    fn stored(&self) -> Result<Option<Bytes>, String>;
}

// `Serialize` is not a supertrait, because the compiler would then report it instead of this trait's message.
#[diagnostic::do_not_recommend]
impl<T: Serialize> Storable for T {
    fn stored(&self) -> Result<Option<Bytes>, String> {
        codec::encode_result(self)
    }
}

macro_rules! plain_outputs {
    ($($type:ty),* $(,)?) => { $(impl TaskOutput for $type {})* };
}

plain_outputs! {
    (), bool, char, String, PathBuf, SystemTime, u8, u16, u32, u64, u128, usize,
    i8, i16, i32, i64, i128, isize, f32, f64, Duration,
    serde_json::Value, binary::Bytes,
}

impl<T: Serialize + Send + 'static> TaskOutput for Secret<T> {}
impl<T: TaskOutput> TaskOutput for Option<T> {}
impl<T: TaskOutput> TaskOutput for Box<T> {}
impl<T: TaskOutput> TaskOutput for Vec<T> {}
impl<T: TaskOutput> TaskOutput for VecDeque<T> {}
impl<T: TaskOutput> TaskOutput for BTreeSet<T> {}
impl<T: TaskOutput, S: Send + 'static> TaskOutput for HashSet<T, S> {}
impl<K: TaskOutput, V: TaskOutput> TaskOutput for BTreeMap<K, V> {}
impl<K: TaskOutput, V: TaskOutput, S: Send + 'static> TaskOutput for HashMap<K, V, S> {}

macro_rules! tuple_outputs {
    ($(($($name:ident)*))*) => { $(impl<$($name: TaskOutput),*> TaskOutput for ($($name,)*) {})* };
}

tuple_outputs! { (A) (A B) (A B C) (A B C D) (A B C D E) (A B C D E F) (A B C D E F G) (A B C D E F G H) }
