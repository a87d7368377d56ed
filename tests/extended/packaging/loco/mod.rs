//! The book's page for loco, in an application with each version that it names. This needs the crate registry.

use std::fs;
use std::net::{TcpListener, TcpStream};

use dtq_tests::{PostgresServer, Program, SqlSession, eventually, http, stdout_of};

use super::sqlite_versions::beside;
use super::{cargo_in, fixtures, target_dir};

const MAIN: &str = "
    #[tokio::main]
    async fn main() -> loco_rs::Result<()> {
        loco_rs::cli::main::<shop::app::App, shop::app::Migrator>().await
    }
";

const CONFIG: &str = r#"
logger: { enable: true, level: info, format: compact }
server: { binding: 127.0.0.1, port: 0, host: "http://localhost" }
workers: { mode: BackgroundAsync }
database:
  uri: "URL"
  enable_logging: false
  connect_timeout: 60000
  idle_timeout: 60000
  min_connections: 1
  max_connections: 4
"#;

#[tokio::test]
async fn the_program_in_the_book_runs_a_task_from_a_loco_controller() {
    let page = include_str!("../../../../docs/how-to/loco.md");
    let blocks = |language| page.split("```").filter_map(move |block| block.strip_prefix(language));
    let [jobs, worker] = blocks("rust,ignore,standalone_crate").collect::<Vec<_>>().try_into().unwrap();
    let dtq = blocks("toml").next().unwrap().replace("../dtq/dtq", "DTQ");

    for (version, features) in [("=1.0.0", r#""cli", "with-db""#), ("1", r#""cli", "with-db", "db-postgres""#)] {
        let manifest = format!(
            r#"{dtq}
            # loco does not compile with a later version of its own generator.
            loco-gen = "{version}"
            loco-rs = {{ version = "{version}", default-features = false, features = [{features}] }}
            sea-orm = {{ version = "2", default-features = false }}
            sea-orm-migration = {{ version = "2", default-features = false }}
            tokio = "1"

            [profile.dev]
            debug = false
            "#
        );
        let folder = beside("shop", &manifest, MAIN);
        let postgres = PostgresServer::start().unwrap();
        let config = CONFIG.replace("URL", &postgres.url());
        for (path, text) in [
            ("src/lib.rs", include_str!("lib.rs")),
            ("src/jobs.rs", jobs),
            ("src/bin/jobs.rs", worker),
            ("config/development.yaml", &config),
        ] {
            fs::create_dir_all(folder.join(path).parent().unwrap()).unwrap();
            fs::write(folder.join(path), text).unwrap();
        }
        {
            let _one_build_at_a_time = fixtures();
            stdout_of(cargo_in(&folder).arg("build"));
        }

        let command = |program, arguments| {
            let mut command = Program::command_of(target_dir().join("debug").join(program), arguments);
            command.env("LOCO_CONFIG_FOLDER", folder.join("config")).env("DTQ_URL", postgres.url());
            command
        };
        let db = SqlSession::open(&postgres.url());
        db.run("CREATE TABLE orders (id bigint PRIMARY KEY, is_confirmed boolean NOT NULL DEFAULT false)");
        db.run(&stdout_of(&mut command("jobs", &["store", "migrate", "--print"])));

        // loco does not report the port that it has bound.
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
        let _server = Program::start(command("shop", &["start", "--port"]).arg(&port));
        let worker = Program::start(&mut command("jobs", &["worker", "--listen", "127.0.0.1:0"]));
        let address = format!("127.0.0.1:{port}");
        eventually("loco listens", async || TcpStream::connect(&address).ok()).await;
        let response = http::send(&address, "POST /orders/7", &[], "").await;
        assert_eq!(response.status, 200, "{response:?}");
        eventually("the task has run", async || db.run("SELECT id FROM orders WHERE is_confirmed").pop()).await;
        assert_eq!(http::get(&worker.http_address().await, "/metrics", &[]).await.status, 200);
        worker.signal("TERM");
        assert_eq!(worker.exits().await.0, Some(0));
    }
}
