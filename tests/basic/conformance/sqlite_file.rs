//! The file of the embedded store. These tests read the file or raw rows.

use std::path::Path;
use std::time::Duration;

use dtq::store::sqlite::{SqliteOptions, SqliteStore};
use dtq::store::{BATCH, Settlement, Store, StoreError, TaskStore, Transition};
use dtq::types::Status;
use dtq_tests::{RETENTION, Reply, World, assert_sound, claim_request, eventually, promptly, task, temp_dir};
use rusqlite::Connection;

/// The error for a file that cannot be used.
fn refusal(path: &Path) -> StoreError {
    match SqliteStore::open(path, SqliteOptions::default()) {
        Ok(_) => panic!("{} was opened", path.display()),
        Err(error) => error,
    }
}

fn assert_unusable(path: &Path) {
    let error = refusal(path);
    assert!(matches!(error, StoreError::Unusable { .. }) && !error.is_transient(), "{error:?}");
    assert!(error.to_string().contains(&*path.to_string_lossy()), "it names the file: {error}");
}

#[cfg(unix)]
#[tokio::test]
async fn only_the_owner_can_read_a_new_store_until_it_is_shared() {
    use std::os::unix::fs::PermissionsExt;
    for (chosen, expected) in [(None, 0o600), (Some(0o660), 0o660)] {
        let dir = temp_dir();
        let file = dir.path().join("dtq.db");
        if let Some(mode) = chosen {
            std::fs::File::create(&file).unwrap().set_permissions(PermissionsExt::from_mode(mode)).unwrap();
        }
        let store = SqliteStore::open(&file, SqliteOptions::default()).unwrap();
        store.enqueue(vec![task("a").build()]).await.unwrap();
        for name in ["dtq.db", "dtq.db-wal", "dtq.db-shm"] {
            assert_eq!(dir.path().join(name).metadata().unwrap().permissions().mode() & 0o777, expected, "{name}");
        }
    }
}

#[tokio::test]
async fn a_reopened_file_still_holds_everything() {
    let w = World::sqlite().await;
    let mut ids = Vec::new();
    for status in Status::ALL {
        ids.push(w.create_as(status, task("a").queue(&format!("q-{status}")).retention(RETENTION * 10)).await.id);
    }
    let mut before = Vec::new();
    for id in &ids {
        before.push((w.snapshot(id).await, w.events_of(id).await));
    }
    let w = w.reopened().await;
    for (id, before) in ids.iter().zip(before) {
        assert_eq!((w.snapshot(id).await, w.events_of(id).await), before);
    }
}

#[tokio::test]
async fn a_lease_outlives_the_process_that_granted_it() {
    let w = World::sqlite().await;
    let held = w.running(task("a")).await;
    let w = w.reopened().await;
    assert_eq!(w.renew(&[&held.lease]).await, [dtq::store::RenewOutcome::Renewed]);
    w.succeed(&held).await;
}

#[tokio::test]
async fn a_released_token_is_not_granted_again_after_a_reopening() {
    let w = World::sqlite().await;
    let first = w.running(task("a")).await;
    w.release(&first).await;
    let w = w.reopened().await;
    assert_ne!(w.claim_one().await.lease.token, first.lease.token);
}

#[tokio::test]
async fn a_missing_directory_is_an_error_that_names_the_path() {
    let dir = temp_dir();
    assert_unusable(&dir.path().join("missing").join("dtq.db"));
    assert!(!dir.path().join("missing").exists(), "a directory was made behind the user's back");
}

#[tokio::test]
async fn a_directory_is_not_a_file() {
    let dir = temp_dir();
    assert_unusable(dir.path());
}

#[tokio::test]
async fn a_place_that_cannot_be_written_is_an_error() {
    // The tests may run as root, who ignores file modes. Nobody can create a file under a device.
    assert_unusable(Path::new("/dev/null/dtq.db"));
}

