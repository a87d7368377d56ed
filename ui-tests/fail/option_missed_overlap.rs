#[dtq::task(every = "1h", missed = "never")]
async fn missed() {}
#[dtq::task(every = "1h", missed = "onse")]
async fn typo() {}
#[dtq::task(every = "1h", missed = true)]
async fn no_word() {}
#[dtq::task(every = "1h", overlap = "queue")]
async fn overlap() {}
#[dtq::task(missed = "skip")]
async fn missed_alone() {}
#[dtq::task(overlap = "skip", queue = "high")]
async fn overlap_alone() {}

#[dtq::task(every = "1m", overlap = "allow")]
async fn workflows_pile_up(_flow: &dtq::Flow) {}

#[dtq::task(every = "1h", missed = "skip", unique(until = "finished"), ttl = "1h")]
async fn drops_periods(_period: dtq::Period) {}

fn main() {}
