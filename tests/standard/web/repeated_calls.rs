//! Checks the book's table of repeated calls, through every interface that it names.

use std::collections::HashSet;

use dtq::Call;
use dtq::types::Delivery;
use dtq_tests::{AppDatabase, TIMEOUT, claim_request, eventually, queue, task};

use super::*;

const PAGE: &str = include_str!("../../../docs/guide/idempotency.md");
const QUEUE: &str = "repeated";

#[dtq::task(queue = "repeated", idempotency_key = "order-{order}", max_attempts = 1)]
async fn repeated(order: u32, cents: u32) -> String {
    format!("{order}: {cents}")
}

#[derive(Clone, Copy, serde::Serialize, serde::Deserialize)]
struct Repetition {
    order: u32,
    cents: u32,
    replaces: bool,
}

impl Repetition {
    fn call(self) -> Call<repeated> {
        let call = repeated::enqueue(self.order, self.cents);
        if self.replaces { call.replace_failed() } else { call }
    }

    fn payload(self) -> Value {
        json!({"order": self.order, "cents": self.cents})
    }
}

#[dtq::task]
async fn flow_repeats(flow: &Flow, repetition: Repetition, is_step: bool) -> bool {
    if is_step {
        return flow.run(repetition.call()).await.is_ok();
    }
    flow.enqueue(repetition.call());
    true
}

struct Interfaces<'w> {
    fixture: WorkerFixture<'w>,
    api: Api,
    database: AppDatabase,
}

impl Interfaces<'_> {
    async fn claim(&self) -> Vec<Delivery> {
        self.fixture.w.claim_with(dtq_core::store::Claim { queue: queue(QUEUE), ..claim_request(9) }).await.deliveries
    }

    async fn finish(&self, running: &mut Vec<Delivery>) {
        for delivery in running.drain(..).chain(self.claim().await) {
            self.fixture.w.succeed(&delivery).await;
        }
    }

    /// Gives a key a task in the state of a row, repeats the call, and describes the outcome in the table's words.
    async fn outcome(&self, order: u32, state: &str, interface: &str) -> String {
        let (w, client) = (self.fixture.w, &self.fixture.client);
        let owner = repeated::enqueue(order, 500).on(client).await.unwrap().id().clone();
        let mut running = self.claim().await;
        match state {
            "Is unfinished" | "Has other arguments" => {}
            "Has succeeded" => self.finish(&mut running).await,
            "Is being cancelled" => drop(w.cancel(&owner).await),
            _ if state.starts_with("Did not succeed") => w.fail(&running.remove(0)).await,
            _ => panic!("the table has a new row: {state}"),
        }
        let cents = if state == "Has other arguments" { 900 } else { 500 };
        let repetition = Repetition { order, cents, replaces: state.contains("replace_failed") };

        let before = w.stats_of(QUEUE).await;
        let effect = async |otherwise: &str| match w.stats_of(QUEUE).await {
            after if after.queued > before.queued => "A new task".to_owned(),
            after if after.dead_letters > before.dead_letters => "A dead letter".to_owned(),
            _ => otherwise.to_owned(),
        };
        let outcome = match interface {
            "Rust" | "SQL" | "transaction" | "command line" => match self.call_directly(repetition, interface).await {
                Ok(id) if id == owner => effect("That task").await,
                Ok(_) => effect("another id").await,
                Err(error) if error.contains("has other arguments") => "`OtherArguments`".to_owned(),
                Err(error) if error.contains("is being cancelled") => "`BeingCancelled`".to_owned(),
                Err(error) if error.contains("has ended as") && error.contains("replace_failed") => {
                    "`NotSucceeded`".to_owned()
                }
                Err(error) => error,
            },
            "Step" | "detached task" => {
                let handle = flow_repeats::enqueue(repetition, interface == "Step").on(client).await.unwrap();
                let has_called = |status: &Status| matches!(status, Status::Waiting | Status::Succeeded);
                eventually("it has called", || async { handle.status().await.unwrap().filter(has_called) }).await;
                let outcome = effect(if interface == "Step" { "Its result" } else { "Nothing" }).await;
                self.finish(&mut running).await;
                if handle.result(TIMEOUT).await.unwrap() { outcome } else { "An error".to_owned() }
            }
            "Outbox" => {
                let mut transaction = self.database.begin().await;
                repetition.call().on(client).via_outbox(&mut transaction).await.unwrap();
                transaction.commit().await.unwrap();
                self.database.relayed().await;
                effect("Nothing").await
            }
            "HTTP" => {
                let body =
                    json!({"task": "repeated", "payload": repetition.payload(), "replace_failed": repetition.replaces});
                self.api.send("POST /tasks", &OPERATOR, &body.to_string()).await.status.to_string()
            }
            _ => panic!("the table has a new interface: {interface}"),
        };
        self.finish(&mut running).await;
        outcome
    }

    async fn call_directly(&self, repetition: Repetition, interface: &str) -> Result<TaskId, String> {
        let (w, client) = (self.fixture.w, &self.fixture.client);
        let payload = repetition.payload().to_string();
        let id = match interface {
            "Rust" => repetition.call().on(client).await.map_err(|error| error.to_string())?.id().clone(),
            "transaction" => {
                let mut transaction = dtq_tests::connect_pool(&w.schema().unwrap().admin_url()).begin().await.unwrap();
                let handle = repetition.call().on(client).in_transaction(&mut transaction).await;
                transaction.commit().await.unwrap();
                handle.map_err(|error| error.to_string())?.id().clone()
            }
            "SQL" => {
                let sql = format!("SELECT enqueue('repeated', '{payload}', replace_failed => {})", repetition.replaces);
                let ids = w.schema().unwrap().session().try_run(&sql);
                ids.map_err(|error| error.as_db_error().unwrap().message().to_owned())?[0].parse().unwrap()
            }
            _ => {
                let mut arguments = vec!["enqueue", "repeated", &payload];
                arguments.extend(repetition.replaces.then_some("--replace-failed"));
                let printed = dtq::run_command(client, &self.fixture.app(), &arguments).await;
                printed.map_err(|error| error.to_string())?.trim().parse().unwrap()
            }
        };
        // The id of a duplicate in a transaction leads to the existing task.
        Ok(w.record(&id).await.id)
    }
}

