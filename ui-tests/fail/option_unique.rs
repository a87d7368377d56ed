#[dtq::task(unique = "order-{ordr}")]
async fn typo(order: u64) {
    let _ = order;
}
#[dtq::task(unique = "order-{ctx}-{db}")]
async fn no_arguments(ctx: &dtq::Context, #[state] db: &String) {
    let _ = (ctx, db);
}
#[dtq::task(unique = "order-{order")]
async fn open(order: u64) {
    let _ = order;
}
#[dtq::task(unique = "order-order}")]
async fn closed(order: u64) {
    let _ = order;
}
#[dtq::task(unique = "order-{order:03}")]
async fn format(order: u64) {
    let _ = order;
}
#[dtq::task(unique = "order-{order.id}")]
async fn field(order: u64) {
    let _ = order;
}
#[dtq::task(unique = "order-{}")]
async fn unnamed(order: u64) {
    let _ = order;
}
#[dtq::task(unique = "")]
async fn empty(order: u64) {
    let _ = order;
}
#[dtq::task(unique = order)]
async fn expression(order: u64) {
    let _ = order;
}
#[dtq::task(unique)]
async fn with_secret(order: u64, card: dtq::Secret<String>) {
    let _ = (order, card);
}
#[dtq::task(unique = "order")]
async fn no_braces(order: u64) {
    let _ = order;
}
#[dtq::task(unique = "1h")]
async fn duration(order: u64) {
    let _ = order;
}
#[dtq::task(unique = "{order}{part}")]
async fn adjacent(order: u64, part: u64) {
    let _ = (order, part);
}

fn main() {
    let _ = (typo::enqueue(1), field::enqueue(1), empty::enqueue(1));
}
