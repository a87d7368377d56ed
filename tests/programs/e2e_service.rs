//! A program with its own flags, and a service beside its worker.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

#[derive(clap::Args)]
struct Flags {
    /// The port of the service
    #[arg(long)]
    port: String,
}

#[dtq::task]
async fn unused() {}

#[dtq::main]
async fn main(app: &mut dtq::App, flags: Flags) -> Result<(), Box<dyn Error>> {
    dtq_tests::end_with_parent();
    let port: u16 = flags.port.parse()?;
    app.service("http", async move |shutdown| {
        if port == 0 {
            return Err("the port is taken");
        }
        eprintln!("serving on {port}");
        shutdown.await;
        eprintln!("draining");
        while !Path::new("last-request-ends").exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        eprintln!("request answered");
        Ok(())
    });
    Ok(())
}
