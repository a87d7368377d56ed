//! Sends valid and invalid requests based on the OpenAPI document, and checks the replies against it.

use dtq::types::Status;
use dtq_tests::{Program, ProgramFixture, World, on_all_stores, stdout_of, task, workspace_dir};

use crate::installed::python;

async fn schemathesis_finds_no_fault(w: &World) {
    let fixture = ProgramFixture::new(w);
    let dead = w.create_as(Status::DeadLettered, task("x")).await.id;
    let program = Program::start(Program::command(&["serve", "--listen", "127.0.0.1:0"]).env("DTQ_URL", &fixture.url));
    let document = format!("http://{}/api/v1/openapi.json", program.http_address().await);
    let config = workspace_dir().join("tests/extended/schemathesis/config.toml");

    let mut command = python("schemathesis");
    command.args(["-m", "schemathesis.cli", "--config-file"]).arg(config).args(["run", &document]);
    command.args(["--header", &program.http_key().await]);
    stdout_of(command.env("TASK_ID", dead.to_string()).env("PYTHONHASHSEED", "0"));

    let actions = fixture.client.queue("default").audit(None, 1).await.unwrap();
    assert_eq!(actions[0].actor.name, "http", "requests have reached the store");
}

on_all_stores!(schemathesis_finds_no_fault);
