//! `idempotency_key` and `unique`: templates over arguments of many types, and every setting of both.
#![deny(warnings)]
use std::fmt;
use std::time::Duration;

use dtq::prelude::*;
use dtq::{Idempotency, UniqueMode};

#[derive(serde::Serialize, serde::Deserialize)]
struct OrderId(u64);

impl fmt::Display for OrderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "o{}", self.0)
    }
}

#[dtq::task(idempotency_key = "order-{order}", unique = "order-{order}")]
async fn both(order: OrderId, cents: u64) {
    let _ = (order.0, cents);
}
#[dtq::task(idempotency_key(key = "{a}/{b}", keep = "1h"))]
fn kept(a: String, b: i8) {
    let _ = (a, b);
}
#[dtq::task(unique(key = "<{type}>",))]
async fn latest(ctx: &Context, r#type: char) {
    let _ = (ctx, r#type);
}
#[dtq::task(unique(period = "10m", key = "all"))]
async fn everything() {}
#[dtq::task(unique(key = "{until}-{key}-{__key}", until = "finished"))]
async fn odd_names(until: u8, key: u8, __key: u8) {
    let _ = (until, key, __key);
}
macro_rules! keyed {
    ($name:ident, $template:expr, $arg:ident) => {
        #[dtq::task(unique = $template)]
        async fn $name($arg: u8) {
            let _ = $arg;
        }
    };
}
keyed!(made, "n-{n}", n);
#[dtq::task]
async fn neither() {}

#[test]
fn works() {
    let call = both::enqueue(OrderId(17), 500);
    assert_eq!(call.args().idempotency(), Some(Idempotency::new("order-o17")));
    assert_eq!(call.args().unique(), Some("order-o17".into()));
    assert_eq!((both::DEF.idempotency_key, both::DEF.unique), (Some("order-{order}"), Some("order-{order}")));
    let kept = kept::enqueue("x".into(), -3);
    let hour = Duration::from_secs(3600);
    assert_eq!(kept.args().idempotency(), Some(Idempotency::new("x/-3").keep(hour)));
    assert_eq!(latest::enqueue('é').args().unique(), Some("<é>".into()));
    assert_eq!(everything::DEF.unique_mode, UniqueMode::Period(Duration::from_secs(600)));
    assert_eq!((latest::DEF.unique_mode, odd_names::DEF.unique_mode), (UniqueMode::Latest, UniqueMode::UntilFinished));
    assert_eq!(everything::enqueue().args().unique(), Some("all".into()));
    assert_eq!(odd_names::enqueue(1, 2, 3).args().unique(), Some("1-2-3".into()));
    assert_eq!(made::enqueue(7).args().unique(), Some("n-7".into()));
    assert_eq!((neither::enqueue().args().idempotency(), neither::enqueue().args().unique()), (None, None));
}
