//! The move from a SQLite file to Postgres.

use std::ops::Range;

use dtq::store::sqlite::Export;
use dtq_tests::upgrades::{Kind, OPENED, Site, recorded_commits, todays_program};
use dtq_tests::{World, stdout_of, temp_dir};

use super::assert_same_lines;
use super::recordings::finish;
use super::scenario::{HALF, STEPS, time_of};

/// Runs steps, and returns what they have read.
async fn play(w: &World, steps: Range<usize>) -> String {
    let mut read = String::new();
    for step in steps {
        w.advance(time_of(step).since(w.now()));
        read += &STEPS[step].1(w).await;
    }
    read
}

async fn after_first_half() -> World {
    let w = World::sqlite().await;
    play(&w, 0..HALF).await;
    w
}

#[tokio::test]
async fn postgres_continues_with_an_imported_file() {
    let (own, imported, dir) = (after_first_half().await.reopened().await, World::postgres().await, temp_dir());
    let (store, file) = (imported.store(), dir.path().join("copy.db"));
    own.store().deregister("w1").await.unwrap();
    own.tables().execute(&format!("VACUUM INTO '{}'", file.display()));
    tokio::task::spawn_blocking(move || store.schema().unwrap().import(&Export::open(&file)?, &mut drop))
        .await
        .unwrap()
        .unwrap();
    let (found, expected) = (play(&imported, HALF..STEPS.len()).await, play(&own, HALF..STEPS.len()).await);
    assert_same_lines(&without_new_numbers(&found), &without_new_numbers(&expected), "the import");
}

/// Each store has its own numbers for leases, and for the run of the schedule.
fn without_new_numbers(text: &str) -> String {
    let new_id = format!("-{}-", time_of(HALF + 1).as_millis());
    let lines = text.lines().filter(|line| !line.contains(" token: ") && !line.contains(" grant: "));
    Vec::from_iter(lines.filter_map(|line| line.split(&new_id).next())).join("\n")
}

#[tokio::test]
async fn postgres_finishes_the_work_in_a_file_of_each_release() {
    let checks = recorded_commits().into_iter().map(async |commit| {
        let (old, new) = (Site::recorded(Kind::Sqlite, &commit), Site::empty(Kind::Postgres));
        new.set_clock(OPENED);
        for file in ["ledger", "application.db"] {
            std::fs::copy(old.path(file), new.path(file)).unwrap();
        }
        stdout_of(new.command(&todays_program(), None).args(["store", "import", &old.url()]));
        finish(&new).await;
    });
    futures_util::future::join_all(checks).await;
}
