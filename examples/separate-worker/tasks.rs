//! The tasks that `producer` and `worker` share. In a larger program this would be a library crate.

/// Shared state of the worker: the beginning of a greeting.
pub(crate) struct Salutation(pub(crate) String);

/// Greets a person.
#[dtq::task(queue = "greetings", max_attempts = 3)]
pub(crate) async fn greet(#[state] salutation: &Salutation, name: String) -> String {
    format!("{}, {name}!", salutation.0)
}
