//! `cron = ".."`, `tz = ".."`, `every = ".."`, `missed = ".."`, `overlap = ".."`.
use std::time::Duration;

use dtq::TaskDef;
use dtq::prelude::*;
use dtq::types::schedule::{MissedRunPolicy, OverlapPolicy};

#[dtq::task(cron = "*/5 * * * *")]
async fn sweep() {}
#[dtq::task(cron = "30 2 * * MON-FRI", tz = "Europe/Berlin", missed = "skip", overlap = "skip")]
fn report(ctx: &Context, #[state] _rates: &Vec<u64>, #[arg(default)] limit: u32) -> u32 {
    ctx.attempt() + limit
}
#[dtq::task(every = "90s", missed = "all", overlap = "allow")]
async fn ping() {}
#[dtq::task(cron = "@Daily", tz = "UTC", missed = "once")]
async fn rotate() {}
#[dtq::task(cron = "0 0 29 2 *")]
async fn leap() {}

fn of<T: Task>() -> TaskDef {
    T::DEF
}

#[test]
fn works() {
    assert_eq!((of::<sweep>().cron, of::<sweep>().tz), (Some("*/5 * * * *"), "UTC"));
    assert_eq!((of::<sweep>().missed, of::<sweep>().overlap), (MissedRunPolicy::Once, OverlapPolicy::Skip));
    assert_eq!(of::<report>().tz, "Europe/Berlin");
    assert_eq!((of::<report>().missed, of::<report>().overlap), (MissedRunPolicy::Skip, OverlapPolicy::Skip));
    assert_eq!(of::<ping>().every, Some(Duration::from_secs(90)));
    assert_eq!(of::<ping>().missed, MissedRunPolicy::All);
    for def in [of::<sweep>(), of::<report>(), of::<ping>(), of::<rotate>(), of::<leap>()] {
        assert!(def.recurrence().unwrap().is_some());
    }
}