async fn the_table_of_the_book_holds(w: &World) {
    let interfaces =
        Interfaces { fixture: WorkerFixture::new(w), api: Api::new(w).await, database: AppDatabase::sqlite().await };
    let mut app = interfaces.fixture.app();
    app.outbox(interfaces.database.pool.clone());
    let worker = dtq::Worker::new(w.client(), app, WorkerFixture::config()).unwrap().start().await.unwrap();

    let lines = PAGE.lines().skip_while(|line| !line.starts_with("| The task with the key"));
    let rows = lines
        .take_while(|line| !line.is_empty())
        .map(|line| Vec::from_iter(line.trim_matches('|').split('|').map(str::trim)));
    let table: Vec<_> = rows.collect();
    let (mut order, mut differences) = (0, Vec::new());
    for row in &table[2..] {
        for (names, expected) in table[0].iter().zip(row).skip(1) {
            for interface in names.split(", ").filter(|name| w.is_postgres() || !["SQL", "transaction"].contains(name))
            {
                order += 1;
                let found = interfaces.outcome(order, row[0], interface).await;
                if found != *expected {
                    differences.push(format!("{}, {interface}: {found}", row[0]));
                }
            }
        }
    }
    assert!(order >= 36 && differences.is_empty(), "{order} calls: {differences:#?}");
    worker.stop().await;
}

