//! Shared state that is not sized. The program provides it in an `Arc` or a `Box`.
#![deny(warnings)]
use dtq::prelude::*;
use std::sync::Arc;

trait Mailer: Send + Sync {
    fn sender(&self) -> &str;
}

impl Mailer for String {
    fn sender(&self) -> &str {
        self
    }
}

type Length = dyn Fn(&str) -> usize + Send + Sync;

#[dtq::task]
async fn objects_async(#[state] mailer: &dyn Mailer, #[state] length: &Length) -> usize {
    tokio::task::yield_now().await;
    length(mailer.sender())
}

#[dtq::task]
fn objects_plain(#[state] shown: &(dyn std::fmt::Display + Send + Sync), #[state] name: &str) -> String {
    format!("{name} {shown}")
}

#[dtq::subscriber(list = "objects")]
async fn objects_subscriber(#[state] mailer: &dyn Mailer, text: String) {
    let _ = (mailer.sender(), text);
}

#[dtq::test]
async fn works(t: &TestApp) {
    t.setup(|app| {
        app.only_registered().register::<objects_async>().register::<objects_plain>();
    });
    t.state::<Arc<dyn Mailer>>(Arc::new(String::from("shop")));
    t.state::<Box<Length>>(Box::new(str::len));
    t.state::<Box<dyn std::fmt::Display + Send + Sync>>(Box::new(7));
    t.state::<Arc<str>>("order".into());
    objects_async::enqueue().await.unwrap();
    objects_plain::enqueue().await.unwrap();
    let drained = t.drain().await;
    assert_eq!(drained.results::<objects_async>(), [4]);
    assert_eq!(drained.results::<objects_plain>(), ["order 7"]);
}
