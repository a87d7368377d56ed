//! The tasks to enqueue, with their times and designed ends, all from the seed.

use std::fmt;
use std::time::Duration;

use dtq::types::{QueueName, Status};
use fastrand::Rng;

/// The queues of a run.
pub(crate) const QUEUES: [&str; 4] = ["red", "green", "blue", LIMITED];

/// The queue of the tasks with limits.
pub(crate) const LIMITED: &str = "limited";

/// The designed end of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Design {
    /// Succeeds in its first attempt.
    Steady,
    /// The same, as a plain function.
    Plain,
    /// Runs longer than a lease.
    Long,
    /// Belongs to a customer whose tasks have limits.
    Limited { customer: u32 },
    /// Belongs to a customer whose tasks have rates.
    Rated { customer: u32 },
    /// Has a time to live that a fault may outlast.
    Expiring,
    /// Fails this many times, then succeeds.
    Flaky { failures: u32 },
    /// Panics this many times, then succeeds.
    Panics { panics: u32 },
    /// Fails permanently in its first attempt.
    Permanent,
    /// Fails in all attempts.
    Hopeless { dead_letter: bool },
    /// Is a workflow that calls this many steps.
    Workflow { steps: u32 },
}

impl Design {
    fn random(rng: &mut Rng) -> Self {
        match rng.u8(..100) {
            0..50 => Self::Steady,
            n @ 50..55 => Self::Rated { customer: u32::from(n % 5) },
            55..65 => Self::Limited { customer: rng.u32(..5) },
            65..70 => Self::Workflow { steps: rng.u32(1..=6) },
            70..75 => Self::Plain,
            75..77 => Self::Long,
            77..79 => Self::Expiring,
            79..89 => Self::Flaky { failures: rng.u32(1..=3) },
            89..93 => Self::Panics { panics: rng.u32(1..=2) },
            93..97 => Self::Permanent,
            _ => Self::Hopeless { dead_letter: rng.bool() },
        }
    }

    /// Tasks that should succeed have more attempts than they need, because faults use some of them.
    pub(crate) fn max_attempts(self) -> u32 {
        if matches!(self, Self::Hopeless { .. }) { 3 } else { 25 }
    }

    pub(crate) fn customer(self) -> Option<u32> {
        match self {
            Self::Limited { customer } | Self::Rated { customer } => Some(customer),
            _ => None,
        }
    }

    pub(crate) fn dead_letter(self) -> bool {
        !matches!(self, Self::Hopeless { dead_letter: false })
    }

    /// Its final status, unless it is cancelled or expires.
    pub(crate) fn end(self) -> Status {
        match self {
            Self::Permanent | Self::Hopeless { dead_letter: true } => Status::DeadLettered,
            Self::Hopeless { dead_letter: false } => Status::Failed,
            _ => Status::Succeeded,
        }
    }
}

/// One task.
#[derive(Debug, Clone)]
pub(crate) struct Planned {
    pub(crate) queue: QueueName,
    /// Its idempotency key, which is its name in the ledgers.
    pub(crate) key: String,
    pub(crate) design: Design,
    /// How long a run takes.
    pub(crate) ms: u64,
    pub(crate) priority: u8,
    pub(crate) delay: Option<Duration>,
    pub(crate) ttl: Option<Duration>,
    /// It is cancelled this long after it was accepted.
    pub(crate) cancel_after: Option<Duration>,
    /// It is enqueued again, with the same key, this long after it was accepted.
    pub(crate) again_after: Option<Duration>,
}

/// Tasks that are enqueued with one call.
#[derive(Debug)]
pub(crate) struct Submission {
    /// When, from the start of the run.
    pub(crate) at: Duration,
    pub(crate) tasks: Vec<Planned>,
}

/// Distributes the tasks over a time span.
pub(crate) fn submissions(seed: u64, tasks: usize, span: Duration) -> anyhow::Result<Vec<Submission>> {
    let mut rng = Rng::with_seed(seed);
    let queues = QUEUES.iter().map(|name| QueueName::new(name)).collect::<Result<Vec<_>, _>>()?;
    let mut all = Vec::new();
    let mut made = 0;
    while made < tasks {
        let size = if rng.bool() { 1 } else { rng.usize(2..=16) }.min(tasks - made);
        let at = span.mul_f64(made as f64 / tasks as f64);
        all.push(Submission { at, tasks: (0..size).map(|_| planned(&mut rng, &queues)).collect() });
        made += size;
    }
    Ok(all)
}

fn planned(rng: &mut Rng, queues: &[QueueName]) -> Planned {
    let mut queue = queues[rng.usize(..queues.len())].clone();
    let key = format!("{:016x}", rng.u64(..));
    let design = Design::random(rng);
    let ms = match design {
        Design::Long => rng.u64(2_500..3_500),
        Design::Limited { .. } => rng.u64(50..400),
        _ if rng.u8(..20) == 0 => rng.u64(200..800),
        _ => rng.u64(1..60),
    };
    if design.customer().is_some()
        && let Some(limited) = queues.iter().find(|queue| queue.as_str() == LIMITED)
    {
        queue = limited.clone();
    }
    let cancelled = rng.u8(..20) == 0;
    // Half of the cancelled tasks would have run later.
    let delayed = rng.u8(..10) == 0 || (cancelled && rng.bool());
    let delay = delayed.then(|| Duration::from_millis(rng.u64(100..2_000)));
    let ttl = (design == Design::Expiring).then(|| Duration::from_millis(rng.u64(300..3_000)));
    let cancel_after = cancelled.then(|| Duration::from_millis(rng.u64(..1_000)));
    let again_after = (rng.u8(..20) == 0).then(|| Duration::from_millis(rng.u64(..2_000)));
    Planned { queue, key, design, ms, priority: rng.u8(..10), delay, ttl, cancel_after, again_after }
}

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{} {:?} {} ms, priority {}", self.queue, self.key, self.design, self.ms, self.priority)?;
        for (what, when) in [
            ("delay", self.delay),
            ("ttl", self.ttl),
            ("cancelled after", self.cancel_after),
            ("again after", self.again_after),
        ] {
            if let Some(when) = when {
                write!(f, ", {what} {} ms", when.as_millis())?;
            }
        }
        Ok(())
    }
}
