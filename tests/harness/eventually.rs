//! The only places where the suite waits: in real time, or in simulated time if the check runs on it.

use std::future::Future;
use std::time::Duration;

use tokio::time::Instant;

/// The time limit for events. It is long because the machine may be busy.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// Polls until `ready` returns a value.
///
/// # Panics
/// After 20 seconds without a value.
pub async fn eventually<T, F: Future<Output = Option<T>>>(what: &str, mut ready: impl FnMut() -> F) -> T {
    let started = Instant::now();
    loop {
        if let Some(answer) = ready().await {
            return answer;
        }
        assert!(started.elapsed() < TIMEOUT, "{what}: still not so after {TIMEOUT:?}");
        // A long wait polls less often, which leaves the processor to other tests.
        tokio::time::sleep((started.elapsed() / 10).clamp(Duration::from_millis(2), Duration::from_millis(50))).await;
    }
}

/// Polls until `remaining` returns zero. The time limit applies to each step of progress, so the work may take any
/// time.
///
/// # Panics
/// When the number has not fallen for 20 seconds.
pub async fn drains(what: &str, remaining: impl AsyncFn() -> u64) {
    let mut lowest = remaining().await;
    while lowest > 0 {
        let lower = || async { Some(remaining().await).filter(|now| *now < lowest) };
        lowest = eventually(&format!("{what}: fewer than {lowest}"), lower).await;
        if lowest > 0 {
            // Steady progress would otherwise be polled without a pause.
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Awaits a future that should complete by itself.
///
/// # Panics
/// When it has not completed after 20 seconds.
pub async fn promptly<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("{what}: not done after {TIMEOUT:?}"),
    }
}

/// Keeps a fault active for this time. Its effect cannot be observed in another way.
pub async fn lasting(fault: Duration) {
    tokio::time::sleep(fault).await;
}
