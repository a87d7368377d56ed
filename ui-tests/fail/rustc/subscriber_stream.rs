#[dtq::subscriber(stream = "orders")]
async fn no_group(_: String) {}

#[dtq::subscriber(stream = "", group = 7, start = "tomorrow", min_idle = "10ms", payload = "", headers, trim = "yes")]
async fn all_wrong(_: String) {}

#[dtq::subscriber(claiming = "orders", group = "billing")]
async fn no_idle_time(_: String) {}

#[dtq::subscriber(stream = "orders", group = "billing", dead_letter = "orders")]
async fn reads_its_dead_letters(_: String) {}

fn main() {}
