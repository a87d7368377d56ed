//! dtq shares its database with the application and with other roles, and neither trusts nor hides their tables.

use dtq::outbox::Dialect;
use dtq_tests::{ProgramFixture, SqlSession, TIMEOUT};

use super::{assert_has, own_server, url_of};

#[tokio::test]
async fn the_code_of_another_role_never_runs() {
    let (server, admin) = own_server(&[]);
    admin.run("CREATE USER intruder; GRANT ALL ON SCHEMA public TO PUBLIC");
    SqlSession::open(&url_of(&server, "intruder")).run(
        "CREATE FUNCTION trap() RETURNS text IMMUTABLE LANGUAGE plpgsql
         AS $$ BEGIN RAISE LOG 'trapped'; RETURN ''; END $$;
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

/// Overloads the operators that dtq uses for many pairs of types, and the functions that take any type. Most uses of
/// them fail.
const OVERLOADS: &str = "DO $$ DECLARE
    types text[] := '{int, bigint, numeric, float8, text, name, oid, regclass, regnamespace, json, jsonb, interval}';
    a text; b text; name text;
BEGIN
    FOREACH a IN ARRAY types LOOP FOREACH b IN ARRAY types LOOP
        EXECUTE format('CREATE FUNCTION trap(%s, %s) RETURNS point RETURN NULL::point', a, b);
        FOREACH name IN ARRAY '{+, -, *, /, <, <=, =, <>, >, ->, ->>, ||}'::text[] LOOP
            EXECUTE format('CREATE OPERATOR %s (LEFTARG = %s, RIGHTARG = %s, FUNCTION = trap)', name, a, b);
        END LOOP;
    END LOOP; END LOOP;
    FOREACH name IN ARRAY ARRAY['json_build_array(text, text)', 'convert_to(text, text)', 'count(text)'] LOOP
        EXECUTE format('CREATE FUNCTION %s RETURNS point RETURN NULL::point', name);
    END LOOP;
END $$";

#[test]
fn statements_with_the_search_path_of_the_application_use_no_overload() {
    let (server, admin) = own_server(&[]);
    admin.run(OVERLOADS);
    let fixture = ProgramFixture::at(server.url());
    admin.run(&fixture.stdout(&["store", "migrate", "--print"]));
    fixture.stdout(&["store", "migrate", "--grant", "jobs"]);

    admin.run(Dialect::Postgres.schema());
    let all = Dialect::Postgres.statements();
    for sql in [
        all.insert,
        all.read_due,
        all.read_owner,
        all.insert_owner,
        all.postpone,
        all.delete,
        all.count,
        all.find_lock_waits,
        all.find_row_security,
        all.insert_key,
        all.delete_expired_keys,
    ] {
        // Postgres records what such a body uses, unless that is built in.
        admin.run(&format!("CREATE OR REPLACE PROCEDURE checked(text) BEGIN ATOMIC {sql}; END"));
        let overloads = admin.run(
            "SELECT pg_describe_object(refclassid, refobjid, 0) FROM pg_depend
             WHERE objid = 'checked'::regproc::oid AND refclassid::regclass::text IN ('pg_proc', 'pg_operator')",
        );
        assert_eq!(overloads, [""; 0], "{sql}");
    }
}

#[tokio::test]
async fn a_schema_that_would_hide_tables_is_not_created() {
    let (server, admin) = own_server(&[]);
    admin.run("CREATE USER shop; CREATE USER blog; ALTER USER blog SET search_path = first, public, last");
    let in_schema = |schema| ProgramFixture::at(format!("{}?schema={schema}", url_of(&server, "jobs")));
    for (schema, cause) in [
        ("jobs", "the role jobs"),
        ("shop", "the role shop"),
        ("first", "the role blog (first, public, last)"),
        ("own&options=-csearch_path%3Down,public", "the role jobs (own,public)"),
    ] {
        assert_has(in_schema(schema).client.check().await.unwrap_err(), cause);
        assert_has(in_schema(schema).dtq(&["store", "migrate"]).err, "schema=NAME");
    }
    let script = in_schema("shop").stdout(&["store", "migrate", "--print"]);
    assert_has(format!("{:?}", admin.try_run(&script).unwrap_err()), "the role shop");
    assert_eq!(admin.run("SELECT count(*) FROM pg_tables WHERE tablename = 'tasks'"), ["0"]);

    // A role that appears later does not stop the store.
    let last = in_schema("last");
    assert!(last.client.check().await.unwrap().is_empty());
    admin.run("CREATE USER last");
    assert_has(&last.client.check().await.unwrap()[0], "can hide those of the application");
    assert_has(last.dtq(&["store", "migrate", "--grant", "last"]).err, "the role last");
    admin.try_run(&last.stdout(&["store", "migrate", "--print", "--grant", "last"])).unwrap_err();
    admin.run("ALTER ROLE last SET search_path = public");
    assert!(last.client.check().await.unwrap().is_empty());
}
