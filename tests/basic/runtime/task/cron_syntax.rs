//! Invalid and rare cron expressions take little time.

use std::time::Duration;

use dtq::Recurrence;

#[test]
fn junk_is_refused_at_once_and_what_is_rare_is_found() {
    let began = cpu_time();
    let long = format!("{}1 * * * *", "1,".repeat(5_000));
    let junk = [
        "0 0 30 2 *",
        "0 0 31 4 *",
        "0 0 31 2,4,6 *",
        "*/0 * * * *",
        "1/0 * * * *",
        "60 * * * *",
        "5-1 * * * *",
        "",
        "* * * *",
    ];
    for text in junk.into_iter().chain([long.as_str()]) {
        assert!(Recurrence::cron(text, "Europe/Berlin").is_err(), "{text}");
    }
    for interval in [Duration::ZERO, Duration::from_nanos(1)] {
        assert!(Recurrence::every(interval).is_err());
    }
    // 1 August 2026, and 29 February 2028.
    let from = dtq::types::Timestamp::from_millis(1_785_542_400_000);
    let leap = Recurrence::cron("0 0 29 2 *", "Europe/Berlin").unwrap().next_after(from).unwrap();
    assert_eq!(leap.to_string(), "2028-02-28T23:00:00.000Z");
    let sparse = Recurrence::cron("0 0 29 2 */6", "America/New_York").unwrap();
    assert!(sparse.next_after(leap).unwrap() > leap);
    assert!(Recurrence::cron("* * * * *", &"Europe/".repeat(2_000)).unwrap_err().to_string().len() < 250);
    let used = cpu_time() - began;
    assert!(used < Duration::from_millis(100), "{used:?}");
}

/// Returns the processor time of this thread, which other processes do not affect.
fn cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap()
}