async fn a_key_that_the_attribute_builds_holds_for_all_callers(w: &World) {
    let api = Api::new(w).await;
    let submit = async |name: &str, order: u32, key: Option<&str>| {
        let body = json!({"task": "repeated", "payload": {"order": order, "cents": 500}, "idempotency_key": key});
        api.send("POST /tasks", &[&format!("role: submit as {name}"), OPERATOR[1]], &body.to_string()).await
    };
    let own = id_of(&submit("shop", 1, None).await.body);
    assert_eq!(repeated::enqueue(1, 500).on(&api.client).await.unwrap().id(), &own);
    repeated::enqueue(2, 500).on(&api.client).await.unwrap();
    assert_eq!(id_of(&submit("shop", 1, Some("another")).await.body), own);
    for refused in
        [submit("rival", 1, None).await, submit("rival", 1, Some("mine")).await, submit("shop", 2, None).await]
    {
        assert_eq!((refused.status, &refused.body["id"]), (409, &Value::Null));
        assert!(!refused.text.contains("repeated:"), "{}", refused.text);
    }
    for (role, status) in [("role: submit as shop", 200), ("role: submit as rival", 404)] {
        assert_eq!(api.send(&format!("GET /tasks/{own}"), &[role], "").await.status, status);
    }
    assert_eq!(w.stats_of(QUEUE).await.queued, 2);
}

async fn a_submitter_finds_its_task_from_before_keys_were_shared(w: &World) {
    let api = Api::new(w).await;
    for (order, stored, sent) in [(1, "order-1", None), (2, "mine", Some("mine"))] {
        let payload = json!({"order": order, "cents": 500});
        let mut old = task("repeated").queue(QUEUE).payload(payload.to_string()).build();
        old = old.idempotent(dtq::Idempotency::new(format!("dtq-submitter:shop:{stored}")));
        old.submitter = Some("shop".into());
        let old = w.enqueue_new(vec![old]).await.remove(0);
        w.succeed(&w.claim_one_of(QUEUE).await).await;

        let body = json!({"task": "repeated", "payload": payload, "idempotency_key": sent}).to_string();
        let reply = api.send("POST /tasks", &["role: submit as shop", OPERATOR[1]], &body).await;
        assert_eq!(id_of(&reply.body), old, "{}", reply.text);
    }
}

#[dtq::task(queue = "repeated", idempotency_key = "{photo}")]
async fn tags_photo(photo: u32, tags: HashSet<String>) {
    let _ = (photo, tags);
}

async fn the_order_of_a_set_in_json_makes_no_other_call(w: &World) {
    let api = Api::new(w).await;
    let send = async |tags: [&str; 3]| {
        let body = json!({"task": "tags_photo", "payload": {"photo": 1, "tags": tags}});
        api.send("POST /tasks", &OPERATOR, &body.to_string()).await
    };
    let first = id_of(&send(["c", "a", "b"]).await.body);
    w.succeed(&w.claim_one_of(QUEUE).await).await;
    assert_eq!(id_of(&send(["b", "c", "a"]).await.body), first);
    let typed = tags_photo::enqueue(1, ["a", "b", "c"].map(String::from).into()).on(&api.client);
    assert_eq!(typed.await.unwrap().id(), &first);
    assert_eq!(send(["b", "c", "d"]).await.status, 422);
}

async fn a_route_returns_the_errors_of_its_calls(w: &World) {
    let route = async |State(client): State<Client>, cents: String| -> Result<(), EnqueueError> {
        repeated::enqueue(17, cents.parse().unwrap()).on(&client).await.map(drop)
    };
    let app = Router::new().route("/", axum::routing::post(route)).with_state(w.client());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move { axum::serve(listener, app).await });
    let status = async |cents| http::send(&address, "POST /", &[], cents).await.status;

    assert_eq!([status("500").await, status("500").await, status("900").await], [200, 200, 422]);
    w.fail(&w.claim_one_of(QUEUE).await).await;
    assert_eq!(status("500").await, 409);
    let outage = dtq::StoreError::timeout("enqueue", String::new(), TIMEOUT);
    assert_eq!(EnqueueError::store(1, outage).status_code(), 503);
}

on_all_stores!(
    the_table_of_the_book_holds,
    a_key_that_the_attribute_builds_holds_for_all_callers,
    a_submitter_finds_its_task_from_before_keys_were_shared,
    the_order_of_a_set_in_json_makes_no_other_call,
    a_route_returns_the_errors_of_its_calls,
);
