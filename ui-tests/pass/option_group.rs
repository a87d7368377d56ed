//! `group = ..`, `group_concurrency = ..` and `group_rate = ..`.
use dtq::prelude::*;
use dtq::types::limits::Rate;

#[dtq::task(group = "{tenant}", group_concurrency = 3, group_rate = "5/s", burst = 2)]
async fn send(tenant: u64, order: u64) {
    let _ = (tenant, order);
}

#[test]
fn works() {
    assert_eq!((send::DEF.group_concurrency, send::DEF.group_rate), (Some(3), Some(Rate::per_second(5))));
    assert_eq!(send { tenant: 7, order: 1 }.group().as_deref(), Some("7"));
}
