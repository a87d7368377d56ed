#[dtq::task]
async fn charge(
    order: u64,
    #[cfg(any())] gone: Missing,
    #[cfg_attr(unix, arg(default))] note: String,
    #[cfg(all())] ctx: &dtq::Context,
) {
    let _ = (order, note, ctx);
}

fn main() {}
