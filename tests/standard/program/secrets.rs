//! A secret passes through a worker program, and appears in no store, log or front end.

use std::process::Command;

use dtq::types::{ErrorKind, Record, Status, TaskId};
use dtq::{KeyRing, Secret};
use dtq_tests::{
    DEFAULT, ProcessOutput, Program, ProgramFixture, TIMEOUT, World, dtq_command, eventually, http, on_all_stores, run,
    task,
};
use serde_json::{Value, json};

const PROGRAM: &str = env!("CARGO_BIN_EXE_e2e_secrets");

const MARKER: &str = "m4rker-0f-a-leak";
/// The JSON of the marker in Base64, as it is stored without a key ring.
const ENCODED_MARKER: &str = "Im00cmtlci0wZi1hLWxlYWsi";
const UNENCRYPTED_SECRET: &str = r#""$secret":":"#;
const REDACTED: &str = "[redacted]";

const OLD_KEY: &str = "old:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
const BOTH_KEYS: &str =
    "new:AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=,old:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

#[track_caller]
fn assert_no_leak(place: &str, text: &str) {
    for form in [MARKER, ENCODED_MARKER, UNENCRYPTED_SECRET] {
        if let Some((before, after)) = text.split_once(form) {
            let context = before.rsplit(char::is_control).next().zip(after.split(char::is_control).next());
            panic!("{place} contains {form} between {context:?}");
        }
    }
}

/// The program on a store. Each method checks the output that it sees.
struct Service<'a> {
    world: &'a World,
    fixture: ProgramFixture,
    /// The key ring of the next process.
    keys: Option<&'static str>,
}

impl<'a> Service<'a> {
    fn new(world: &'a World, keys: Option<&'static str>) -> Self {
        let service = Self { world, fixture: ProgramFixture::new(world), keys };
        if service.is_on_redis() {
            // The append-only file also has the values that are deleted before the dump.
            world.server().command::<()>(&["CONFIG", "SET", "rdbcompression", "no"]);
        }
        service
    }

    fn is_on_redis(&self) -> bool {
        self.world.is_redis()
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Program::command_of(PROGRAM, arguments);
        command.env("DTQ_URL", &self.fixture.url).env("RUST_LOG", "trace");
        command.envs(self.keys.map(|keys| ("DTQ_ENCRYPTION_KEYS", keys)));
        command
    }

    /// Runs a command of the program.
    fn app(&self, arguments: &[&str]) -> ProcessOutput {
        checked_output(&mut self.command(arguments))
    }

    /// Runs the standalone binary, which has neither keys nor task functions.
    fn dtq(&self, arguments: &[&str]) -> ProcessOutput {
        checked_output(dtq_command(arguments).env("DTQ_URL", &self.fixture.url).env("RUST_LOG", "trace"))
    }

    async fn start_worker(&self) -> Worker {
        let program = Program::start(&mut self.command(&["--listen", "127.0.0.1:0", "--unknown-task-timeout", "0s"]));
        let address = program.http_address().await;
        program.logs("worker started", 1).await;
        http::await_status(&address, "/readyz", 200).await;
        Worker { program, address }
    }

    fn enqueue(&self, task: &str, arguments: &Value) -> TaskId {
        let output = self.app(&["enqueue", task, &arguments.to_string()]);
        assert_eq!(output.code, Some(0), "{output:?}");
        output.out.trim().parse().unwrap()
    }

    async fn send_token(&self, workflow: &TaskId) {
        let id = self.enqueue("send_token", &json!({ "workflow": workflow, "token": MARKER }));
        self.await_status(&id, Status::Succeeded).await;
    }

    async fn await_record(&self, id: &TaskId, what: &str, is_ready: impl Fn(&Record) -> bool) -> Record {
        let read = || async { self.fixture.client.get(id).await.unwrap().filter(&is_ready) };
        eventually(&format!("{id} is {what}"), read).await
    }

    async fn await_status(&self, id: &TaskId, status: Status) -> Record {
        self.await_record(id, status.as_str(), |record| record.status == status).await
    }

    /// Waits until a workflow has run the step of a round, and waits for its signal.
    async fn await_round(&self, id: &TaskId, rounds_left: u32) {
        let is_waiting = |record: &Record| {
            let arguments: Value = serde_json::from_slice(&record.payload).unwrap();
            let waits_for_signal = record.waits_for.as_ref().is_some_and(|what| what.contains("token"));
            arguments["rounds"] == rounds_left && waits_for_signal
        };
        self.await_record(id, "waiting for a signal", is_waiting).await;
    }

