//! What a store reports about itself.

use std::time::Duration;

use dtq_tests::{World, on_all_stores};

async fn it_reports_its_product_and_version(w: &World) {
    let store = w.store().describe().await.unwrap();
    assert!(["SQLite", "Postgres", "Redis", "Valkey"].contains(&store.product), "{store:?}");
    assert!(store.version.starts_with(|first: char| first.is_ascii_digit()), "{store:?}");
    assert!(!store.settings.is_empty() && store.settings.iter().all(|(_, value)| !value.is_empty()), "{store:?}");
}

async fn its_clock_is_the_one_that_it_decides_by(w: &World) {
    let before = w.store().describe().await.unwrap().now;
    w.advance(Duration::from_secs(3600));
    let after = w.store().describe().await.unwrap().now;
    w.assert_passed(after.since(before), Duration::from_secs(3600));
    let now = w.store().now().await.unwrap();
    assert!(now >= after, "{now:?} is before {after:?}");
    w.assert_passed(now.since(before), Duration::from_secs(3600));
}

on_all_stores! {
    it_reports_its_product_and_version,
    its_clock_is_the_one_that_it_decides_by,
}
