//! Errors of task handlers, and whether they are retried.

use std::any::{type_name, type_name_of_val};
use std::backtrace::Backtrace;
use std::error::Error as StdError;
use std::fmt;
use std::time::Duration;

use super::formatting::forward_fmt;

/// A boxed error that can be sent between threads.
pub type BoxError = Box<dyn StdError + Send + Sync>;

/// The longest delay of [`TaskError::rate_limited`]. It is capped because an external service may send a wrong one.
const MAX_RATE_LIMITED: Duration = Duration::from_secs(24 * 3600);

/// What happens to a task after an error. The default is [`Directive::Retry`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Directive {
    /// Retry after the backoff.
    Retry,
    /// Retry after this time.
    RetryAfter(Duration),
    /// Run again after this time, without using an attempt.
    Snooze(Duration),
    /// See [`TaskError::rate_limited`].
    RateLimited(Duration),
    /// Do not retry.
    Permanent,
    /// End as cancelled.
    Cancel,
    /// See [`ErrorKind::MissingKey`](super::ErrorKind::MissingKey).
    MissingKey,
}

/// A general-purpose error for task functions that also controls whether and when the task is retried.
///
/// Any `std::error::Error`, boxed error, `anyhow::Error` or string converts into it with `?` or `.into()`, and is
/// retried. Like `anyhow::Error`, this type does not implement `std::error::Error` itself, which is what makes that
/// conversion possible.
///
/// | Constructor | The task | Uses an attempt |
/// |---|---|---|
/// | `?`, [`new`](Self::new) | is retried after its [backoff](crate::types::Backoff) | yes |
/// | [`with_backoff`](Self::with_backoff) | is retried after the given delay | yes |
/// | [`permanent`](Self::permanent) | fails at once | yes |
/// | [`cancel`](Self::cancel) | ends as `cancelled` | yes |
/// | [`snooze`](Self::snooze) | runs again after the given delay | no |
/// | [`rate_limited`](Self::rate_limited) | runs again after the delay, which also holds back similar tasks | no |
///
/// # Examples
/// ```
/// use dtq::prelude::*;
///
/// #[dtq::task]
/// fn read_total(path: String) -> Result<u64, TaskError> {
///     // An I/O error may be temporary, so it is retried.
///     let text = std::fs::read_to_string(&path)?;
///     if text.is_empty() {
///         return Err(TaskError::permanent("the file is empty"));
///     }
///     // `ResultExt::permanent` marks the error of a `Result`.
///     Ok(text.trim().parse::<u64>().permanent()?)
/// }
/// ```
pub struct TaskError(Box<Mark>);

impl TaskError {
    /// Creates a retryable error. The task is retried after its backoff if it has attempts left. If the error or one of
    /// its causes is a [`ClassifiedError`], its retry behaviour applies instead.
    pub fn new(error: impl Into<BoxError>) -> Self {
        Self::from_boxed(type_name_of_val(&error), error.into())
    }

    /// Creates a permanent error: the task fails at once, without a retry.
    pub fn permanent(error: impl Into<BoxError>) -> Self {
        Self::new(error).with(Directive::Permanent)
    }

    /// Ends the task as `cancelled`, because its work is no longer needed. There is no retry, no dead letter and no
    /// `on_failure` task. The task's record keeps the reason.
    pub fn cancel(reason: impl Into<BoxError>) -> Self {
        Self::new(reason).with(Directive::Cancel)
    }

    /// Creates a retryable error with its own delay, which replaces the backoff. The task must have attempts left.
    ///
    /// For HTTP status 429, use [`rate_limited`](Self::rate_limited), which uses no attempt.
    pub fn with_backoff(delay: Duration, error: impl Into<BoxError>) -> Self {
        Self::new(error).with(Directive::RetryAfter(delay))
    }

    /// Snoozes the task: it is `delayed`, and runs again after `delay` with the same attempt number. Only a time to
    /// live limits how often it can snooze.
    pub fn snooze(delay: Duration) -> Self {
        let source = Source::Boxed("snoozed".into(), Backtrace::disabled());
        Self(Box::new(Mark { directive: Directive::Snooze(delay), type_name: type_name::<Self>(), source }))
    }

