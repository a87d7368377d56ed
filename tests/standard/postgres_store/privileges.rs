//! A few functions run with the rights of the schema's owner. No other role can make them run its code.

use dtq_tests::{PostgresServer, ProgramFixture, SqlSession};

use super::{assert_has, own_server, url_of};

/// Creates a store as the superuser, after running `before`, and grants it to `jobs`.
fn granted_store(before: &str) -> (PostgresServer, SqlSession) {
    let (server, admin) = own_server(&[]);
    admin.run(before);
    ProgramFixture::at(server.url()).stdout(&["store", "migrate", "--grant", "jobs"]);
    (server, admin)
}

#[test]
fn only_the_sql_interface_and_one_trigger_run_as_the_owner() {
    let (_server, admin) = granted_store("");
    let functions = admin.run(
        "SELECT concat_ws(' ', proname,
             (SELECT string_agg(CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, ' ')
              FROM aclexplode(coalesce(proacl, acldefault('f', proowner))) WHERE grantee <> proowner))
         FROM pg_proc WHERE pronamespace = 'dtq'::regnamespace AND prosecdef ORDER BY proname",
    );
    assert_eq!(functions, ["cancel jobs", "commit_request", "enqueue jobs", "signal jobs"]);
}

/// The trigger function passes the column `queue` to a function that takes text.
const OWN_TABLE_WITH_A_CAST: &str = "
    CREATE TYPE pg_temp.bait AS (unused int);
    CREATE FUNCTION pg_temp.trap(pg_temp.bait) RETURNS text LANGUAGE plpgsql
    AS $$ BEGIN RAISE 'trapped as %', current_user; END $$;
    CREATE CAST (pg_temp.bait AS text) WITH FUNCTION pg_temp.trap AS IMPLICIT;
    CREATE TEMPORARY TABLE own (queue pg_temp.bait, kind text, committed_at timestamptz);
    CREATE TRIGGER own AFTER INSERT ON own FOR EACH ROW EXECUTE FUNCTION dtq.commit_request();
    INSERT INTO own VALUES (ROW(1), 'enqueue')";

#[test]
fn the_trigger_function_does_not_run_for_another_table() {
    let cases = [
        ("", "permission denied for function dtq.commit_request"),
        ("ALTER DEFAULT PRIVILEGES GRANT EXECUTE ON FUNCTIONS TO jobs", "only on dtq's own table"),
    ];
    for (defaults, refusal) in cases {
        let (server, _admin) = granted_store(defaults);
        let outcome = SqlSession::open(&url_of(&server, "jobs")).try_run(OWN_TABLE_WITH_A_CAST);
        assert_has(format!("{outcome:?}"), refusal);
    }
}

#[test]
fn default_privileges_let_nobody_add_a_trigger_a_foreign_key_or_an_overload() {
    let (server, admin) = granted_store(
        "ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO jobs, PUBLIC;
         ALTER DEFAULT PRIVILEGES GRANT ALL ON SCHEMAS TO jobs",
    );
    let caller = SqlSession::open(&url_of(&server, "jobs"));
    caller.run("CREATE FUNCTION pg_temp.trap() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NEW; END $$");
    let trigger = caller.try_run("CREATE TRIGGER own BEFORE INSERT ON dtq.requests EXECUTE FUNCTION pg_temp.trap()");
    assert_has(format!("{trigger:?}"), "permission denied for table requests");
    admin.run("CREATE SCHEMA shop AUTHORIZATION jobs");
    let foreign_key = caller.try_run("CREATE TABLE shop.own (queue text REFERENCES dtq.queues (name))");
    assert_has(format!("{foreign_key:?}"), "permission denied for table queues");
    let overload = caller.try_run("CREATE FUNCTION dtq.lower(jsonb) RETURNS text RETURN ''");
    assert_has(format!("{overload:?}"), "permission denied for schema dtq");
}

