//! Rows that a relay has sent, but could not update or delete.
//!
//! Usually another relay has deleted them. But a transaction may also have locked them, such as that of an operator. They then stay
//! due, and would fill every batch.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// How long reads leave such a row out.
const OMIT_FOR: Duration = Duration::from_secs(10);

/// How long such a row is remembered.
const REMEMBER_FOR: Duration = Duration::from_secs(60);

/// The number of rows that are remembered. More locked rows than this stop the relay until they are released.
const CAPACITY: usize = 20_000;

/// The tokens of the rows, each with the time at which it was last sent.
#[derive(Default)]
pub(super) struct LockedRows(HashMap<String, Instant>);

impl LockedRows {
    /// Records a row. Returns true if it was recorded before. It must then be locked, because a deleted row is not read
    /// again.
    pub(super) fn add(&mut self, token: &str) -> bool {
        let is_known = self.0.contains_key(token);
        if is_known || self.0.len() < CAPACITY {
            self.0.insert(token.to_owned(), Instant::now());
        }
        is_known
    }

    /// Returns the tokens that a read must leave out.
    pub(super) fn tokens(&mut self) -> Vec<&str> {
        self.0.retain(|_, sent_at| sent_at.elapsed() < REMEMBER_FOR);
        self.0.iter().filter(|(_, sent_at)| sent_at.elapsed() < OMIT_FOR).map(|(token, _)| token.as_str()).collect()
    }
}
