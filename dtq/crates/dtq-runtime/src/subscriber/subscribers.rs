//! The subscribers of a program. Their options are checked when the worker starts.

use std::panic::Location;

use dtq_core::types::{SubscriberDef, subscriber_problem};

use super::linked;
use super::order_key::OrderKey;
use super::registration::SubscriberRegistration;
use crate::context::shared_state::States;

/// A problem with a subscriber that prevents its worker from starting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscriberError {
    /// The handler takes state that was not added.
    #[error(
        "subscriber {subscriber:?} takes #[state] of type {state}, but none was provided: call app.state(..) in the \
         set-up function (for `&dyn Trait`, pass an `Arc<dyn Trait>`)"
    )]
    #[non_exhaustive]
    MissingState {
        /// The subscriber.
        subscriber: &'static str,
        /// The type's name.
        state: &'static str,
    },
    /// An option is not valid.
    #[error("subscriber {subscriber:?} at {location}: {problem}")]
    #[non_exhaustive]
    InvalidOption {
        /// The subscriber.
        subscriber: &'static str,
        /// The location of the subscriber.
        location: &'static Location<'static>,
        /// The problem, and how to solve it.
        problem: &'static str,
    },
    /// The store has no messages, and no other server is set.
    #[error(
        "subscriber {subscriber:?} reads {form} from a single Redis or Valkey server, but the store at {store} is not \
         one: specify a server with --subscribe-url redis://HOST:PORT, DTQ_SUBSCRIBE_URL, subscribe-url in dtq.toml, \
         or WorkerConfig::subscribe_url"
    )]
    #[non_exhaustive]
    NoServer {
        /// The subscriber.
        subscriber: &'static str,
        /// Where its messages come from.
        form: String,
        /// The store's address.
        store: String,
    },
}

/// The subscribers of a program.
#[derive(Debug, Clone, Default)]
pub(crate) struct Subscribers {
    all: Vec<SubscriberRegistration>,
}

impl Subscribers {
    /// Registers a subscriber explicitly.
    pub(crate) fn add(&mut self, subscriber: SubscriberRegistration) {
        self.all.push(subscriber);
    }

    /// Returns the subscribers that a worker runs: these, and the linked ones if `with_linked` is true. An explicit
    /// subscriber replaces the linked one of the same type.
    pub(crate) fn resolve(&self, with_linked: bool) -> Self {
        let is_replaced =
            |linked: &SubscriberRegistration| self.iter().any(|own| (own.identity)() == (linked.identity)());
        let linked = linked::subscribers().copied().filter(|linked| with_linked && !is_replaced(linked));
        Self::of(linked.chain(self.iter().copied()))
    }

    /// Returns these subscribers. Duplicates with the same source are removed.
    fn of(all: impl IntoIterator<Item = SubscriberRegistration>) -> Self {
        let mut distinct: Vec<SubscriberRegistration> = Vec::new();
        for one in all {
            let source = |one: &SubscriberRegistration| {
                let SubscriberDef { form, source, group, min_idle, .. } = one.def;
                ((one.identity)(), form, source, group, min_idle)
            };
            if !distinct.iter().any(|other| source(other) == source(&one)) {
                distinct.push(one);
            }
        }
        distinct.sort_by_key(|one| (one.def.name, one.def.source));
        Self { all: distinct }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &SubscriberRegistration> {
        self.all.iter()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Checks the options and the state of all subscribers.
    pub(crate) fn check(&self, states: &States) -> Result<(), SubscriberError> {
        for SubscriberRegistration { def, state, .. } in &self.all {
            let subscriber = def.name;
            if let Some(missing) = state.iter().find(|state| !states.contains(state)) {
                return Err(SubscriberError::MissingState { subscriber, state: missing.name() });
            }
            let template = def.ordered_by.and_then(|template| OrderKey::parse(template).err());
            if let Some(problem) = subscriber_problem(def).or(template) {
                return Err(SubscriberError::InvalidOption { subscriber, location: def.location, problem });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dtq_core::build;
    use dtq_core::types::{SubscriptionForm, subscriber_def};

    use super::*;

    fn checked(def: SubscriberDef) -> Result<(), SubscriberError> {
        let one = SubscriberRegistration {
            def,
            state: &[],
            handler: |_| Box::pin(std::future::pending()),
            identity: std::any::TypeId::of::<u8>,
        };
        let all = Subscribers::of([one, one]);
        assert_eq!(all.iter().count(), 1, "the same subscriber twice is one");
        all.check(&States::default())
    }

    #[test]
    fn an_invalid_option_is_named_with_its_place() {
        let mut def = subscriber_def("s", SubscriptionForm::List, "l");
        assert!(checked(def).is_ok());
        def.form = SubscriptionForm::ReliableList;
        let error = checked(def).unwrap_err().to_string();
        assert!(error.contains("min_idle") && error.contains("subscribers.rs:"), "{error}");
        def = build!(SubscriberDef {
            ordered_by: Some("customer"),
            max_attempts: 3,
            form: SubscriptionForm::List,
            ..def
        });
        assert!(checked(def).unwrap_err().to_string().contains("{customer}"));
    }
}