    /// Reports that an external service has rate-limited the task, for example with HTTP status 429.
    ///
    /// For `delay`, which is capped at 24 hours, no worker starts a task of the same group. If the task has no group,
    /// this applies to all tasks with its name, or to its whole queue if it shares the `rate` of that. This task then
    /// runs again ahead of the others, without using up an attempt.
    ///
    /// This *cooldown* begins when the error reaches the store, so a few tasks can still start during that round trip.
    /// The burst of a rate limit refills meanwhile. Resuming the queue or the group ends a cooldown early.
    pub fn rate_limited(delay: Duration, error: impl Into<BoxError>) -> Self {
        Self::new(error).with(Directive::RateLimited(delay.min(MAX_RATE_LIMITED)))
    }

    /// Returns the same error as a permanent one.
    pub fn into_permanent(self) -> Self {
        self.with(Directive::Permanent)
    }

    /// Returns true if this error fails the task without a retry.
    pub fn is_permanent(&self) -> bool {
        self.0.directive == Directive::Permanent
    }

    /// Returns the original error. Use its `downcast_ref` to get the concrete type, and its `source` for the causes.
    pub fn get_ref(&self) -> &(dyn StdError + Send + Sync + 'static) {
        self.0.source.error()
    }

    /// Returns the name of the original error's type, such as `std::io::error::Error` or `anyhow::Error`.
    pub fn type_name(&self) -> &'static str {
        self.0.type_name
    }

    /// Returns where the error became a `TaskError`: at its `?`, or when the task returned it. With the `anyhow`
    /// feature, an `anyhow::Error` keeps its own backtrace.
    ///
    /// It is captured only if `RUST_BACKTRACE` or `RUST_LIB_BACKTRACE` is set, see [`Backtrace::capture`].
    pub fn backtrace(&self) -> &Backtrace {
        match &self.0.source {
            Source::Boxed(_, backtrace) => backtrace,
            #[cfg(feature = "anyhow")]
            Source::Anyhow(error) => error.backtrace(),
        }
    }

    fn with(mut self, directive: Directive) -> Self {
        self.0.directive = directive;
        self
    }

    fn from_boxed(type_name: &'static str, error: BoxError) -> Self {
        match error.downcast::<ClassifiedError>() {
            Ok(classified) => Self(classified.0),
            Err(error) => Self::from_source(type_name, Source::Boxed(error, Backtrace::capture())),
        }
    }

    fn from_source(type_name: &'static str, source: Source) -> Self {
        let outermost_mark = chain(source.error()).find_map(|error| error.downcast_ref::<Mark>());
        Self(Box::new(Mark {
            directive: outermost_mark.map_or(Directive::Retry, |mark| mark.directive),
            type_name,
            source,
        }))
    }

    /// Returns an error for a secret whose encryption key is missing.
    #[doc(hidden)]
    pub fn missing_key(message: String) -> Self {
        Self::new(message).with(Directive::MissingKey)
    }

    /// Returns what the worker does with the task.
    #[doc(hidden)]
    pub fn directive(&self) -> Directive {
        self.0.directive
    }
}

/// Returns an error and its causes.
fn chain<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// Formats the error and its causes, joined by `: `.
impl fmt::Display for TaskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&with_causes(&self.0))
    }
}

/// Formats an error and its causes. Some errors end with the text of their cause, which is then not repeated.
pub fn with_causes(error: &dyn StdError) -> String {
    let mut text = error.to_string();
    // Skip each `Mark`, which repeats the text of the `ClassifiedError` before it.
    for cause in error.source().into_iter().flat_map(chain).filter(|cause| !cause.is::<Mark>()) {
        let cause = format!(": {cause}");
        if !text.ends_with(&cause) {
            text += &cause;
        }
    }
    text
}

impl fmt::Debug for TaskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {self}", self.0.directive)
    }
}

