//! The part of a client that turns calls into tasks. It needs no store.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dtq_core::types::{Metadata, NewTask};

use super::{ClientLimits, EnqueueError, current};
use crate::environment::traces;
use crate::secret::{KEY_RING, KeyRing};

/// Changes the metadata of a task with this name.
pub(super) type EnqueueHook = Arc<dyn Fn(&str, &mut Metadata) + Send + Sync>;

/// The limits, the encryption keys and the metadata that a client applies to its calls.
#[derive(Clone)]
pub(crate) struct Encoder {
    pub(super) limits: ClientLimits,
    pub(super) key_ring: KeyRing,
    /// The pairs that its tasks inherit.
    pub(super) metadata: Metadata,
    pub(super) enqueue_hook: Option<EnqueueHook>,
    /// In a test, a flag that each call through an outbox sets.
    #[cfg_attr(not(feature = "outbox"), allow(dead_code, reason = "no call sets it"))]
    pub(super) needs_relay: Option<Arc<AtomicBool>>,
}

impl Encoder {
    pub(super) fn new(key_ring: KeyRing) -> Self {
        Self {
            limits: ClientLimits::default(),
            key_ring,
            metadata: Metadata::new(),
            enqueue_hook: None,
            needs_relay: None,
        }
    }

    /// Returns the encoder of this client, or of the current one. If the process has no client yet, returns the encoder
    /// that its client would have, and opens no store. Returns an error if the configured key ring is invalid, or if
    /// several clients are possible.
    pub(crate) fn of(client: Option<&super::Client>) -> Result<Self, String> {
        if let Some(client) = client {
            return Ok(client.encoder.clone());
        }
        match current::for_encoding().map_err(|error| error.to_string())? {
            Some(client) => Ok(client.encoder),
            None => KeyRing::from_env().map(Self::new),
        }
    }

    /// Runs a function that encodes or decodes values, whose secrets use these keys.
    pub(crate) fn with_secrets<R>(&self, function: impl FnOnce() -> R) -> R {
        KEY_RING.sync_scope(self.key_ring.clone(), function)
    }

    /// Completes the metadata of tasks, and checks them against the limits.
    pub(crate) fn prepare(&self, tasks: &mut [NewTask]) -> Result<(), EnqueueError> {
        self.complete_metadata(tasks);
        for (index, task) in tasks.iter().enumerate() {
            self.limits.check(task).map_err(|error| error.of_many(index, tasks.len()))?;
        }
        Ok(())
    }

    /// Gives tasks the metadata of the surrounding scope, the client, the current span and the hook. Each of these
    /// takes precedence over those before it, and the task's own pairs over all of them.
    pub(super) fn complete_metadata(&self, tasks: &mut [NewTask]) {
        let mut inherited = current::scoped_metadata();
        inherited.merge(&self.metadata);
        traces::add_current_span(&mut inherited);

        for task in tasks {
            let mut metadata = inherited.clone();
            if let Some(hook) = &self.enqueue_hook {
                hook(&task.task, &mut metadata);
            }
            metadata.merge(&task.metadata);
            task.metadata = metadata;
        }
    }
}

impl super::Client {
    pub(crate) fn encrypts_secrets(&self) -> bool {
        self.encoder.key_ring.has_keys()
    }

    pub(crate) fn refuses_secrets(&self) -> bool {
        self.encoder.key_ring.refuses_secrets()
    }
}