    async fn assert_returns_marker(&self, id: &TaskId) {
        let client = self.fixture.client.with_key_ring(BOTH_KEYS.parse::<KeyRing>().unwrap());
        let result: Secret<String> = client.handle(id.clone()).result(TIMEOUT).await.unwrap();
        assert_eq!(result.expose(), MARKER);
    }

    /// Puts the marker in arguments, results, a checkpoint, a `once` result, an `on_failure` task and decode errors.
    async fn run_tasks(&self) {
        let echo = self.enqueue("echo", &json!({ "token": MARKER }));
        self.assert_returns_marker(&echo).await;

        let account = json!({ "account": { "name": "ann", "tokens": [MARKER] } });
        self.assert_returns_marker(&self.enqueue("log_in", &account)).await;

        let charge = self.enqueue("charge", &json!({ "token": MARKER, "is_declined": true }));
        let declined = self.await_status(&charge, Status::DeadLettered).await;
        assert!(declined.checkpoint.is_some(), "{declined:?}");
        let handlers = self.fixture.client.tasks().task("charge_failed").list(10).await.unwrap();
        self.assert_returns_marker(&handlers[0].id).await;

        let payload = self.await_status(&echo, Status::Succeeded).await.payload;
        let undecodable = self.fixture.send::<()>(task("check_pin").payload(payload).build()).await;
        self.await_status(undecodable.id(), Status::DeadLettered).await;

        let wrong_type = json!({ "token": MARKER });
        assert_eq!(self.app(&["enqueue", "check_pin", &wrong_type.to_string()]).code, Some(2));
    }

    /// Reads all tasks through all front ends.
    async fn check_front_ends(&self, worker: &Worker) {
        let tasks = self.fixture.client.tasks().list(100).await.unwrap();
        let ids: Vec<_> = tasks.iter().map(|task| task.id.to_string()).collect();
        let ids: Vec<_> = ids.iter().map(String::as_str).collect();
        let workflows = tasks.iter().filter(|task| task.task == "relay").map(|task| task.id.to_string());
        let workflows: Vec<_> = workflows.collect();

        for cli in [Self::app, Self::dtq] {
            check_cli(|arguments| cli(self, arguments), &ids, &workflows);
        }
        worker.check_lists().await;
        for id in ids {
            worker.check_task(id).await;
        }
    }

    /// Returns the files or tables of the store as text.
    fn dump(&self) -> String {
        if let Some(schema) = self.world.schema() {
            let queries: String = schema.tables().iter().map(|table| format!("TABLE {table};")).collect();
            return schema.session().run(&format!("SET bytea_output = escape; {queries}")).join("\n");
        }
        let folder = if self.is_on_redis() {
            self.world.server().command::<()>(&["SAVE"]);
            self.world.server().dir().to_owned()
        } else {
            self.world.file().parent().unwrap().to_owned()
        };
        // Closing a SQLite file in this process would release the locks of its connections.
        let mut read_files = Command::new("find");
        read_files.arg(folder).args(["-type", "f", "-exec", "cat", "{}", "+"]);
        String::from_utf8_lossy(&read_files.output().unwrap().stdout).into_owned()
    }

