//! The encoded arguments of many calls, in few shared buffers.

use bytes::Bytes;
use dtq_core::types::NewTask;

use crate::task::erased::Arguments;

/// The size at which a buffer is full. Buffers are small because one payload in use keeps its whole buffer in memory.
const BUFFER_SIZE: usize = 16 * 1024;

/// Encoded arguments that are not assigned to their tasks yet.
#[derive(Default)]
pub(super) struct Payloads {
    buffer: Vec<u8>,
    /// The end of each payload in the buffer.
    ends: Vec<usize>,
    /// The size of the previous buffer, as an estimate for the next one.
    expected: usize,
}

impl Payloads {
    /// Encodes the arguments of the next task, and returns the result. `limit` is their maximum size in bytes.
    pub(super) fn add(&mut self, args: &dyn Arguments, limit: usize) -> Result<&[u8], serde_json::Error> {
        if self.buffer.is_empty() {
            self.buffer.reserve_exact(self.expected);
        }
        let begin = self.buffer.len();
        self.buffer = args.append_to(std::mem::take(&mut self.buffer), limit)?;
        self.ends.push(self.buffer.len());
        Ok(&self.buffer[begin..])
    }

    /// Returns true when the payloads should be assigned to their tasks.
    pub(super) fn is_buffer_full(&self) -> bool {
        self.buffer.len() >= BUFFER_SIZE
    }

    /// Assigns the payloads to the last tasks, in order.
    pub(super) fn assign_to(&mut self, tasks: &mut [NewTask]) {
        self.expected = self.buffer.len();
        let shared = Bytes::from(std::mem::take(&mut self.buffer));
        let first = tasks.len().saturating_sub(self.ends.len());
        let mut begin = 0;
        for (task, end) in tasks[first..].iter_mut().zip(self.ends.drain(..)) {
            task.payload = shared.slice(begin..end);
            begin = end;
        }
    }
}
