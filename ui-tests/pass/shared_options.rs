//! Constants, policies and declared queues.

use std::time::Duration;

use dtq::types::Backoff;
use dtq::types::limits::Rate;
use dtq::{QueueDef, Task, TaskPolicy, UniqueMode};

const ATTEMPTS: u32 = 50;
const MINUTE: Duration = Duration::from_secs(60);
const RATE: Rate = Rate::per_minute(10);
const STEADY: Backoff = Backoff::Fixed(MINUTE);
const NAME: &str = "index";
const INDEX: QueueDef = dtq::queue!(name = NAME, concurrency = 1, rate = RATE, burst = 2, max_depth = 2 * ATTEMPTS);
const EMPTY: TaskPolicy = dtq::policy!();
const PATIENT: TaskPolicy =
    dtq::policy!(policy = EMPTY, queue = INDEX, max_attempts = ATTEMPTS, timeout = MINUTE, backoff = STEADY);
const ENDLESS: TaskPolicy = dtq::policy!(max_attempts = dtq::UNLIMITED_ATTEMPTS, policy = PATIENT);

#[dtq::task(policy = ENDLESS, unique)]
async fn shared_inherits(_b: String, _a: Option<u8>) {}

#[dtq::task(
    timeout = "none",
    queue = "other",
    policy = PATIENT,
    backoff = exponential(base = MINUTE),
    debounce(wait = MINUTE)
)]
async fn shared_overrides() {}

#[test]
fn own_options_override_those_of_the_policy() {
    let def = shared_inherits::DEF;
    assert_eq!(
        (def.name, def.queue, def.policy.max_attempts, def.policy.timeout),
        ("shared_inherits", NAME, None, Some(MINUTE))
    );
    assert_eq!(def.queue_limits.map(|limits| (limits.rate, limits.max_depth)), Some((Some(RATE.burst(2)), Some(100))));
    let def = shared_overrides::DEF;
    assert_eq!(
        (def.queue, def.queue_limits, def.policy.max_attempts, def.policy.timeout),
        ("other", None, Some(50), None)
    );
    assert_eq!(def.unique_mode, UniqueMode::debounce(MINUTE));
}

#[test]
fn a_key_without_a_template_has_all_arguments() {
    let key = |text: &str, number| shared_inherits::enqueue(text.into(), number).args().unique().unwrap();
    assert_eq!([key("x", None), key("x", Some(1))], [r#"{"b":"x"}"#, r#"{"a":1,"b":"x"}"#]);
    let long = "x".repeat(1000);
    assert!(key(&long, None).len() < 100 && key(&long, None) != key(&long, Some(1)));
}