/// Converts every `std::error::Error`, boxed errors, strings and `anyhow::Error`.
impl<E: Into<BoxError> + 'static> From<E> for TaskError {
    fn from(error: E) -> Self {
        #[cfg(feature = "anyhow")]
        let mut error = error;
        // Boxing an `anyhow::Error` would hide its backtrace and the type of its error. The downcast gives only a
        // reference, so the value is swapped for an empty error.
        #[cfg(feature = "anyhow")]
        if let Some(error) = <dyn std::any::Any>::downcast_mut::<anyhow::Error>(&mut error) {
            let error = std::mem::replace(error, anyhow::Error::msg(""));
            return Self::from_source(type_name::<E>(), Source::Anyhow(error));
        }
        Self::new(error)
    }
}

/// Converts the error for tasks that return `anyhow::Error`. The directive is kept.
#[cfg(feature = "anyhow")]
impl From<TaskError> for anyhow::Error {
    fn from(error: TaskError) -> Self {
        Self::new(ClassifiedError::from(error))
    }
}

/// A [`TaskError`] in a form that implements `std::error::Error`.
///
/// [`ResultExt`] and some methods of [`Context`] return it. It keeps its retry behaviour inside any other
/// error that has it in its chain of [sources](StdError::source), such as a boxed error, an `anyhow::Error`, an
/// `eyre::Report`, or an enum of `thiserror` with `#[from]`, `#[source]` or `#[error(transparent)]`. If a chain has
/// several, the outermost one applies.
///
/// A `TaskError` cannot be a source, so do not put one in your own error type. Convert an `eyre::Report` into a
/// `TaskError` with `?`.
///
/// [`Context`]: https://docs.rs/dtq/latest/dtq/struct.Context.html
pub struct ClassifiedError(Box<Mark>);

/// An error with its directive.
///
/// It is the source of a [`ClassifiedError`] and has the same text. A transparent wrapper hides the type of the error
/// that it wraps, but returns the source of that error, so only this type can always be found in a chain.
struct Mark {
    directive: Directive,
    type_name: &'static str,
    source: Source,
}

enum Source {
    Boxed(BoxError, Backtrace),
    #[cfg(feature = "anyhow")]
    Anyhow(anyhow::Error),
}

impl Source {
    fn error(&self) -> &(dyn StdError + Send + Sync + 'static) {
        match self {
            Self::Boxed(error, _) => &**error,
            #[cfg(feature = "anyhow")]
            Self::Anyhow(error) => &**error,
        }
    }
}

/// Error reporters take the type of an error from this text.
impl fmt::Debug for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.source.error(), f)
    }
}

forward_fmt!(Display for Mark => self.source.error());

impl StdError for Mark {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source.error().source()
    }
}

impl From<TaskError> for ClassifiedError {
    fn from(error: TaskError) -> Self {
        Self(error.0)
    }
}

forward_fmt!(Display for ClassifiedError => self.0);

impl fmt::Debug for ClassifiedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {:?}", self.0.directive, self.0)
    }
}

impl StdError for ClassifiedError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        // Retrying is the default, so nothing needs to find it in the chain.
        if self.0.directive == Directive::Retry { self.0.source() } else { Some(&*self.0) }
    }
}

/// Marks the error of a `Result` as permanent, or sets the delay of the retry.
///
/// ```
/// use dtq::prelude::*;
///
/// #[dtq::task]
/// async fn import(row: String) -> Result<u64, TaskError> {
///     let id: u64 = row.parse().permanent()?; // a retry would fail in the same way
///     Ok(id)
/// }
/// ```
pub trait ResultExt<T> {
    /// Marks the error as permanent: the task fails without a retry.
    ///
    /// # Errors
    /// Returns the error of `self`, marked.
    fn permanent(self) -> Result<T, ClassifiedError>;

    /// Marks the error so that the task is retried in `delay`.
    ///
    /// # Errors
    /// Returns the error of `self`, marked.
    fn with_backoff(self, delay: Duration) -> Result<T, ClassifiedError>;
}

