//! The variables that select the cases of random tests, and the sizes of slow ones.

/// The first seed of a random test, unless `DTQ_TEST_SEED` is set.
pub const DEFAULT_SEED: u64 = 1;

/// Returns the first seed of a random test: `DTQ_TEST_SEED`, or [`DEFAULT_SEED`].
pub fn first_seed() -> u64 {
    number_in("DTQ_TEST_SEED").unwrap_or(DEFAULT_SEED)
}

/// Returns the number of cases of a random test: `DTQ_TEST_CASES`, or the test's default.
pub fn cases(default: u64) -> u64 {
    let cases = number_in("DTQ_TEST_CASES").unwrap_or(default);
    assert!(cases > 0, "DTQ_TEST_CASES must be 1 or more");
    cases
}

/// Returns the size of a slow test: `full` with `DTQ_TEST_SIZE=full`, as in the extended tier, and otherwise `small`.
///
/// The small size must still exceed each limit that the test is about.
pub fn sized<T>(small: T, full: T) -> T {
    match std::env::var("DTQ_TEST_SIZE").as_deref() {
        Ok("full") => full,
        Ok("small") | Err(_) => small,
        Ok(other) => panic!("DTQ_TEST_SIZE is {other:?}: use small or full"),
    }
}

fn number_in(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is {text:?}: use a number")))
}
