//! The function from the page about one application for SQLite and Postgres.

mod app;

use app::{send_welcome, sign_up};
use dtq::TestApp;
use dtq::database::Dialect;
use dtq_tests::{PostgresServer, temp_dir};
use sqlx::AnyPool;

#[test]
fn the_page_has_this_code() {
    let page = include_str!("../../../../docs/how-to/sqlite-and-postgres.md");
    // This program has already declared the driver.
    let page = page.replace("dtq::driver!(sqlx::Any);\n\n", "");
    assert!(page.contains(&include_str!("app.rs").replace("pub(super) ", "")));
}

async fn connect(url: &str) -> AnyPool {
    sqlx::any::install_default_drivers();
    let db = AnyPool::connect(url).await.unwrap();
    sqlx::raw_sql("CREATE TABLE users (email TEXT UNIQUE)").execute(&db).await.unwrap();
    db
}

async fn signs_up_once(t: &TestApp, db: &AnyPool) {
    t.scope(sign_up(db, "ada@example.org")).await.unwrap();
    t.scope(sign_up(db, "ada@example.org")).await.unwrap_err();
    t.drain().await.assert_ran::<send_welcome>(1);
}

#[dtq::test]
async fn on_sqlite(t: &TestApp) {
    let folder = temp_dir();
    let db = connect(&format!("sqlite://{}/app.db?mode=rwc", folder.path().display())).await;
    sqlx::raw_sql(Dialect::Sqlite.schema()).execute(&db).await.unwrap();
    t.outbox(db.clone());
    signs_up_once(t, &db).await;
}

#[tokio::test]
async fn on_postgres() {
    let server = PostgresServer::start().unwrap();
    let t = TestApp::postgres(&format!("{}?response_timeout=60s", server.url())).await;
    signs_up_once(&t, &connect(&server.url()).await).await;
}
