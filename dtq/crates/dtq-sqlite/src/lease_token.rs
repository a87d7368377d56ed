//! The fencing token: `<row>.<grant>.<worker>`, opaque outside the store.

use std::fmt;
use std::hash::Hasher;
use std::str::FromStr;

use dtq_core::types::WorkerId;

/// A parsed token. `grant` is the number of the claim, which its queue never reuses. The row distinguishes the tasks of
/// one claim. The worker's digest identifies the owner of the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) row: i64,
    pub(crate) grant: i64,
    worker: u64,
}

impl Token {
    pub(crate) fn new(row: i64, grant: i64, worker: &WorkerId) -> Self {
        Self { row, grant, worker: digest(worker) }
    }

    /// Returns true if the lease belongs to this worker.
    pub(crate) fn belongs_to(&self, worker: &WorkerId) -> bool {
        self.worker == digest(worker)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{:x}", self.row, self.grant, self.worker)
    }
}

impl FromStr for Token {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.split('.');
        let mut part = || parts.next().ok_or(());
        let row = part()?.parse().map_err(|_| ())?;
        let grant = part()?.parse().map_err(|_| ())?;
        let worker = u64::from_str_radix(part()?, 16).map_err(|_| ())?;
        Ok(Self { row, grant, worker })
    }
}

/// FNV-1a. Unlike the standard library's hasher, it is the same in every process and version.
fn digest(worker: &WorkerId) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(worker.as_str().as_bytes());
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_its_text() {
        let worker = WorkerId::named("w");
        let token = Token::new(7, 1 << 31, &worker);
        assert_eq!(token.to_string().parse(), Ok(token));
        assert!(token.belongs_to(&worker));
        assert!(!token.belongs_to(&WorkerId::named("v")));
        assert!("bogus".parse::<Token>().is_err());
    }
}
