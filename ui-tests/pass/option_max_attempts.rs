//! `max_attempts = ..`, at its bounds.
use dtq::prelude::*;

#[dtq::task(max_attempts = 1)]
async fn once() {}
#[dtq::task(max_attempts = 4_294_967_295)]
async fn for_ever() {}

#[test]
fn works() {
    assert_eq!((once::DEF.policy.max_attempts, for_ever::DEF.policy.max_attempts), (Some(1), None));
}
