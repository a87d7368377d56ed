//! Messages from other programs: the commands that a real server executes for each outcome and form.
//!
//! Test names begin with the form and name the outcome. The extended tier repeats them on other servers.

mod channels;
mod claiming;
mod crashes;
mod dead_letters;
mod delayed_retries;
mod fixture;
mod limits;
mod list;
mod order;
mod outage;
mod publish;
mod reclaim;
mod reliable_list;
mod startup;
mod stream;
mod suspects;

pub(crate) use fixture::{GROUP, KEY, SubscriberFixture};
