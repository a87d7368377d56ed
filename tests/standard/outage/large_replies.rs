//! A worker that receives small replies, but no large ones.

use dtq_tests::{Fault, ProgramFixture, Proxy, TIMEOUT, World, eventually, task};

use super::{Site, worker};

/// `faulty` reaches the store of `healthy` through the proxy.
async fn assert_gives_way(proxy: &Proxy, faulty: &ProgramFixture, healthy: &ProgramFixture) {
    let program = worker(faulty, &[]).await;
    proxy.set(Fault::CutRepliesAbove(1400));
    let payload = format!(r#"{{"n":7{}}}"#, " ".repeat(2000));
    let handle = healthy.send::<u64>(task("quick").payload(payload).max_attempts(1).build()).await;
    program.logs("giving way to other workers", 1).await;

    let _healthy = healthy.worker(&[]).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 7);
    let is_named = async || healthy.dtq(&["doctor"]).out.contains("Unable to: receive tasks").then_some(());
    eventually("doctor names the worker", is_named).await;
}

#[tokio::test]
async fn on_redis() {
    let Site { server, proxy, fixture } = Site::new().await;
    assert_gives_way(&proxy, &fixture, &ProgramFixture::at(server.url())).await;
}

#[tokio::test]
async fn on_postgres() {
    let w = World::postgres().await;
    let schema = w.schema().unwrap();
    let proxy = Proxy::to(schema.store_port()).await.unwrap();
    assert_gives_way(&proxy, &ProgramFixture::at(schema.url_at(proxy.port())), &ProgramFixture::new(&w)).await;
}
