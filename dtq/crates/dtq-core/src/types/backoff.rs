//! The strategies for the delay between attempts.

use std::collections::HashMap;
use std::str::FromStr;
use std::time::Duration;

use dtq_syntax::duration::parse_millis;

/// The strategy for the delay between attempts, set with a task's `backoff` option.
///
/// The default is capped exponential backoff with jitter: about 1 s, 2 s, 4 s and so on, up to 1 h. Jitter keeps
/// tasks that failed together from retrying together. See Marc Brooker, "Exponential Backoff And Jitter" (AWS
/// Architecture Blog, 2015).
///
/// It can be parsed from the syntax of the attribute:
///
/// ```
/// let backoff: dtq::types::Backoff = r#"exponential(base = "5s", cap = "10h")"#.parse().unwrap();
/// ```
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Backoff {
    /// `base * factor^(attempt - 1)`, multiplied by a uniformly random number between `1 - jitter` and `1 + jitter`.
    /// The cap applies both before and after the jitter.
    #[non_exhaustive]
    Exponential {
        /// The delay after the first attempt.
        base: Duration,
        /// The factor by which the delay grows with each attempt.
        factor: f64,
        /// The longest delay.
        cap: Duration,
        /// The fraction of the delay, 0.0 to 1.0, by which it is randomly shortened or extended.
        jitter: f64,
    },
    /// `step * attempt`, up to `cap`.
    #[non_exhaustive]
    Linear {
        /// The time by which the delay grows with each attempt.
        step: Duration,
        /// The longest delay.
        cap: Duration,
    },
    /// The same delay each time.
    Fixed(Duration),
    /// A function of the number of the failed attempt (1 for the first).
    Custom(fn(u32) -> Duration),
}

impl Backoff {
    /// Base 1 s, factor 2, cap 1 h, jitter 20 %.
    pub const DEFAULT: Self =
        Self::Exponential { base: Duration::from_secs(1), factor: 2.0, cap: Duration::from_secs(3600), jitter: 0.2 };

    /// Creates [`Backoff::Linear`].
    pub const fn linear(step: Duration, cap: Duration) -> Self {
        Self::Linear { step, cap }
    }

    /// Creates [`Backoff::Exponential`].
    pub const fn exponential(base: Duration, factor: f64, cap: Duration, jitter: f64) -> Self {
        Self::Exponential { base, factor, cap, jitter }
    }

    /// Returns why the attribute would reject these values.
    #[doc(hidden)]
    pub fn problem(&self) -> Option<&'static str> {
        match *self {
            Self::Exponential { factor, .. } if !(1.0..=1000.0).contains(&factor) => {
                Some("write a `factor` from 1 to 1000")
            }
            Self::Exponential { jitter, .. } if !(0.0..=1.0).contains(&jitter) => {
                Some("write a `jitter` from 0.0 to 1.0")
            }
            Self::Exponential { base: first, .. } | Self::Linear { step: first, .. } if first.as_millis() == 0 => {
                Some("the first delay is too short: write 1 ms or more")
            }
            Self::Exponential { base: first, cap, .. } | Self::Linear { step: first, cap } if cap < first => {
                Some("`cap` is shorter than the first delay: increase it")
            }
            _ => None,
        }
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl FromStr for Backoff {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORMS: &str = "write `exponential(base = \"1s\", factor = 2, cap = \"1h\", jitter = 0.2)`, \
                             `linear(step = \"1s\", cap = \"1h\")` or `fixed(\"5s\")`";
        let backoff = parse(text.trim()).ok_or(FORMS)?;
        backoff.problem().map_or(Ok(backoff), |problem| Err(problem.to_owned()))
    }
}

fn parse(text: &str) -> Option<Backoff> {
    let duration = |text: &str| parse_millis(text.trim().trim_matches('"')).ok().map(Duration::from_millis);
    let (form, arguments) = text.strip_suffix(')').map_or(Some((text, "")), |text| text.split_once('('))?;
    let first_name = match form.trim() {
        "fixed" => return duration(arguments).map(Backoff::Fixed),
        "exponential" => "base",
        "linear" => "step",
        _ => return None,
    };

    let mut fields = HashMap::new();
    for field in arguments.split(',').filter(|field| !field.trim().is_empty()) {
        let (name, value) = field.split_once('=')?;
        if fields.insert(name.trim(), value.trim()).is_some() {
            return None;
        }
    }
    let Backoff::Exponential { base, factor, cap, jitter } = Backoff::DEFAULT else { return None };
    let first = fields.remove(first_name).map_or(Some(base), duration)?;
    // A first delay above the default cap replaces it.
    let cap = fields.remove("cap").map_or(Some(first.max(cap)), duration)?;
    let backoff = if first_name == "step" {
        Backoff::linear(first, cap)
    } else {
        let mut number = |name, default| fields.remove(name).map_or(Some(default), |text| text.parse().ok());
        Backoff::exponential(first, number("factor", factor)?, cap, number("jitter", jitter)?)
    };
    fields.is_empty().then_some(backoff)
}
