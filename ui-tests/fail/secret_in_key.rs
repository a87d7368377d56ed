use dtq::Secret;

#[dtq::task(idempotency_key = "{token}", unique = "{user}-{token}", group = "{token}")]
async fn login(_user: u64, _token: Secret<String>) {}

fn main() {}
