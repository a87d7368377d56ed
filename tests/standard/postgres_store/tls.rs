//! Each `sslmode`, passwords and client certificates.

use dtq::Client;
use dtq_tests::{certificate, dtq_command, run};

use super::{assert_has, own_server, url_of};

#[tokio::test]
async fn each_mode_checks_what_it_promises() {
    let (mut server, admin) = own_server(&[]);
    // Without optimizations, hashing a password can exceed the default timeout on a busy machine.
    let url = format!("{}?connect_timeout=60s&response_timeout=60s", url_of(&server, "USER"));
    let connect = async |user: &str, parameters: &str| {
        let url = format!("{}&{}", url.replace("USER", user), parameters.replace('~', &certificate("")));
        Client::connect(&url)?.check().await
    };
    assert_has(connect("jobs", "sslmode=require").await.unwrap_err(), "enable ssl on the server");
    let migrate = || {
        let variables =
            [("PGPASSWORD", "hunter2"), ("PGSSLMODE", "verify-full"), ("PGSSLROOTCERT", &certificate("ca.pem"))];
        run(dtq_command(&["store", "migrate", "--url", &url.replace("USER", "jobs")]).envs(variables))
    };
    assert_has(migrate().err, "enable ssl on the server");
    let with_ca = format!("{}&sslrootcert={}", url.replace("USER", "jobs"), certificate("ca.pem"));
    assert_has(
        run(dtq_command(&["store", "migrate", "--url", &with_ca]).env("PGSSLMODE", "disable")).err,
        "enable ssl",
    );

    admin.run("ALTER USER jobs PASSWORD 'hunter2'; CREATE USER client IN ROLE jobs");
    server.write_file("pg_hba.conf", b"hostssl all client all cert\nhostssl all jobs all scram-sha-256\n").unwrap();
    server.write_file("postgresql.auto.conf", b"ssl = on\nssl_ca_file = 'ca.crt'\n").unwrap();
    let mut restart_as = |name: &str| {
        for (file, source) in
            [("server.crt", format!("{name}.pem")), ("server.key", format!("{name}.key")), ("ca.crt", "ca.pem".into())]
        {
            server.write_file(file, &std::fs::read(certificate(&source)).unwrap()).unwrap();
        }
        server.stop().and_then(|()| server.start_again()).unwrap();
    };

    restart_as("elsewhere");
    for parameters in ["", "sslmode=require&channel_binding=require", "sslmode=verify-ca&sslrootcert=~ca.pem"] {
        connect("jobs:hunter2", parameters).await.unwrap();
    }
    for (user, parameters, remedy) in [
        ("jobs:hunter2", "sslmode=disable", "pg_hba.conf"),
        ("jobs:hunter2", "sslmode=verify-full&sslrootcert=~ca.pem", "use a host name"),
        ("jobs:hunter2", "sslmode=require&sslrootcert=~other-ca.pem", "the server's CA"),
        ("jobs:hunter2", "sslmode=verify-ca", "add sslrootcert"),
        ("jobs:hunter3", "", "check the user and the password"),
        ("client", "", "client certificate"),
    ] {
        let error = connect(user, parameters).await.unwrap_err();
        assert!(!error.is_transient() && !error.to_string().contains("hunter"), "{error}");
        assert_has(error, remedy);
    }

    assert_has(migrate().err, "use a host name");

    let home = dtq_tests::temp_dir();
    std::fs::create_dir(home.path().join(".postgresql")).unwrap();
    std::fs::copy(certificate("other-ca.pem"), home.path().join(".postgresql/root.crt")).unwrap();
    let mut status = dtq_command(&["status", "--url", &url]);
    assert_has(run(status.env("PGSSLMODE", "require").env("HOME", home.path())).err, "the server's CA");

    restart_as("server");
    let migrated = migrate();
    assert!(migrated.out.contains("up to date"), "{migrated:?}");
    connect("client", "sslmode=verify-full&sslrootcert=~ca.pem&sslcert=~client.pem&sslkey=~client.key").await.unwrap();
}
