//! Messages from other programs: the commands that a real server executes for each outcome and form.
//!
//! Test names begin with the form and name the outcome. The extended tier repeats them on other servers.

mod channels;
mod claiming;
mod dead_letters;
mod delayed;
mod fixture;
mod kills;
mod limits;
mod list;
mod order;
mod outage;
mod poison;
mod publish;
mod recovery;
mod reliable_list;
mod start;
mod stream;

pub(crate) use fixture::{GROUP, KEY, SubscriberFixture};
