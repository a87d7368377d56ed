//! Delays between the attempts of a task, and between attempts to connect to a store.
//!
//! Both use capped exponential backoff with jitter. See Marc Brooker, "Exponential Backoff And Jitter" (AWS
//! Architecture Blog, 2015). [`exponential_pause`] is its "equal jitter"; [`delay`] spreads a task's retry delay evenly
//! around the nominal value.

use std::time::Duration;

use crate::types::Backoff;

/// Returns the delay after the failed attempt `attempt`. `roll` is a random number from 0.0 to 1.0, and 0.5 means no
/// jitter.
pub fn delay(backoff: &Backoff, attempt: u32, roll: f64) -> Duration {
    match *backoff {
        Backoff::Exponential { base, factor, cap, jitter } => {
            let exponent = i32::try_from(attempt.saturating_sub(1)).unwrap_or(i32::MAX);
            let raw = base.as_secs_f64() * factor.max(1.0).powi(exponent);
            let spread = 1.0 + jitter.clamp(0.0, 1.0) * (roll * 2.0 - 1.0);
            // The cap also applies after the jitter. `min` turns an overflow to infinity into the cap.
            let seconds = (raw.min(cap.as_secs_f64()) * spread).min(cap.as_secs_f64());
            Duration::try_from_secs_f64(seconds).unwrap_or(cap)
        }
        Backoff::Linear { step, cap } => step.saturating_mul(attempt.max(1)).min(cap),
        Backoff::Fixed(delay) => delay,
        Backoff::Custom(function) => function(attempt),
    }
}

/// Returns the sum of the delays between `attempts` attempts, or `None` if there are too many to add up. `roll`: see
/// [`delay`].
pub fn span(backoff: &Backoff, attempts: u32, roll: f64) -> Option<Duration> {
    const MAX_ATTEMPTS: u32 = 100_000;
    if attempts > MAX_ATTEMPTS {
        return None;
    }
    let delays = (1..attempts).map(|attempt| delay(backoff, attempt, roll));
    Some(delays.fold(Duration::ZERO, Duration::saturating_add))
}

/// Returns the pause after failed attempt `tries` (0 for the first) of an operation that is repeated until it succeeds.
/// The pause doubles from `first` to `longest`. `roll` (0.0 to 1.0) shortens it by up to half, so that many clients of
/// one server do not retry at the same moment.
pub fn exponential_pause(first: Duration, longest: Duration, tries: u32, roll: f64) -> Duration {
    // The bound on `tries` only keeps the shift from overflowing.
    let pause = first.saturating_mul(1 << tries.min(16)).min(longest);
    pause.mul_f64(0.5 + 0.5 * roll.clamp(0.0, 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_double_from_one_second_to_an_hour() {
        let after = |attempt| delay(&Backoff::DEFAULT, attempt, 0.5);
        assert_eq!(after(1), Duration::from_secs(1));
        assert_eq!(after(2), Duration::from_secs(2));
        assert_eq!(after(5), Duration::from_secs(16));
        assert_eq!(after(20), Duration::from_secs(3600));
        assert_eq!(after(u32::MAX), Duration::from_secs(3600));
    }

    #[test]
    fn jitter_stays_within_a_fifth_and_under_the_cap() {
        assert_eq!(delay(&Backoff::DEFAULT, 1, 0.0), Duration::from_millis(800));
        assert_eq!(delay(&Backoff::DEFAULT, 1, 1.0), Duration::from_millis(1200));
        assert_eq!(delay(&Backoff::DEFAULT, 30, 1.0), Duration::from_secs(3600));
    }

    #[test]
    fn the_defaults_last_half_a_day_even_with_the_shortest_delays() {
        let attempts = crate::types::Policy::DEFAULT.max_attempts.unwrap();
        assert!(span(&Backoff::DEFAULT, attempts, 0.0).unwrap() > Duration::from_secs(12 * 3600));
    }

    #[test]
    fn linear_fixed_and_custom() {
        let linear = Backoff::Linear { step: Duration::from_secs(10), cap: Duration::from_secs(25) };
        assert_eq!(delay(&linear, 2, 0.9), Duration::from_secs(20));
        assert_eq!(delay(&linear, 3, 0.9), Duration::from_secs(25));
        assert_eq!(delay(&Backoff::Fixed(Duration::from_secs(3)), 9, 0.1), Duration::from_secs(3));
        let custom = Backoff::Custom(|attempt| Duration::from_secs(u64::from(attempt) * 7));
        assert_eq!(delay(&custom, 3, 0.1), Duration::from_secs(21));
    }

    #[test]
    fn pauses_double_up_to_the_longest() {
        let pause = |tries, roll| exponential_pause(Duration::from_millis(20), Duration::from_secs(1), tries, roll);
        assert_eq!(pause(0, 1.0), Duration::from_millis(20));
        assert_eq!(pause(1, 0.0), Duration::from_millis(20));
        assert_eq!(pause(u32::MAX, 1.0), Duration::from_secs(1));
    }
}