    /// Checks that the store has secrets that are encrypted with this key, and no unencrypted ones.
    fn check_dump(&self, key_id: &str) {
        let dump = self.dump();
        assert!(dump.contains(&format!(r#""$secret":"{key_id}:"#)), "the dump has no secret with the key {key_id}");
        assert_no_leak("the store", &dump);
    }
}

/// Runs the commands that show tasks.
fn check_cli(cli: impl Fn(&[&str]) -> ProcessOutput, ids: &[&str], workflows: &[String]) {
    let get = [&["get"], ids].concat();
    for format in [&[][..], &["--json"]] {
        let output = cli(&[&get, format].concat());
        assert!(output.out.contains(REDACTED) && !output.out.contains("$secret"), "{output:?}");
        for command in ["list", "dlq list", "failures", "events", "audit", "status", "doctor"] {
            let words: Vec<_> = command.split(' ').collect();
            let output = cli(&[&words, format].concat());
            // `doctor` fails if it finds a problem.
            assert!(output.code == Some(0) || command == "doctor", "{command}: {output:?}");
            assert!(!output.out.contains("$secret"), "{command}: {output:?}");
        }
    }
    for id in workflows {
        let output = cli(&["get", id, "--history"]);
        assert_eq!(output.code, Some(0), "{output:?}");
    }
}

fn checked_output(command: &mut Command) -> ProcessOutput {
    let output = run(command);
    assert_no_leak(&format!("the output of {command:?}"), &format!("{}\n{}", output.out, output.err));
    output
}

/// A worker process that serves the HTTP API and the dashboard.
struct Worker {
    program: Program,
    address: String,
}

impl Worker {
    async fn get(&self, path: &str) -> http::Response {
        let reply = http::get(&self.address, path, &[&self.program.http_key().await]).await;
        assert_no_leak(path, &reply.text);
        assert!(!reply.text.contains("$secret"), "{path} shows the stored form of a secret: {}", reply.text);
        reply
    }

    async fn post(&self, path: &str, body: &Value) -> http::Response {
        let headers = ["Content-Type: application/json", &self.program.http_key().await];
        let reply = http::send(&self.address, &format!("POST {path}"), &headers, &body.to_string()).await;
        assert_no_leak(path, &reply.text);
        reply
    }

    async fn check_lists(&self) {
        let api = ["tasks", "dead-letters", "failures", "events", "audit", "doctor", "status", "definitions"];
        let pages = ["/overview", "/queue?name=default", "/failures", "/tasks", "/workers", "/activity", "/metrics"];
        for path in api.map(|route| format!("/api/v1/{route}")).into_iter().chain(pages.map(str::to_owned)) {
            let reply = self.get(&path).await;
            assert_eq!(reply.status, 200, "{path}: {reply:?}");
        }
    }

    async fn check_task(&self, id: &str) {
        for path in [format!("/api/v1/tasks/{id}"), format!("/task?id={id}"), format!("/download?id={id}&part=Payload")]
        {
            let reply = self.get(&path).await;
            assert!(reply.text.contains(REDACTED), "{path}: {reply:?}");
        }
        // Not every task has these parts.
        self.get(&format!("/api/v1/tasks/{id}/result")).await;
        self.get(&format!("/download?id={id}&part=Result")).await;
        self.get(&format!("/download?id={id}&part=Checkpoint")).await;
    }

    /// Stops the worker, and checks its log.
    async fn stop(self) {
        self.program.signal("TERM");
        assert_eq!(self.program.exits().await.0, Some(0));
        assert_no_leak("the log", &self.program.log());
    }
}

async fn an_encrypted_secret_appears_nowhere(w: &World) {
    let service = Service::new(w, Some(OLD_KEY));
    let worker = service.start_worker().await;
    service.run_tasks().await;

    service.check_front_ends(&worker).await;
    worker.program.logs("Secret([redacted])", 1).await;
    service.check_dump("old");
    worker.stop().await;
}

async fn the_api_encrypts_the_secrets_of_a_new_task(w: &World) {
    let service = Service::new(w, Some(OLD_KEY));
    let worker = service.start_worker().await;
    let token = json!({ "token": MARKER });
    let account = json!({ "account": { "name": "ann", "tokens": [MARKER] } });
    for (task, payload) in [("echo", &token), ("log_in", &account)] {
        let reply = worker.post("/api/v1/tasks", &json!({ "task": task, "payload": payload })).await;
        service.assert_returns_marker(&reply.body["id"].as_str().unwrap().parse().unwrap()).await;
    }
    let wrong_type = worker.post("/api/v1/tasks", &json!({ "task": "check_pin", "payload": token })).await;
    assert_eq!(wrong_type.status, 422, "{wrong_type:?}");

    service.check_dump("old");
    worker.stop().await;
}

async fn a_waiting_workflow_survives_a_key_rotation(w: &World) {
    let mut service = Service::new(w, Some(OLD_KEY));
    let worker = service.start_worker().await;
    let workflow = service.enqueue("relay", &json!({ "token": MARKER, "rounds": 3 }));
    service.send_token(&workflow).await;
    service.await_round(&workflow, 2).await;
    service.check_dump("old");
    worker.stop().await;

    service.keys = Some(BOTH_KEYS);
    let worker = service.start_worker().await;
    for rounds_left in [2, 1] {
        service.await_round(&workflow, rounds_left).await;
        service.send_token(&workflow).await;
    }
    service.assert_returns_marker(&workflow).await;

    service.check_front_ends(&worker).await;
    service.check_dump("new");
    worker.stop().await;
}

async fn tasks_wait_for_a_worker_that_has_their_key(w: &World) {
    let mut service = Service::new(w, Some(BOTH_KEYS));
    let worker = service.start_worker().await;
    let workflow = service.enqueue("relay", &json!({ "token": MARKER, "rounds": 1 }));
    service.await_round(&workflow, 1).await;
    worker.stop().await;
    let echo = service.enqueue("echo", &json!({ "token": MARKER }));

    service.keys = Some(OLD_KEY);
    let worker = service.start_worker().await;
    service.send_token(&workflow).await;
    let is_blocked = |record: &Record| record.last_failure().is_some_and(|failure| failure.kind == ErrorKind::Blocked);
    service.await_record(&workflow, "blocked", is_blocked).await;
    let report = eventually("`doctor` reports the missing key", || async {
        Some(service.dtq(&["doctor"]).out).filter(|report| report.contains("1 task is waiting for an encryption key"))
    });
    let report = report.await;
    assert!(report.contains(r#"the encryption key "new""#), "{report}");
    service.check_front_ends(&worker).await;
    worker.stop().await;

    service.keys = Some(BOTH_KEYS);
    let worker = service.start_worker().await;
    service.fixture.client.queue(DEFAULT).tasks().run_now("the key is deployed").await.unwrap();
    service.assert_returns_marker(&echo).await;
    service.assert_returns_marker(&workflow).await;
    assert_eq!(service.await_status(&echo, Status::Succeeded).await.attempt, 1);
    service.check_dump("new");
    worker.stop().await;
}

async fn without_a_key_a_secret_is_refused(w: &World) {
    let refused = Service::new(w, None).app(&["enqueue", "echo", &json!({ "token": MARKER }).to_string()]);
    assert!(refused.code == Some(2) && refused.err.contains("DTQ_ENCRYPTION_KEYS=none"), "{refused:?}");
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn without_encryption_front_ends_still_redact_secrets(w: &World) {
    let service = Service::new(w, Some("none"));
    let worker = service.start_worker().await;
    service.run_tasks().await;
    let workflow = service.enqueue("relay", &json!({ "token": MARKER, "rounds": 2 }));
    for rounds_left in [2, 1] {
        service.await_round(&workflow, rounds_left).await;
        service.send_token(&workflow).await;
    }
    service.assert_returns_marker(&workflow).await;

    // This also proves that a dump would reveal a leak in the other tests.
    assert!(service.dump().contains(&format!("{UNENCRYPTED_SECRET}{ENCODED_MARKER}")));
    service.check_front_ends(&worker).await;
    worker.stop().await;
}

#[derive(Clone, Copy)]
enum FrontEnd {
    Standalone,
    Program,
    Api,
}

/// Requeues a dead letter with edited arguments, after which its token must be the marker.
async fn check_requeue(w: &World, front_end: FrontEnd, first_token: &str, edited_token: &str) {
    let service = Service::new(w, Some(OLD_KEY));
    let worker = service.start_worker().await;
    let id = service.enqueue("charge", &json!({ "token": first_token, "is_declined": true }));
    service.await_status(&id, Status::DeadLettered).await;

    let arguments = json!({ "token": edited_token, "is_declined": false });
    let command = ["requeue", &id.to_string(), "--arguments", &arguments.to_string(), "--yes"];
    let assert_done = |output: ProcessOutput| assert_eq!(output.code, Some(0), "{output:?}");
    match front_end {
        FrontEnd::Standalone => assert_done(service.dtq(&command)),
        FrontEnd::Program => assert_done(service.app(&command)),
        FrontEnd::Api => {
            let reply = worker.post(&format!("/api/v1/tasks/{id}/requeue"), &json!({ "payload": arguments })).await;
            assert_eq!(reply.status, 200, "{reply:?}");
        }
    }

    service.assert_returns_marker(&id).await;
    worker.check_lists().await;
    service.check_dump("old");
    worker.stop().await;
}

async fn the_standalone_binary_requeues_with_a_redacted_secret(w: &World) {
    check_requeue(w, FrontEnd::Standalone, MARKER, REDACTED).await;
}

async fn the_program_requeues_with_a_redacted_secret(w: &World) {
    check_requeue(w, FrontEnd::Program, MARKER, REDACTED).await;
}

async fn the_api_requeues_with_a_redacted_secret(w: &World) {
    check_requeue(w, FrontEnd::Api, MARKER, REDACTED).await;
}

async fn the_program_encrypts_the_new_secret_of_a_requeue(w: &World) {
    check_requeue(w, FrontEnd::Program, "another token", MARKER).await;
}

async fn the_api_encrypts_the_new_secret_of_a_requeue(w: &World) {
    check_requeue(w, FrontEnd::Api, "another token", MARKER).await;
}

async fn the_standalone_binary_refuses_to_store_a_secret(w: &World) {
    let service = Service::new(w, Some(OLD_KEY));
    let worker = service.start_worker().await;
    let id = service.enqueue("charge", &json!({ "token": "another token", "is_declined": true }));
    service.await_status(&id, Status::DeadLettered).await;

    let id = id.to_string();
    let arguments = json!({ "token": MARKER, "is_declined": false }).to_string();
    let commands = [
        (&["enqueue", "charge", &arguments][..], "use the command line or the HTTP API of that program"),
        (&["requeue", &id, "--arguments", &arguments, "--yes"], "requeue the task through that program"),
    ];
    for (command, remedy) in commands {
        let output = service.dtq(command);
        assert!(output.code == Some(2) && output.err.contains(remedy), "{output:?}");
    }
    service.check_dump("old");
    worker.stop().await;
}

async fn the_check_finds_results_that_need_a_removed_key(w: &World) {
    let mut service = Service::new(w, Some(OLD_KEY));
    service.enqueue("charge", &json!({ "token": MARKER, "is_declined": false }));
    service.app(&["enqueue", "echo", &json!({ "token": MARKER }).to_string(), "--idempotency-key", "k"]);
    assert_eq!(service.app(&["worker", "--until-idle"]).code, Some(0));
    service.keys = Some(BOTH_KEYS);
    assert_eq!(service.app(&["tasks", "--check"]).code, Some(0));

    service.keys = BOTH_KEYS.split(',').next();
    let check = service.app(&["tasks", "--check", "--json"]);
    let found = dtq_tests::json_lines(&check.out);
    assert_eq!(Vec::from_iter(found.iter().map(|row| &row["task"])), ["(ctx.once)", "echo"]);
    assert!(
        found.iter().all(|row| row["count"] == 1 && row["reason"].as_str().unwrap().contains("\"old\"")),
        "{found:?}"
    );
    assert!(check.code == Some(1) && check.err.contains("warning: charge (1 task"), "{check:?}");
}

async fn a_secret_under_a_misspelt_field_is_refused(w: &World) {
    let service = Service::new(w, Some(OLD_KEY));
    let worker = service.start_worker().await;
    let payload = json!({ "account": { "name": "ann", "tokens": [], "token": MARKER } });
    let reply = worker.post("/api/v1/tasks", &json!({ "task": "log_in", "payload": payload })).await;
    assert_eq!(reply.status, 422, "{reply:?}");

    let payload = payload.to_string();
    for command in
        [&["enqueue", "log_in", &payload][..], &["schedule", "add", "daily", "log_in", &payload, "--every", "1d"]]
    {
        let output = service.app(command);
        assert!(output.code != Some(0) && output.err.contains(r#"unknown field "token""#), "{output:?}");
    }
    assert_no_leak("the store", &service.dump());
    worker.stop().await;
}

on_all_stores! {
    a_secret_under_a_misspelt_field_is_refused,
    the_check_finds_results_that_need_a_removed_key,
    an_encrypted_secret_appears_nowhere,
    the_api_encrypts_the_secrets_of_a_new_task,
    a_waiting_workflow_survives_a_key_rotation,
    tasks_wait_for_a_worker_that_has_their_key,
    without_a_key_a_secret_is_refused,
    without_encryption_front_ends_still_redact_secrets,
    the_standalone_binary_requeues_with_a_redacted_secret,
    the_program_requeues_with_a_redacted_secret,
    the_api_requeues_with_a_redacted_secret,
    the_program_encrypts_the_new_secret_of_a_requeue,
    the_api_encrypts_the_new_secret_of_a_requeue,
    the_standalone_binary_refuses_to_store_a_secret,
}
