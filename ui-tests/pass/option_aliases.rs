//! `aliases = [..]`.
use dtq::prelude::*;

#[dtq::task(aliases = ["old", "billing:older"])]
async fn charge() {}
#[dtq::task(name = "refund.v2", aliases = ["refund",])]
async fn refund() {}
#[dtq::task]
async fn plain() {}

#[dtq::task(aliases = ["index"], group = "{tenant}", batch(size = 2))]
async fn with_group_and_batch(_tenant: u8, #[each] _all: Vec<u8>) {}

/// The remedy for the options that cannot have aliases.
#[dtq::task(name = "sync", idempotency_key = "{user}", group = "{user}", ordered, concurrency = 1, rate = "1/s")]
async fn sync_user(_user: u8) {}

#[test]
fn works() {
    assert_eq!((charge::DEF.name, charge::DEF.aliases), ("charge", &["old", "billing:older"][..]));
    assert_eq!((refund::DEF.name, refund::DEF.aliases), ("refund.v2", &["refund"][..]));
    assert_eq!((with_group_and_batch::DEF.aliases, sync_user::DEF.name), (&["index"][..], "sync"));
    assert!(plain::DEF.aliases.is_empty());
}