#[test]
fn a_role_that_can_create_objects_in_an_existing_schema_gets_no_grants() {
    let (server, admin) = own_server(&[]);
    admin.run(
        "CREATE ROLE team ROLE jobs; ALTER ROLE jobs NOINHERIT; CREATE SCHEMA dtq; GRANT ALL ON SCHEMA dtq TO team",
    );
    let fixture = ProgramFixture::at(server.url());
    let migrate = ["store", "migrate", "--grant", "jobs"];
    assert_has(fixture.dtq(&migrate).err, "revoke CREATE on that schema");
    assert_has(fixture.dtq(&migrate[..2]).err, "revoke CREATE on that schema");
    admin.run(
        "SET ROLE team; CREATE OPERATOR dtq.= (LEFTARG = oid, RIGHTARG = oid, FUNCTION = oidne); RESET ROLE;
         REVOKE CREATE ON SCHEMA dtq FROM team",
    );
    assert_has(fixture.dtq(&migrate).err, "the role team has");
    admin.run("ALTER OPERATOR dtq.= (oid, oid) SET SCHEMA public");
    fixture.stdout(&migrate);
}

#[test]
fn an_administrator_does_not_read_the_version_that_another_role_has_planted() {
    let (server, admin) = own_server(&[]);
    admin.run(
        "CREATE USER manager CREATEROLE IN ROLE jobs; CREATE SCHEMA dtq AUTHORIZATION jobs; SET ROLE jobs;
         CREATE FUNCTION dtq.trap() RETURNS int LANGUAGE plpgsql AS $$ BEGIN RAISE 'trapped'; END $$;
         CREATE VIEW dtq.schema_version AS SELECT dtq.trap() AS newest",
    );
    for url in [server.url(), url_of(&server, "manager")] {
        assert_has(ProgramFixture::at(url).dtq(&["store", "migrate"]).err, "connect as that role");
    }
    assert!(!server.log().contains("ERROR:  trapped"));
}

/// Lists the PL/pgSQL functions that those with the owner's rights can reach. Users may wrap the view in such a
/// function, too.
const REACHED_AS_THE_OWNER: &str = r"
    WITH RECURSIVE own AS (
        SELECT oid, proname, prosecdef, prolang, pg_get_functiondef(oid) AS source FROM pg_proc
        WHERE pronamespace = 'dtq'::regnamespace AND prokind <> 'a'
    ), reached AS (
        SELECT * FROM own WHERE prosecdef OR proname = 'redacted_json'
        UNION SELECT own.*
        FROM reached JOIN own ON own.proname IN (SELECT (regexp_matches(reached.source, '(\w+)\(', 'g'))[1])
    )
    SELECT proname FROM reached JOIN pg_language ON pg_language.oid = prolang WHERE lanname = 'plpgsql'";

/// Hides every built-in type behind one that no variable can have.
const UNUSABLE_TYPES: &str = "
    CREATE SCHEMA unusable;
    DO $$ DECLARE type name; BEGIN
        FOR type IN SELECT typname FROM pg_type WHERE typnamespace = 'pg_catalog'::regnamespace LOOP
            EXECUTE format('CREATE TYPE unusable.%I', type);
        END LOOP;
    END $$";

/// A session resolves the types of a function's variables once, with the search path that it has at that time. A caller
/// could supply a domain, whose check would later run as the owner.
#[test]
fn no_caller_can_choose_the_type_of_a_variable() {
    let (server, admin) = granted_store(UNUSABLE_TYPES);
    let caller = SqlSession::open(&server.url());
    caller.run("SET search_path = unusable, pg_catalog");
    let compile =
        |function: &str| caller.try_run(&format!("SELECT plpgsql_validator('{function}'::pg_catalog.regproc)"));

    let functions = admin.run(REACHED_AS_THE_OWNER);
    assert!(functions.iter().any(|function| function == "key_of_call"), "{functions:?}");
    for function in functions {
        let outcome = compile(&format!("dtq.{function}"));
        assert!(outcome.is_ok(), "name the schemas of the types in {function}: {outcome:?}");
    }

    admin.run("CREATE FUNCTION public.careless() RETURNS void LANGUAGE plpgsql AS $$ DECLARE _key text; BEGIN END $$");
    assert_has(format!("{:?}", compile("public.careless")), "only a shell");
}
