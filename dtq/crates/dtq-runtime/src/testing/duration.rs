//! The argument of [`TestApp::advance`](super::TestApp::advance).

use std::time::Duration;

/// A [`Duration`], or a string such as `"10m"` or `"1h30m"`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a duration",
    label = "not a duration",
    note = "write text such as `\"10m\"` or `\"1h30m\"`, or a `std::time::Duration`"
)]
pub trait IntoDuration {
    /// Returns the duration.
    ///
    /// # Panics
    /// Panics when the text is not a duration.
    fn into_duration(self) -> Duration;
}

impl IntoDuration for Duration {
    fn into_duration(self) -> Duration {
        self
    }
}

impl IntoDuration for &str {
    #[track_caller]
    #[allow(clippy::panic, reason = "a test fails by panicking")]
    fn into_duration(self) -> Duration {
        // A closure would hide the test's line from the panic.
        match dtq_core::internal::times::duration(self) {
            Ok(duration) => duration,
            Err(error) => panic!("{self:?} is not a duration such as \"30s\" or \"1h30m\": {error}"),
        }
    }
}
