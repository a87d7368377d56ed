//! What a set-up function may return: one with `#[dtq::main]` or `#[dtq::config]`.

use std::any::Any;
use std::error::Error;

use dtq_core::types::task_error::{BoxError, IntoTaskError, TaskError, with_causes};

/// The value that a set-up function returned.
pub type SetUpValue = Box<dyn Any>;

/// Converts the return value of a set-up function.
///
/// # Errors
/// Returns the error of the set-up function.
pub fn setup_result<R: SetUpResult<M>, M>(returned: R) -> Result<SetUpValue, BoxError> {
    returned.into_result()
}

/// Types that a set-up function may return.
#[diagnostic::on_unimplemented(
    message = "a set-up function cannot return `{Self}`",
    label = "not a valid return type for a set-up function",
    note = "return `()` or `Result<T, E>`, where `E` is an error such as `Box<dyn std::error::Error>` or \
            `anyhow::Error`"
)]
pub trait SetUpResult<M> {
    /// Converts the value into a `Result` with boxed types.
    ///
    /// # Errors
    /// Returns the error of the set-up function.
    fn into_result(self) -> Result<SetUpValue, BoxError>;
}

/// Marker for a set-up function that cannot fail.
#[derive(Debug)]
pub struct Infallible;

impl SetUpResult<Infallible> for () {
    fn into_result(self) -> Result<SetUpValue, BoxError> {
        Ok(Box::new(()))
    }
}

#[diagnostic::do_not_recommend]
impl<T: 'static, E: IntoTaskError> SetUpResult<TaskError> for Result<T, E> {
    fn into_result(self) -> Result<SetUpValue, BoxError> {
        Ok(Box::new(self.map_err(|error| error.into_task_error().to_string())?))
    }
}

#[diagnostic::do_not_recommend]
impl<T: 'static> SetUpResult<BoxError> for Result<T, Box<dyn Error>> {
    fn into_result(self) -> Result<SetUpValue, BoxError> {
        Ok(Box::new(self.map_err(|error| with_causes(&*error))?))
    }
}