#[tokio::test]
async fn a_file_of_another_kind_is_refused_and_left_alone() {
    let dir = temp_dir();
    let path = dir.path().join("notes.txt");
    let text = "not a database, but a text file\n".repeat(100);
    std::fs::write(&path, &text).unwrap();
    assert_unusable(&path);
    assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
}

#[tokio::test]
async fn a_database_of_another_program_is_refused_and_left_alone() {
    let dir = temp_dir();
    let path = dir.path().join("other.db");
    Connection::open(&path).unwrap().execute_batch("CREATE TABLE tasks (id INTEGER); PRAGMA user_version = 1").unwrap();
    let before = std::fs::read(&path).unwrap();
    assert_unusable(&path);
    assert_eq!(std::fs::read(&path).unwrap(), before);
}

#[tokio::test]
async fn a_file_of_another_version_is_refused() {
    let w = World::sqlite().await;
    w.enqueue(task("a")).await;
    for version in ["0", "1000"] {
        Connection::open(w.file()).unwrap().execute_batch(&format!("PRAGMA user_version = {version}")).unwrap();
        let error = refusal(&w.file());
        assert!(matches!(error, StoreError::Unusable { .. }), "{error:?}");
        assert!(error.to_string().contains(&format!("format {version},")), "{error}");
    }
}

#[tokio::test]
async fn nothing_is_left_when_the_retention_is_over() {
    for retention in [Duration::ZERO, RETENTION] {
        let w = World::sqlite().await;
        w.every_end_and_after(retention).await;
        let file = Connection::open(w.file()).unwrap();
        for table in ["tasks", "attempts", "reports", "log", "cancellations"] {
            let rows: i64 = file.query_row(&format!("SELECT count(*) FROM {table}"), (), |row| row.get(0)).unwrap();
            assert_eq!(rows, 0, "{table}, retention {retention:?}");
        }
    }
}

#[tokio::test]
async fn a_damaged_file_is_an_error_and_not_a_panic() {
    let w = World::sqlite().await;
    w.enqueue_many(500, || task("a").payload("x".repeat(200))).await;
    let path = w.file();
    let copy = path.with_file_name("copy.db");
    Connection::open(&path).unwrap().execute("VACUUM INTO ?1", [copy.to_string_lossy()]).unwrap();
    let mut bytes = std::fs::read(&copy).unwrap();
    // Every page except the first, which identifies the file.
    bytes[4096..].fill(0xa5);
    std::fs::write(&copy, bytes).unwrap();
    let error = match SqliteStore::open(&copy, SqliteOptions::default()) {
        Err(error) => error,
        Ok(store) => {
            let claimed = store.claim(claim_request(10)).await;
            claimed.err().or(store.enqueue(vec![task("a").build()]).await.err()).expect("an error")
        }
    };
    assert!(!error.is_transient(), "{error:?}");
}

#[tokio::test]
async fn another_programs_write_lock_is_a_transient_refusal() {
    let w = World::sqlite().await;
    let options = SqliteOptions::default().busy_timeout(Duration::from_millis(50));
    let store = SqliteStore::open(w.file(), options).unwrap();
    let other = Connection::open(w.file()).unwrap();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let new = task("a").build();
    let error = promptly("the call gives up", store.enqueue(vec![new.clone()])).await.unwrap_err();
    assert!(matches!(error, StoreError::Refused { .. }) && error.is_transient(), "{error:?}");
    other.execute_batch("COMMIT").unwrap();
    assert!(store.enqueue(vec![new]).await.unwrap()[0].is_new());
}

#[tokio::test]
async fn a_long_reader_blocks_no_writer() {
    let w = World::sqlite().await;
    w.enqueue(task("a")).await;
    let reader = Connection::open(w.file()).unwrap();
    reader.execute_batch("BEGIN").unwrap();
    let count = |sql: &str| reader.query_row(sql, (), |row| row.get::<_, i64>(0)).unwrap();
    assert_eq!(count("SELECT count(*) FROM tasks"), 1);
    let delivery = w.claim_one().await;
    w.succeed(&delivery).await;
    w.enqueue(task("b")).await;
    assert_eq!(count("SELECT count(*) FROM tasks"), 1, "the reader sees its own moment");
}

