//! What an attempt and its worker share for [`Context::complete_in`](super::Context::complete_in).

use std::any::{TypeId, type_name};
use std::sync::Mutex;

use bytes::Bytes;
use dtq_core::internal::lock;

use crate::secret::{KEY_RING, KeyRing};

/// An encoded result; `None` for one without data.
type StoredResult = Option<Bytes>;

pub(crate) struct Completion {
    /// `None` for a batch, a workflow or an inline step, which cannot complete in a transaction.
    result_type: Option<TypeId>,
    max_result: usize,
    /// The caller may be a thread that the function has started, outside of the attempt's scope.
    key_ring: KeyRing,
    /// `None` until the function calls `complete_in`.
    latest_result: Mutex<Option<StoredResult>>,
}

impl Completion {
    pub(crate) fn new(result_type: Option<TypeId>, max_result: usize, key_ring: KeyRing) -> Self {
        Self { result_type, max_result, key_ring, latest_result: Mutex::default() }
    }

    /// Checks and encodes a result of type `R`, and remembers it.
    pub(crate) fn begin<R: 'static>(
        &self,
        encode: impl FnOnce() -> Result<StoredResult, String>,
    ) -> Result<StoredResult, String> {
        let expected = self.result_type.ok_or(
            "a batch, a workflow or an inline step cannot complete in a transaction; call it in the function of a \
             single, queued task",
        )?;
        if expected != TypeId::of::<R>() {
            return Err(format!(
                "`{}` is not the task's result type; pass the value that the function returns",
                type_name::<R>()
            ));
        }
        let stored = KEY_RING.sync_scope(self.key_ring.clone(), encode)?;
        check_result_size(stored.as_deref().unwrap_or_default(), self.max_result)?;
        *lock(&self.latest_result) = Some(stored.clone());
        Ok(stored)
    }

    /// Forgets a call that was not committed.
    #[cfg(feature = "test-util")]
    pub(crate) fn forget(&self) {
        *lock(&self.latest_result) = None;
    }

    /// Returns the result of the latest call, which may not have been committed.
    pub(crate) fn latest_result(&self) -> Option<StoredResult> {
        lock(&self.latest_result).clone()
    }
}

pub(crate) fn check_result_size(result: &[u8], limit: usize) -> Result<(), String> {
    let size = result.len();
    if size > limit {
        return Err(format!("the result is {size} bytes, but the limit is {limit} (WorkerConfig::max_result)"));
    }
    Ok(())
}
