//! An actix-web server with a worker. Each of its 16 threads has a runtime of its own, and all share one client.

use std::time::Duration;

use actix_web::error::ErrorInternalServerError;
use actix_web::{App, HttpServer, rt, web};
use dtq::{Client, Worker, WorkerConfig};

#[dtq::task]
async fn double(n: u32) -> u32 {
    2 * n
}

/// Replies with the result and the thread that waited for it.
async fn call(client: web::Data<Client>, n: web::Path<u32>) -> actix_web::Result<String> {
    let handle = double::enqueue(*n).on(&client).await.map_err(ErrorInternalServerError)?;
    let result = handle.result(Duration::from_secs(3600)).await.map_err(ErrorInternalServerError)?;
    Ok(format!("{result} {:?}", std::thread::current().id()))
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    rt::System::new().block_on(async {
        let client = Client::connect(&std::env::var("DTQ_URL")?)?;
        let _worker = Worker::new(client.clone(), dtq::App::new(), WorkerConfig::new())?.start().await?;

        let client = web::Data::new(client);
        let app = move || App::new().app_data(client.clone()).route("/{n}", web::get().to(call));
        let server = HttpServer::new(app).workers(16).bind("127.0.0.1:0")?;
        eprintln!("listening on {}", server.addrs()[0]);
        Ok(server.run().await?)
    })
}
