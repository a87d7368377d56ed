//! `rate = ..` and `burst = ..`.
use dtq::prelude::*;
use dtq::types::limits::Rate;

#[dtq::task(rate = "100/m", burst = 5)]
async fn spread_over_minutes() {}
#[dtq::task(rate = "1/d")]
fn once_a_day() {}

#[test]
fn works() {
    assert_eq!((spread_over_minutes::DEF.rate, spread_over_minutes::DEF.burst), (Some(Rate::per_minute(100)), Some(5)));
    assert_eq!((once_a_day::DEF.rate, once_a_day::DEF.burst), (Some(Rate::per_day(1)), None));
}
