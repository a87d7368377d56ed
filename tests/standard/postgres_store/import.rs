//! `store import` copies a SQLite store. `upgrades/import.rs` checks that the copy behaves like the original.

use dtq::Client;
use dtq_tests::{ProgramFixture, TIMEOUT, World, eventually, temp_dir};

use super::assert_has;

#[tokio::test]
async fn an_import_needs_a_stopped_source_and_an_empty_target_and_can_be_repeated() {
    let (w, used, folder) = (World::postgres().await, World::postgres().await, temp_dir());
    let (target, used) = (ProgramFixture::new(&w), ProgramFixture::new(&used));
    let url = format!("sqlite:{}", folder.path().join("dtq.db").display());
    let source = ProgramFixture::at(url.clone());
    let id = source.quick(5).await.id().clone();
    assert_has(target.dtq(&["store", "import", &url]).err, "stop all workers");
    drop(source);

    used.quick(1).await;
    eventually("the target is refused", async || {
        used.dtq(&["store", "import", &url]).err.contains("already has tasks").then_some(())
    })
    .await;

    // The first interruption comes during the copy, and the second one at the commit.
    for (timing, is_source_usable) in [("", true), ("INITIALLY DEFERRED", false)] {
        w.tables().execute(&format!(
            "ALTER TABLE tasks ADD CONSTRAINT fails FOREIGN KEY (retention_ms) REFERENCES queues {timing}"
        ));
        let interrupted = target.dtq(&["store", "import", &url]);
        w.tables().execute("ALTER TABLE tasks DROP CONSTRAINT fails");
        assert_has(interrupted.err, "violates");
        assert_eq!(target.client.queues().await.unwrap(), []);
        assert_eq!(Client::connect(&url).is_ok(), is_source_usable);
    }

    let imported = target.dtq(&["store", "import", &url]);
    assert_has(imported.err, "(100%)");
    assert_has(imported.out, "imported 1 task,");
    assert_has(Client::connect(&url).unwrap_err(), "was imported into Postgres");
    let _worker = target.worker(&[]).await;
    assert_eq!(target.client.handle::<u64>(id).result(TIMEOUT).await.unwrap(), 5);
    assert_has(target.stdout(&["store", "import", &url]), "already imported");
    assert_has(used.dtq(&["store", "import", &url]).err, "would run twice");
}
