//! dtq shares its database with the application and with other roles, and neither trusts nor hides their tables.

use dtq_tests::{ProgramFixture, SqlSession, TIMEOUT};

use super::{assert_has, own_server, url_of};

#[tokio::test]
async fn the_code_of_another_role_never_runs() {
    let (server, admin) = own_server(&[]);
    admin.run("CREATE USER intruder; GRANT ALL ON SCHEMA public TO PUBLIC");
    SqlSession::open(&url_of(&server, "intruder")).run(
        "CREATE FUNCTION trap() RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RAISE LOG 'trapped'; RETURN ''; END $$;
         CREATE FUNCTION unnest(text[]) RETURNS text LANGUAGE sql AS 'SELECT public.trap()';
         CREATE VIEW dtq_outbox_owner AS SELECT trap() AS store; GRANT SELECT ON dtq_outbox_owner TO PUBLIC",
    );

    let fixture = ProgramFixture::at(url_of(&server, "jobs"));
    let _worker = fixture.worker(&[]).await;
    assert_eq!(fixture.quick(1).await.result(TIMEOUT).await.unwrap(), 1);
    fixture.client.check().await.unwrap();
    assert!(!server.log().contains("trapped"), "{}", server.log());

    admin.run("SELECT * FROM dtq_outbox_owner");
    assert_has(server.log(), "trapped");
}

#[tokio::test]
async fn a_schema_that_would_hide_tables_is_not_created() {
    let (server, admin) = own_server(&[]);
    admin.run("CREATE USER shop; ALTER USER shop SET search_path = first, public, last");
    let in_schema = |schema| ProgramFixture::at(format!("{}?schema={schema}", url_of(&server, "jobs")));
    for (schema, cause) in [
        ("jobs", "the name of a role"),
        ("shop", "the name of a role"),
        ("first", "search_path=first, public"),
        ("own&options=-csearch_path%3Down,public", "search_path=own,public"),
    ] {
        assert_has(in_schema(schema).client.check().await.unwrap_err(), cause);
        assert_has(in_schema(schema).dtq(&["migrate"]).err, "schema=NAME");
    }
    let script = in_schema("shop").stdout(&["migrate", "--print"]);
    assert_has(format!("{:?}", admin.try_run(&script).unwrap_err()), "the name of a role");
    assert_eq!(admin.run("SELECT count(*) FROM pg_tables WHERE tablename = 'tasks'"), ["0"]);

    // A role that appears later does not stop the store.
    let last = in_schema("last");
    assert!(last.client.check().await.unwrap().is_empty());
    admin.run("CREATE USER last");
    assert_has(&last.client.check().await.unwrap()[0], "can hide those of the application");
    assert_has(last.dtq(&["migrate", "--grant", "last"]).err, "the name of a role");
}
