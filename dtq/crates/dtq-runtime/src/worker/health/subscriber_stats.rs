//! Message counters of a subscriber.

/// The message counters of a subscriber since its worker started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubscriberStats {
    /// The subscriber's name.
    pub subscriber: &'static str,
    /// Messages read.
    pub read: u64,
    /// Acknowledged messages.
    pub acked: u64,
    /// Attempts that were followed by a retry.
    pub retried: u64,
    /// Dropped messages: by the handler, or because of `dead_letter = false`.
    pub dropped: u64,
    /// Messages that became dead letters.
    pub dead_lettered: u64,
    /// Attempts whose settlement was rejected, because another consumer had reclaimed the message.
    pub lost: u64,
}