#[tokio::test]
async fn raw_rows_nothing_is_left_of_drained_tasks_without_retention() {
    let w = World::sqlite().await;
    w.enqueue_many(200, || task("a").retention(Duration::ZERO)).await;
    for (n, delivery) in w.drain(claim_request(64)).await.iter().enumerate() {
        match n % 4 {
            0 => w.drop_task(delivery).await,
            1 => w.retry(delivery, Duration::ZERO).await,
            2 => w.release(delivery).await,
            _ => w.succeed(delivery).await,
        }
    }
    for delivery in w.drain(claim_request(64)).await {
        w.succeed(&delivery).await;
    }
    assert_eq!(rows(&w, "tasks"), 0);
    assert_eq!(rows(&w, "attempts"), 0);
}

#[tokio::test]
async fn raw_rows_finished_tasks_are_removed_once_their_retention_is_over() {
    let w = World::sqlite().await;
    for _ in 0..20 {
        let delivery = w.running(task("a").retention(Duration::from_secs(60))).await;
        w.succeed(&delivery).await;
    }
    assert_eq!(rows(&w, "tasks"), 20);
    w.advance(Duration::from_secs(61));
    eventually("the rows are gone", || async {
        // Any operation may delete expired data.
        let delivery = w.running(task("b").retention(Duration::ZERO)).await;
        w.succeed(&delivery).await;
        w.advance(Duration::from_secs(60));
        (rows(&w, "tasks") == 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn raw_rows_the_event_log_is_bounded() {
    let w = World::sqlite().await;
    let options = SqliteOptions::default().event_log_size(100);
    let store = SqliteStore::open(w.file(), options).unwrap();
    for _ in 0..400 {
        store.enqueue(vec![task("a").build()]).await.unwrap();
    }
    let length = w.events(&[dtq_tests::queue("default")]).await.len();
    assert!((100..=300).contains(&length), "{length} events are kept");
}

#[tokio::test]
async fn the_file_is_sound_after_a_busy_life() {
    let w = World::sqlite().await;
    let second = w.second_store().await;
    w.enqueue_many(300, || task("a").payload("x".repeat(1000))).await;
    let workers = [w.store(), second].map(|store| {
        tokio::spawn(async move {
            while store.claim(claim_request(20)).await.unwrap().more {
                store.enqueue(vec![task("b").retention(Duration::ZERO).build()]).await.unwrap();
            }
        })
    });
    for worker in workers {
        promptly("a worker ends", worker).await.unwrap();
    }
    let conn = Connection::open(w.file()).unwrap();
    let transition: String = conn.query_row("PRAGMA integrity_check", (), |row| row.get(0)).unwrap();
    assert_eq!(transition, "ok");
}

#[tokio::test]
async fn memory_is_one_store_per_opening() {
    let open = || SqliteStore::open(":memory:", SqliteOptions::default()).unwrap();
    let one = open();
    let two = open();
    let new = one.enqueue(vec![task("a").build()]).await.unwrap().remove(0);
    assert_eq!(one.claim(claim_request(1)).await.unwrap().deliveries.len(), 1);
    assert_eq!(two.get(new.id()).await.unwrap(), None);
    assert_eq!(one.dedicated().await.unwrap().get(new.id()).await.unwrap().unwrap().status, Status::Running);
    assert!(!Path::new(":memory:").exists());
}

#[tokio::test]
async fn odd_paths_are_paths() {
    let dir = temp_dir();
    for name in ["with space.db", "é🦀.db", "file:odd?mode=ro.db", "100%.db", "a'b\"c.db"] {
        let path = dir.path().join(name);
        let store = SqliteStore::open(&path, SqliteOptions::default()).unwrap();
        store.enqueue(vec![task("a").build()]).await.unwrap();
        assert!(path.exists(), "{name}");
    }
}

fn rows(w: &World, table: &str) -> i64 {
    let conn = Connection::open(w.file()).unwrap();
    conn.query_row(&format!("SELECT count(*) FROM {table}"), (), |row| row.get(0)).unwrap()
}

/// Lets so many tasks with a payload of 20 kB succeed.
async fn finish_large_tasks(w: &World, count: usize) {
    w.enqueue_new(vec![task("a").payload(format!("{:?}", "x".repeat(20_000))).build(); count]).await;
    let settle = |delivery| Settlement { delivery, transition: Transition::Succeeded { result: None } };
    w.store().settle(w.drain(claim_request(BATCH)).await.into_iter().map(settle).collect()).await.unwrap();
}

#[tokio::test]
async fn an_idle_worker_deletes_expired_records_and_shrinks_the_file_without_waiting_for_its_next_poll() {
    let w = World::sqlite().await;
    finish_large_tasks(&w, 12 * BATCH).await;
    let size = || std::fs::metadata(w.file()).unwrap().len() >> 20;
    assert!(size() > 15, "{} MB", size());

    // The clock moves only as far as each claim asks the worker to wait.
    let began = w.now().plus(2 * RETENTION);
    let mut wait = Some(2 * RETENTION);
    while let Some(time) = wait {
        w.advance(time);
        wait = w.claim_with(claim_request(1)).await.next_upkeep;
    }
    assert!(w.now().since(began) < Duration::from_secs(1));
    eventually("the file has shrunk", || async { (size() < 6).then_some(()) }).await;
    assert_sound(&w.file());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_documented_backup_ends_while_tasks_are_enqueued_and_can_be_used() {
    let w = World::sqlite().await;
    finish_large_tasks(&w, BATCH).await;
    let waiting = w.enqueue(task("a")).await;
    let dir = temp_dir();
    let file = w.file();
    let copy = dir.path().join("backup.db");
    let page = include_str!("../../../docs/operations/sqlite.md");
    let statement = page.split('"').find(|part| part.starts_with("VACUUM INTO")).unwrap();
    let statement = statement.replace("backup.db", copy.to_str().unwrap());

    let backup = tokio::task::spawn_blocking(move || Connection::open(file)?.execute_batch(&statement));
    while !backup.is_finished() {
        w.enqueue(task("a")).await;
    }
    backup.await.unwrap().unwrap();
    let restored = SqliteStore::open(&copy, SqliteOptions::default()).unwrap();
    assert_eq!(restored.claim(claim_request(1)).await.unwrap().deliveries[0].lease.task_id, waiting);
}

/// Older versions of SQLite can lose commits if a checkpoint runs beside a write. A checkpoint that holds the write
/// lock is always complete, so the log restarts although two connections keep writing.
#[tokio::test(flavor = "multi_thread")]
async fn two_writers_lose_nothing_across_checkpoints_and_keep_the_log_small() {
    let dir = temp_dir();
    let path = dir.path().join("dtq.db");
    let open = || dtq::Client::sqlite(&path, SqliteOptions::default().busy_timeout(Duration::from_secs(60))).unwrap();
    let clients = [open(), open()];
    let payload = format!(r#"{{"text":"{}"}}"#, "x".repeat(500_000));
    let write = async |client: &dtq::Client| {
        for _ in 0..50 {
            client.enqueue_raw(vec![task("a").payload(payload.clone()).build()]).await.unwrap().remove(0).unwrap();
        }
    };
    tokio::join!(write(&clients[0]), write(&clients[1]));

    assert!(std::fs::metadata(dir.path().join("dtq.db-wal")).unwrap().len() < 32 << 20);
    assert_eq!(clients[0].queue("default").stats().await.unwrap().queued, 100);
    let check = Connection::open(&path).unwrap().query_row("PRAGMA integrity_check", (), |row| row.get::<_, String>(0));
    assert_eq!(check.unwrap(), "ok");
}