impl<T, E: Into<BoxError>> ResultExt<T> for Result<T, E> {
    fn permanent(self) -> Result<T, ClassifiedError> {
        self.map_err(|error| TaskError::permanent(error).into())
    }

    fn with_backoff(self, delay: Duration) -> Result<T, ClassifiedError> {
        self.map_err(|error| TaskError::with_backoff(delay, error).into())
    }
}

/// Error types that a task may return: [`TaskError`], and everything that converts into a [`BoxError`]. That includes
/// the errors of anyhow, eyre and miette.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the error of a task",
    label = "not an error that a task can return",
    note = "implement `std::error::Error` for it (it must be Send + Sync + 'static), or return `dtq::TaskError`",
    note = "a boxed error must be `Send + Sync`: `Box<dyn std::error::Error + Send + Sync>`"
)]
pub trait IntoTaskError {
    /// Converts the error into a [`TaskError`].
    fn into_task_error(self) -> TaskError;
}

#[diagnostic::do_not_recommend]
impl<E: Into<TaskError>> IntoTaskError for E {
    fn into_task_error(self) -> TaskError {
        self.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<u8, TaskError> {
        Ok(text.parse::<u8>().permanent()?)
    }

    #[test]
    fn a_mark_survives_the_question_mark() {
        assert!(parse("x").unwrap_err().is_permanent());
        let boxed: BoxError = "x".parse::<u8>().permanent().unwrap_err().into();
        assert!(boxed.into_task_error().is_permanent());
        let plain: TaskError = "x".parse::<u8>().unwrap_err().into();
        assert!(!plain.is_permanent());
    }

    #[test]
    fn text_and_boxed_errors_convert() {
        assert_eq!(TaskError::from("no order").to_string(), "no order");
        assert_eq!(TaskError::from(format!("no order {}", 17)).to_string(), "no order 17");
        let boxed: BoxError = "x".parse::<u8>().permanent().unwrap_err().into();
        assert!(TaskError::from(boxed).is_permanent());
    }

    #[cfg(feature = "anyhow")]
    #[test]
    fn a_mark_survives_anyhow_and_its_contexts() {
        let error = anyhow::Error::new("x".parse::<u8>().permanent().unwrap_err()).context("row 7");
        let error = TaskError::from(error);
        assert!(error.is_permanent());
        assert_eq!(error.to_string(), "row 7: invalid digit found in string");
        assert!(!TaskError::from(anyhow::anyhow!("busy")).is_permanent());
        let there = anyhow::Error::from(TaskError::permanent("no order"));
        assert!(TaskError::from(there).is_permanent());
    }

    #[derive(Debug, thiserror::Error)]
    enum Wrapper {
        #[error("the import failed")]
        Source(#[source] ClassifiedError),
        #[error("the import failed: {0}")]
        Quoted(#[source] ClassifiedError),
        #[error(transparent)]
        Transparent(ClassifiedError),
        #[error(transparent)]
        Io(std::io::Error),
    }

    fn marked() -> ClassifiedError {
        Err::<(), _>("no row").permanent().unwrap_err()
    }

    #[test]
    fn a_mark_is_found_in_any_wrapper_and_its_text_is_not_repeated() {
        for (wrapper, text) in [
            (Wrapper::Source(marked()), "the import failed: no row"),
            (Wrapper::Quoted(marked()), "the import failed: no row"),
            (Wrapper::Transparent(marked()), "no row"),
            (Wrapper::Io(std::io::Error::other(marked())), "no row"),
        ] {
            let error = wrapper.into_task_error();
            assert_eq!((error.is_permanent(), error.to_string().as_str()), (true, text));
        }
    }

    #[test]
    fn the_outermost_mark_applies() {
        let delay = Duration::from_secs(5);
        let outer = Err::<(), _>(Wrapper::Source(marked())).with_backoff(delay).unwrap_err();
        assert_eq!(Wrapper::Transparent(outer).into_task_error().directive(), Directive::RetryAfter(delay));
    }
}
