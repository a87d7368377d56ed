//! `worker --until-idle`.

use std::time::Duration;

use dtq::types::Status;
use dtq::types::limits::{LimitChanges, Rate};
use dtq_tests::{DEFAULT, Program, ProgramFixture, TIMEOUT, TaskBuilder, World, on_all_stores, task};

fn start(fixture: &ProgramFixture) -> Program {
    let arguments = ["worker", "--until-idle", "--queues", "default,paused", "--lease", "2s"];
    Program::start(Program::command_of(env!("CARGO_BIN_EXE_e2e_version_1"), &arguments).env("DTQ_URL", &fixture.url))
}

async fn run_until_idle(fixture: &ProgramFixture) {
    let worker = start(fixture);
    assert_eq!(worker.exits().await.0, Some(0), "{}", worker.log());
}

fn weigh() -> TaskBuilder {
    task("weigh").payload(r#"{"grams": 1}"#)
}

async fn it_waits_for_steps_and_rates(w: &World) {
    let fixture = ProgramFixture::new(w);
    fixture.client.queue(DEFAULT).set_limits(LimitChanges::new().rate(Rate::per_second(2)), "").await.unwrap();
    let journey = fixture.send::<u64>(task("journey").payload(r#"{"photo": 1}"#).workflow().build()).await;
    run_until_idle(&fixture).await;
    assert_eq!(journey.record().await.unwrap().unwrap().waits_for.unwrap(), "signal go");
}

async fn it_reclaims_the_tasks_of_a_crashed_run(w: &World) {
    let fixture = ProgramFixture::new(w);
    let lost = fixture.send::<u64>(weigh().build()).await;
    let claim = dtq::store::Claim { lease: Duration::from_secs(2), ..dtq_tests::claim_request(1) };
    assert_eq!(fixture.client.store().claim(claim).await.unwrap().deliveries.len(), 1);
    run_until_idle(&fixture).await;
    assert_eq!(lost.status().await.unwrap(), Some(Status::Succeeded));
}

async fn it_leaves_the_tasks_that_cannot_start(w: &World) {
    let fixture = ProgramFixture::new(w);
    fixture.client.queue("paused").pause("").await.unwrap();
    fixture.client.queue(DEFAULT).group("paused").pause("").await.unwrap();
    for call in [
        weigh().queue("paused"),
        weigh().group("paused"),
        weigh().delay(Duration::from_secs(3600)),
        task("unknown"),
        weigh(),
    ] {
        fixture.send::<u64>(call.build()).await;
    }
    run_until_idle(&fixture).await;
    let stats = w.stats().await;
    assert_eq!((stats.succeeded, stats.unfinished()), (1, 3));
}

async fn only_the_run_that_leaves_a_dead_letter_fails(w: &World) {
    let fixture = ProgramFixture::new(w);
    let refused = fixture.send::<u64>(task("acts").payload(r#"{"folder": ".", "how": "fails"}"#).build()).await;
    let run = || Program::start(Program::command(&["--until-idle"]).env("DTQ_URL", &fixture.url));
    let worker = run();
    assert_eq!(worker.exits().await.0, Some(5), "{}", worker.log());
    assert_eq!(refused.status().await.unwrap(), Some(Status::DeadLettered));

    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(run().exits().await.0, Some(0));
}

async fn a_signal_is_not_reported_as_success(w: &World) {
    let fixture = ProgramFixture::new(w);
    fixture.client.queue(DEFAULT).set_limits(LimitChanges::new().rate(Rate::per_hour(1)), "").await.unwrap();
    let first = fixture.send::<u64>(weigh().build()).await;
    fixture.send::<u64>(weigh().build()).await;
    let worker = start(&fixture);
    first.result(TIMEOUT).await.unwrap();
    worker.signal("TERM");
    assert_eq!(worker.exits().await.0, Some(4), "{}", worker.log());
}

#[tokio::test]
async fn a_signal_during_the_start_is_not_reported_as_success() {
    let silent_store = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("redis://{}/", silent_store.local_addr().unwrap());
    let worker = Program::start(Program::command(&["worker", "--until-idle"]).env("DTQ_URL", url));
    let _connection = dtq_tests::promptly("it connects", silent_store.accept()).await.unwrap();
    worker.signal("TERM");
    assert_eq!(worker.exits().await.0, Some(4), "{}", worker.log());
}

#[tokio::test]
async fn it_warns_of_a_misspelt_queue() {
    let w = World::sqlite().await;
    let fixture = ProgramFixture::new(&w);
    let worker =
        Program::start(Program::command(&["--until-idle", "--queues", "defualt"]).env("DTQ_URL", &fixture.url));
    worker.logs(r#"queue=defualt did_you_mean="default""#, 1).await;
}

on_all_stores! {
    only_the_run_that_leaves_a_dead_letter_fails,
    a_signal_is_not_reported_as_success,
    it_waits_for_steps_and_rates,
    it_reclaims_the_tasks_of_a_crashed_run,
    it_leaves_the_tasks_that_cannot_start,
}
