//! The service example: its API and its worker as separate programs, with encryption and transactions.

use dtq::types::Status;
use dtq_tests::{PostgresServer, Program, ProgramFixture, SqlSession, binary, cargo, drains, http, sized, stdout_of};
use serde_json::{Value, json};

const KEYS: &str = "test:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

/// A part of every secret.
const MARKER: &str = "m4rker";

async fn migrated_server() -> PostgresServer {
    let server = PostgresServer::start().unwrap();
    assert_eq!(start("service-worker", &["migrate"], &server).exits().await.0, Some(0));
    server
}

fn start(name: &str, arguments: &[&str], server: &PostgresServer) -> Program {
    let mut command = Program::command_of(binary(name), arguments);
    Program::start(
        command.env("DATABASE_URL", server.url()).env("DTQ_ENCRYPTION_KEYS", KEYS).env("ADDRESS", "127.0.0.1:0"),
    )
}

async fn sign_up(address: &str, customer: u64, host: &str) {
    let form = json!({
        "email": format!("{MARKER}@example.org"),
        "webhook_url": format!("https://{host}/hook?token={MARKER}"),
        "signing_key": MARKER,
    });
    let request = format!("PUT /customers/{customer}");
    let response = http::send(address, &request, &["Content-Type: application/json"], &form.to_string()).await;
    assert_eq!(response.status, 201, "{response:?}");
}

/// Publishes an event, and returns the request id.
async fn publish(address: &str, customer: u64, event: &str) -> String {
    let response = http::send(address, &format!("POST /customers/{customer}/events"), &[], event).await;
    assert_eq!(response.status, 202, "{response:?}");
    response.head.lines().find_map(|line| line.strip_prefix("x-request-id: ")).unwrap().to_owned()
}

#[tokio::test]
async fn the_service_delivers_in_order_and_reveals_no_secret() {
    let server = migrated_server().await;
    let fixture = ProgramFixture::at(server.url());
    let api = start("service-api", &[], &server);
    let address = api.http_address().await;
    sign_up(&address, 7, "flaky.example").await;
    sign_up(&address, 8, "gone.example").await;
    let created = publish(&address, 7, "invoice.created").await;
    let paid = publish(&address, 7, "invoice.paid").await;
    let lost = publish(&address, 8, "invoice.lost").await;

    http::send(&address, "POST /customers/8/exports", &[], "").await;
    let exports = async |customer| {
        let response = http::send(&address, &format!("GET /customers/{customer}/exports"), &[], "").await;
        response.body
    };
    assert_eq!((exports(7).await, exports(8).await[0]["status"].as_str()), (json!([]), Some("queued")));

    let worker = start("service-worker", &["jobs", "worker"], &server);
    let finished = json!([{"id": 1, "status": "succeeded", "progress": 1.0, "file": "invoice.lost\n"}]);
    dtq_tests::eventually("the export has finished", async || (exports(8).await == finished).then_some(())).await;
    worker.logs("webhook received", 2).await;
    worker.logs("email sent", 3).await;
    worker.signal("TERM");
    assert_eq!(worker.exits().await.0, Some(0));

    // Both attempts of the first event precede those of the second.
    let log = worker.log();
    assert!(log.rfind(&created).unwrap() < log.find(&paid).unwrap(), "{log}");
    let reports = worker.lines("invoice.lost was not delivered");
    assert!(reports.len() == 1 && reports[0].contains(&format!("request={lost}")), "{log}");
    assert!(!log.contains(MARKER) && !api.log().contains(MARKER), "{log}");

    let failed = fixture.client.queue("webhooks").tasks().status(Status::DeadLettered).meta("request", lost);
    let id = failed.list(1).await.unwrap().remove(0).id;
    let record = fixture.client.get(&id).await.unwrap().unwrap();
    assert_eq!(record.last_failure().unwrap().message, "HTTP 410 from https://gone.example/hook?[redacted]");
    let payload: Value = serde_json::from_slice(&record.payload).unwrap();
    for field in ["email", "webhook_url", "signing_key"] {
        assert!(payload["contact"][field]["$secret"].as_str().unwrap().starts_with("test:"), "{payload}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sign_ups_before_a_crash_of_the_server_get_their_credits_once() {
    let mut server = migrated_server().await;
    let api = start("service-api", &[], &server);
    let address = api.http_address().await;
    let customers: u64 = sized(25, 100);
    for customer in 0..customers {
        sign_up(&address, customer, "ada.example").await;
    }
    server.stop().unwrap();
    server.start_again().unwrap();
    let _workers = [(); 2].map(|()| start("service-worker", &["jobs", "worker"], &server));

    // Each workflow runs two steps, and then sleeps.
    let queue = dtq::Client::connect(&server.url()).unwrap().queue("default");
    drains("steps", async || 2 * customers - queue.stats().await.unwrap().succeeded).await;
    assert_eq!(queue.stats().await.unwrap().unfinished(), customers);
    assert_eq!(
        SqlSession::open(&server.url()).run("SELECT count(*) FROM customers WHERE credits = 50"),
        [customers.to_string()]
    );
}

#[test]
fn the_api_compiles_none_of_the_workers_own_dependencies() {
    let tree =
        |package| stdout_of(cargo().args(["tree", "--locked", "--edges", "normal", "--prefix", "none", "-p", package]));
    let (api, worker) = (tree("service-api"), tree("service-worker"));
    let has = |tree: &str, name: &str| tree.lines().any(|line| line.split(' ').next() == Some(name));
    for name in ["service-worker", "clap", "tracing-subscriber"] {
        assert!(has(&worker, name) && !has(&api, name), "{name}");
    }
    assert!(has(&api, "service-tasks") && !has(&worker, "redis"), "{api}\n{worker}");
}

#[test]
fn a_command_refuses_to_choose_between_two_stores() {
    let mut command = Program::command_of(binary("service-worker"), &["jobs", "status"]);
    let output = dtq_tests::run(command.env("DATABASE_URL", "postgres://nowhere/db").env("DTQ_URL", "sqlite::memory:"));
    assert!(output.err.contains("DTQ_URL has a different URL"), "{output:?}");
}
