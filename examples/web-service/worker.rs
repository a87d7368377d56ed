//! A worker of the photo service in its own program. Run it next to `web-service`, in the same folder, once or
//! several times: `cargo run --example web-service-worker --features web`. Add `-- status` to see the queues.

mod tasks;

#[dtq::main]
async fn main(app: &mut dtq::App) -> std::io::Result<()> {
    app.state(tasks::Album::open("photos")?);
    Ok(())
}
