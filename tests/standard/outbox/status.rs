//! What operators see of an outbox.

use dtq::store::{Heartbeat, Member};
use std::time::Duration;

use dtq::database::DatabaseFuture;
use dtq::outbox::{Database, Dialect, Relay};
use dtq::types::outbox::{Backlog, RelayInfo};
use dtq_tests::{
    AppDatabase, DEFAULT, ProgramFixture, RecordingPool, World, eventually, http, lasting, on_all_stores, with,
};

use crate::fixture::Fixture;
use crate::program::numbered;

/// Waits until the output of `doctor` contains a text, and returns it.
async fn doctor_says(w: &World, words: &str) -> String {
    let cli = ProgramFixture::new(w);
    let report = || async {
        lasting(Duration::from_millis(100)).await;
        let report = cli.dtq(&["doctor"]).out;
        // Shown only if the test fails.
        eprintln!("{report}");
        report.contains(words).then_some(report)
    };
    eventually(&format!("doctor says {words:?}"), report).await
}

async fn a_failing_row_is_shown_everywhere(w: &World) {
    let f = Fixture::new(w).await;
    let report = doctor_says(w, "no live workers").await;
    assert_eq!(report.contains("0 relays"), !w.is_postgres(), "{report}");
    // The relay needs no inbox.
    f.db.execute("DROP TABLE dtq_inbox").await;
    let relay = f.process(&[]);
    f.db.insert_row(DEFAULT, "credits", "{}", "{}").await;

    let report = doctor_says(w, "1 row in the outbox cannot be applied.").await;
    assert!(report.contains(r#"did you mean "credit"?"#) && report.contains("correct or delete the rows"), "{report}");
    let query = report.split('`').find(|part| part.starts_with("SELECT")).unwrap();
    assert_eq!(f.db.number(&format!("SELECT count(*) FROM ({query}) AS listed")).await, 1);
    relay.logs("outbox rows cannot be applied", 1).await;
    let cli = ProgramFixture::new(w);
    let summary = "1 relay, 0 rows pending, 1 failing";
    assert!(cli.stdout(&["status"]).contains(summary));
    assert_eq!(cli.json(&["status"])[0]["relays"][0]["failing"], 1);

    let address = http::serve(cli.client.clone()).await;
    let metrics = http::get(&address, "/metrics/fleet", &[]).await.text;
    for line in ["relays 1", "relays_failing 0", "pending 0", "failing 1", "oldest_seconds 0"] {
        assert!(metrics.contains(&format!("\ndtq_outbox_{line}\n")), "{metrics}");
    }
    let page = http::get(&address, "/overview", &[]).await.text;
    assert!(page.contains("1 row in the outbox cannot be applied."), "{page}");

    relay.signal("TERM");
    assert_eq!(relay.exits().await.0, Some(0));
    assert_eq!(relay.lines("outbox rows cannot be applied").len(), 1);
}

async fn a_missing_table_is_reported_until_it_is_created(w: &World) {
    let f = Fixture::new(w).await;
    f.db.execute("DROP TABLE dtq_outbox").await;
    let relay = f.process(&[]);
    let report = doctor_says(w, "create the tables that the `store outbox-schema` command prints").await;
    assert!(report.contains("1 of 1 relay cannot use the outbox."), "{report}");

    let cli = ProgramFixture::new(w);
    f.db.execute(&cli.stdout(&["store", "outbox-schema", f.db.choose("postgres", "sqlite")])).await;
    f.commit(numbered::enqueue(0, 1)).await;
    f.record::<numbered>().await;
    relay.logs("outbox relay can use its database again", 1).await;
}

async fn an_unreachable_database_is_reported_and_loses_nothing(w: &World) {
    let mut f = Fixture::new(w).await;
    f.commit(numbered::enqueue(0, 1)).await;
    // A link to the file that does not exist yet makes it unreachable.
    let folder = dtq_tests::temp_dir();
    let url = match &mut f.db.server {
        Some(server) => server.stop().map(|()| f.db.url.clone()).unwrap(),
        None => AppDatabase::sqlite_url(&folder.path().join("link")),
    };
    let _relay = f.process(&[("DATABASE_URL", &url)]);
    doctor_says(w, "check that the database is reachable").await;

    match &mut f.db.server {
        Some(server) => server.start_again().unwrap(),
        None => {
            let file = std::path::Path::new(f.db.url.trim_start_matches("sqlite://"));
            std::os::unix::fs::symlink(file.parent().unwrap(), folder.path().join("link")).unwrap();
        }
    }
    f.record::<numbered>().await;
}

async fn doctor_names_a_pool_without_a_free_connection(w: &World) {
    let f = Fixture::new(w).await;
    let pool = sqlx::any::AnyPoolOptions::new().max_connections(1).acquire_timeout(10 * dtq_tests::TIMEOUT);
    let pool = pool.connect(&f.db.url).await.unwrap();
    let _busy = pool.acquire().await.unwrap();
    // The relay needs its own task, because each run of `doctor` blocks this one.
    let relay = tokio::spawn(Relay::new(pool.clone(), w.client()).run());
    let has_problem = |relay: &RelayInfo| relay.database_problem.is_some();
    let client = w.client();
    eventually("the relay reports", || async { client.relays().await.unwrap().pop().filter(has_problem) }).await;
    assert!(doctor_says(w, "no free connection").await.contains("its own small pool"));
    relay.abort();
}

/// A pool on which a relay finds no due rows, so that they keep waiting.
struct NeverReads(RecordingPool);

impl Database<Self> for NeverReads {
    fn dialect(&self) -> Dialect {
        self.0.dialect()
    }

    fn query(&self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
        if parameter.contains("row_size") { Box::pin(async { Ok(Vec::new()) }) } else { self.0.query(sql, parameter) }
    }
}

async fn the_age_of_the_oldest_row_is_reported(w: &World) {
    const AGE: Duration = Duration::from_secs(600);
    let f = Fixture::new(w).await;
    f.commit(numbered::enqueue(0, 1)).await;
    f.db.age_rows(AGE).await;

    let client = w.client();
    let relay = tokio::spawn(Relay::new(NeverReads(RecordingPool::new(&f.db)), client.clone()).run());
    let backlog = eventually("a relay reports", || async { client.relays().await.unwrap().pop()?.backlog }).await;
    assert!(backlog.pending == 1 && (AGE..2 * AGE).contains(&backlog.oldest), "{backlog:?}");
    relay.abort();
}

on_all_stores! {
    doctor_names_a_pool_without_a_free_connection,
    the_age_of_the_oldest_row_is_reported,
    a_failing_row_is_shown_everywhere,
    a_missing_table_is_reported_until_it_is_created,
    an_unreachable_database_is_reported_and_loses_nothing,
}

/// `tests/basic/runtime/outbox.rs` shows that a relay sends such a report.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_shows_slow_reads_and_old_rows() {
    let w = World::redis().await;
    // The report never expires.
    w.server().stop_clock(w.now());
    let backlog = with!(Backlog::default(), pending = 10_000, oldest = Duration::from_secs(600));
    let info = with!(RelayInfo::default(), backlog = Some(backlog), slow_read = Some(Duration::from_millis(300)));
    let info = with!(info, delivery_error = Some("queue mail: no reply".into()));
    w.store().heartbeat(Heartbeat::new(Member::Relay(info), RelayInfo::TTL)).await.unwrap();

    let report = ProgramFixture::new(&w).dtq(&["doctor"]).out;
    assert!(report.contains("Reading the outbox takes 0.3 s."), "{report}");
    assert!(report.contains("waiting in the outbox.") && report.contains("Oldest: 10 min"), "{report}");
    assert!(report.contains("Error: queue mail: no reply"), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_relayed_task_counts_as_enqueued() {
    let w = World::redis().await;
    let f = Fixture::new(&w).await;
    f.commit(numbered::enqueue(0, 1).queue("counted")).await;
    f.relay().await;

    let address = http::serve(w.client()).await;
    let metrics = http::get(&address, "/metrics", &[]).await.text;
    let line = metrics.lines().find(|line| line.starts_with(r#"dtq_enqueued_total{queue="counted""#));
    assert!(line.is_some_and(|line| line.ends_with(" 1")), "{metrics}");
}
