//! Creating the tables, with and without the right to do so.

use dtq::Client;
use dtq_tests::{ProgramFixture, TIMEOUT, dtq_command, run, temp_dir};
use futures_util::future::try_join_all;

use super::{assert_has, own_server, url_of};

async fn problem(url: &str) -> dtq::StoreError {
    Client::connect(url).unwrap().check().await.unwrap_err()
}

#[tokio::test]
async fn each_application_creates_its_own_schema() {
    let (server, admin) = own_server(&[]);
    let url = |schema| format!("{}?schema={schema}", url_of(&server, "jobs"));
    let [shop, blog] = ["order", "blog"].map(|schema| ProgramFixture::at(url(schema)));
    assert_has(shop.dtq(&["status"]).err, "there is no store at");

    try_join_all((0..4).map(async |_| Client::connect(&url("order"))?.check().await)).await.unwrap();
    assert!(!server.log().contains("ERROR"), "{}", server.log());
    let handle = shop.quick(1).await;
    assert_eq!(blog.client.get(handle.id()).await.unwrap(), None);

    admin.run("CREATE SCHEMA taken; CREATE TABLE taken.tasks (a int)");
    assert_has(problem(&url("taken")).await, "tables of another program");
    let script = ProgramFixture::at(url("taken")).stdout(&["store", "migrate", "--print"]);
    assert_has(format!("{:?}", admin.try_run(&script).unwrap_err()), "tables of another program");
    let set_versions = |oldest: u32, newest: u32| {
        admin.run(&format!(
            "CREATE OR REPLACE FUNCTION blog.installed_version() RETURNS int RETURN {newest};
             CREATE OR REPLACE FUNCTION blog.oldest_version() RETURNS int RETURN {oldest}"
        ));
    };
    set_versions(0, 0);
    admin.run("DROP FUNCTION blog.has_version_3");
    assert_has(blog.dtq(&["status"]).err, "older than this program");
    blog.quick(1).await;
    blog.stdout(&["status"]);
    set_versions(1, 999);
    Client::connect(&url("blog")).unwrap().check().await.expect("a newer version has made a compatible change");
    set_versions(999, 999);
    assert_has(problem(&url("blog")).await, "schema version");
    assert_has(problem(&format!("{}x", url_of(&server, "jobs"))).await, "create that database");
}

#[tokio::test]
async fn a_user_without_the_right_gets_the_tables_from_a_migration() {
    let (server, admin) = own_server(&[]);
    admin.run("CREATE USER shop");
    let [owner, shop] = ["jobs", "shop"].map(|user| ProgramFixture::at(url_of(&server, user)));
    assert_has(problem(&shop.url).await, "migrate --grant USER");
    assert_has(owner.stdout(&["store", "migrate"]), "were created");
    assert_has(problem(&shop.url).await, "--grant USER");
    assert_has(owner.stdout(&["store", "migrate", "--grant", "shop"]), "up to date");
    assert_has(shop.dtq(&["store", "migrate", "--grant", "app"]).err, "only the owner");

    let script =
        ProgramFixture::at("postgres://nowhere/db".into()).stdout(&["store", "migrate", "--print", "--grant", "shop"]);
    let waiting = shop.quick(2).await;
    admin.run(&format!("SET ROLE jobs; {script} RESET ROLE"));
    assert!(waiting.record().await.unwrap().is_some());
    admin.run(&format!("DROP SCHEMA dtq CASCADE; {script}"));
    let _worker = shop.worker(&[]).await;
    assert_eq!(shop.quick(3).await.result(TIMEOUT).await.unwrap(), 3);
}

#[test]
fn a_program_on_postgres_does_not_fall_back_to_a_file() {
    let folder = temp_dir();
    let mut command = dtq_command(&["enqueue", "quick"]);
    let output = run(command.env("DATABASE_URL", "postgres://nowhere/db").current_dir(folder.path()));
    assert_has(output.err, "DATABASE_URL names a Postgres database");
    assert!(!folder.path().join("dtq.db").exists());
}
