//! The errors of retries and dead letters on the overview and the Failures page, in the metrics and in the CLI.

use dtq::store::{version_hash_of, worker_id};
use dtq::types::{ErrorKind, Failure, OnDeadLetter, Status};
use dtq_tests::{LEASE, ProgramFixture, WorkerFixture, eventually, info, on_all_stores, task};

use super::problems::problems;
use super::*;

/// Starts a worker with a version, and lets a minute pass.
async fn deploy(w: &World, version: &str) -> WorkerId {
    let id = worker_id(version);
    w.heartbeat(with!(info(id.as_str()), version = version.into()), ALIVE).await;
    w.advance(MINUTE);
    id
}

/// Lets a worker fail all ready tasks. The number of each task is appended to the error.
async fn fail_ready(w: &World, worker: &WorkerId, error: &str, delay: Duration) {
    let running = w.drain(Claim { worker: worker.clone(), ..claim_request(128) }).await;
    let mut numbers = 0..;
    let retry = |_: &_| Transition::Retry { delay, failure: failure(&format!("{error} {}", numbers.next().unwrap())) };
    settle_on(w, worker, running, retry).await;
}

/// Starts a version on which the tasks of these tests succeed.
async fn deploy_good(w: &World, version: &str) -> WorkerId {
    let id = deploy(w, version).await;
    for name in ["charge", "hook", "resize"] {
        report(w, name, version, 20, &[]).await;
    }
    w.advance(MINUTE);
    id
}

/// Counts failed attempts of a task name.
async fn count_named(w: &World, name: &str, failed: u64) {
    let counts = [(name.into(), with!(AttemptCounts::default(), failed = failed))];
    w.store().add_to_series(&queue("default"), Measurement::Counts(counts.into())).await.unwrap();
}

/// Returns the number of tasks whose error has this state, according to the metrics.
async fn tasks_in_state(w: &World, state: &str) -> u64 {
    let metrics = open(w, "/metrics/fleet").await.html;
    let series = format!("dtq_failing_tasks{{queue=\"default\",state={state:?}}} ");
    metrics.lines().find_map(|line| line.strip_prefix(&series)).map_or(0, |count| count.parse().unwrap())
}

async fn a_bad_version_and_a_failing_tenant_are_named_and_the_buttons_end_both(w: &World) {
    deploy_good(w, "1.0").await;
    let bad = deploy(w, "2.0").await;
    w.enqueue_many(30, || task("hook").group("acme")).await;
    fail_ready(w, &bad, "bad signature on delivery", HOUR).await;
    w.enqueue_many(20, || task("charge")).await;
    fail_ready(w, &bad, "no currency in order", HOUR).await;
    count_attempts(w, "default", 0, 50).await;
    succeed(w, 1, || task("hook").group("globex")).await;

    assert_eq!(problems(w).await, ["Version 2.0 is failing in default."]);
    let page = open(w, "/").await;
    page.has("Error", "no currency in order").has("Version", "only 2.0").has("Remedy", "roll back to version 1.0");
    page.has("Groups", "acme").has("Error", "bad signature");
    assert_eq!([tasks_in_state(w, "failing").await, tasks_in_state(w, "isolated").await], [20, 30]);
    let page = open(w, "/failures").await;
    assert_eq!(page.headline(), "1 error needs attention.");
    page.press("Pause group", &[]).await.press("Pause charge", &[]).await;
    assert_eq!(tasks_in_state(w, "paused").await, 50);

    w.store().deregister(bad.as_str()).await.unwrap();
    open(w, "/failures").await.has("Version", "only 2.0").press("Resume charge", &[]).await;
    assert_eq!(problems(w).await[0], "20 tasks are still waiting for a retry in default.");
    open(w, "/").await.shows("of this group before you resume").shows("bad signature").press("Retry 20 now", &[]).await;
    assert_eq!((w.claim(50).await.len(), w.stats().await.retrying), (20, 30));

    // Retries that wait in a paused group are still shown.
    open(w, "/failures").await.press("Retry 30 now", &[]).await;
    assert!(w.claim(50).await.is_empty());
    open(w, "/failures").await.has("To be retried", "30").press("Resume group", &[]).await;
    assert_eq!(w.claim(50).await.len(), 30);
}

async fn an_error_on_both_versions_blames_neither(w: &World) {
    for (version, name) in [("1.0", "charge"), ("2.0", "refund")] {
        let worker = deploy(w, version).await;
        w.enqueue_many(7, || task(name)).await;
        fail_ready(w, &worker, "the bank did not answer request", HOUR).await;
    }
    assert_eq!(problems(w).await, ["Several tasks are failing in default."]);
    open(w, "/failures").await.has("Task", "charge and refund").has("Version", "1.0 and 2.0").shows("Pause default");
}

async fn a_few_first_failures_are_listed_but_no_problem(w: &World) {
    let worker = deploy(w, "1.0").await;
    w.enqueue_many(4, || task("charge")).await;
    fail_ready(w, &worker, "deadlock on row", MINUTE / 2).await;
    assert_eq!(problems(w).await, [""; 0]);
    open(w, "/failures").await.shows("deadlock on row");

    w.advance(MINUTE);
    fail_ready(w, &worker, "deadlock on row", MINUTE / 2).await;
    assert_eq!(problems(w).await, ["charge is failing in default."]);
}

async fn one_task_that_blocks_its_ordered_group_is_a_problem(w: &World) {
    let worker = deploy(w, "1.0").await;
    w.enqueue_many(8, || task("hook").ordered("acme", OnDeadLetter::Hold)).await;
    fail_ready(w, &worker, "rejected event", HOUR).await;
    w.enqueue_many(3, || task("hook").ordered("globex", OnDeadLetter::Hold)).await;
    w.advance(31 * MINUTE);
    assert_eq!(problems(w).await, ["hook is failing in default."]);
    open(w, "/").await.has("Group", "acme").has("Tasks behind them", "7");
}

async fn errors_that_quote_their_argument_count_as_one(w: &World) {
    let worker = deploy(w, "1.0").await;
    for mailbox in ["sales", "info", "jobs", "press", "support", "legal", "office"] {
        w.enqueue(task("mail")).await;
        fail_ready(w, &worker, &format!("cannot reach {mailbox}@example.com"), HOUR).await;
    }
    assert_eq!(problems(w).await, ["mail is failing in default."]);
    open(w, "/failures").await.has("Errors such as", "cannot reach").press("Retry 7 now", &[]).await;
    assert_eq!(w.stats().await.queued, 7);
}

async fn retries_and_dead_letters_with_one_error_are_one_problem(w: &World) {
    let worker = deploy(w, "1.0").await;
    fail_many(w, 5, || task("charge"), "refused 1").await;
    w.enqueue_many(5, || task("charge")).await;
    fail_ready(w, &worker, "refused", HOUR).await;
    count_attempts(w, "default", 0, 10).await;
    assert_eq!(problems(w).await, ["charge is failing in default."]);
    let page = open(w, "/").await;
    page.has("To be retried", "5").has("Dead letters", "5").press("Retry 5 now", &[]).await;
    page.press("Requeue 5", &[]).await;
    assert_eq!(w.stats().await.queued, 10);
}

async fn dead_letters_of_one_group_name_it(w: &World) {
    deploy(w, "1.0").await;
    fail_many(w, 9, || task("hook").group("acme"), "gone").await;
    count_named(w, "hook", 9).await;
    open(w, "/").await.has("Group", "acme").press("Pause group", &[]).await;
    assert_eq!(w.client().queue("default").limits().await.unwrap().paused_group_count, 1);
}

async fn the_command_and_the_api_report_the_same_errors(w: &World) {
    // The command has the machine's clock, so the store's must not move on.
    w.heartbeat(info("w1"), ALIVE).await;
    let other = w.running(task("charge")).await;
    w.retry(&other, HOUR).await;
    let ids = w.enqueue_many(6, || task("hook").group("acme")).await;
    fail_ready(w, &claim_request(0).worker, "refused", HOUR).await;

    let program = ProgramFixture::new(w);
    let printed = program.stdout(&["failures", "--json"]);
    let printed: serde_json::Value = printed.lines().map(|line| line.parse::<serde_json::Value>().unwrap()).collect();
    let served: serde_json::Value = get(&site(w, Role::Read), "/api/v1/failures").await.html.parse().unwrap();
    assert_eq!(printed, served["items"]);

    let text = program.stdout(&["failures"]);
    assert!(text.starts_with("failing in default") && text.contains("To be retried      6"), "{text}");
    assert!(text.contains("queue pause default --group acme"), "{text}");
    let retry = "run-now --queue default --status retrying --task hook --group acme --error-kind error --error-pattern";
    assert!(text.contains(&format!("{retry} 'refused #'")), "{text}");
    program.stdout(&Vec::from_iter(retry.split(' ').chain(["refused #", "--yes"])));
    assert_eq!((w.status(&ids[0]).await, w.stats().await.retrying), (Status::Queued, 1));
}

/// Lets two tenants fail on a new version, one much more than the other.
async fn fail_two_tenants(w: &World) {
    deploy_good(w, "1.0").await;
    let worker = deploy(w, "2.0").await;
    w.enqueue_many(60, || task("hook").group("acme")).await;
    w.enqueue_many(12, || task("hook").group("globex")).await;
    fail_ready(w, &worker, "refused", HOUR).await;
}

async fn groups_are_blamed_only_if_others_succeed(w: &World) {
    fail_two_tenants(w).await;
    assert_eq!(problems(w).await, ["Version 2.0 is failing in default."]);
    w.succeed(&w.running(task("hook").group("initech")).await).await;
    assert_eq!(problems(w).await, [""; 0]);
    open(w, "/").await.has("Groups", "acme, globex");
}

async fn the_largest_group_is_not_blamed_for_an_outage(w: &World) {
    let worker = deploy(w, "1.0").await;
    w.enqueue_many(20, || task("hook").group("acme")).await;
    w.enqueue(task("hook").group("globex")).await;
    fail_ready(w, &worker, "refused", HOUR).await;
    assert_eq!(problems(w).await, ["hook is failing in default."]);
}

async fn a_paused_group_does_not_hide_another_with_the_same_error(w: &World) {
    fail_two_tenants(w).await;
    w.client().queue("default").group("acme").pause("failing").await.unwrap();
    open(w, "/").await.shows("hook is failing").has("Group", "globex").has("To be retried", "12");
}

async fn a_restored_version_is_not_blamed(w: &World) {
    for version in ["1.0", "2.0"] {
        w.store().deregister(deploy_good(w, version).await.as_str()).await.unwrap();
    }
    let worker = deploy(w, "1.0").await;
    w.enqueue_many(7, || task("charge")).await;
    fail_ready(w, &worker, "refused", HOUR).await;
    assert_eq!(problems(w).await, ["charge is failing in default."]);
}

async fn a_repaired_group_is_no_longer_failing(w: &World) {
    let worker = deploy(w, "1.0").await;
    w.enqueue_many(7, || task("hook").group("acme")).await;
    fail_ready(w, &worker, "refused", HOUR).await;
    w.advance(MINUTE);
    assert_eq!(problems(w).await, ["hook is failing in default."]);

    succeed(w, 7, || task("hook").group("acme")).await;
    assert_eq!(problems(w).await, ["7 tasks are still waiting for a retry in default."]);
    assert_eq!(tasks_in_state(w, "failing").await, 0);
}

async fn the_remedy_requeues_only_the_dead_letters_with_its_error(w: &World) {
    w.heartbeat(info("w1"), ALIVE).await;
    fail_many(w, 1, || task("charge"), "declined").await;
    fail_many(w, 15, || task("charge"), "refused").await;
    count_attempts(w, "default", 0, 16).await;

    let doctor = open(w, "/api/v1/doctor").await.html;
    let command = doctor.split('`').find_map(|part| part.strip_prefix("dtq requeue ")).expect(&doctor);
    let arguments: Vec<_> = ["requeue", "--yes"].into_iter().chain(command.split(' ')).collect();
    assert_eq!(ProgramFixture::new(w).stdout(&arguments), "15 requeued\n");
}

async fn tasks_whose_worker_crashed_are_failing(w: &World) {
    deploy_good(w, "1.0").await;
    let worker = deploy(w, "2.0").await;
    w.enqueue_many(6, || task("resize")).await;
    w.drain(Claim { worker, ..claim_request(6) }).await;
    w.advance(2 * LEASE);
    let mut outcomes = OutcomeReport::default();
    for lost in w.store().claim(Claim { sweep: true, ..claim_request(0) }).await.unwrap().lost {
        let version = version_hash_of(lost.worker.as_ref().unwrap());
        outcomes.add_failure(CountedFailure::new(&lost.name, version, &Failure::new(ErrorKind::WorkerLost, "")));
    }
    outcomes.send(&*w.store(), &queue("default")).await.unwrap();
    open(w, "/").await.shows("Version 2.0 is failing").has("To be retried", "6");
}

async fn one_task_that_keeps_crashing_its_workers_is_a_problem(w: &World) {
    w.enqueue(task("resize")).await;
    for expected in [0, 0, 1] {
        w.heartbeat(info("w1"), ALIVE).await;
        w.drain(Claim { sweep: true, ..claim_request(1) }).await;
        assert_eq!(tasks_in_state(w, "failing").await, expected);
        w.advance(2 * LEASE);
    }
}

async fn a_blocked_workflow_is_listed_while_its_retry_is_queued(w: &World) {
    let id = w.enqueue(task("fulfill").workflow()).await;
    crate::sample_workflows::block(w, HOUR).await;
    w.client().queue("default").pause("").await.unwrap();
    w.client().run_now(&id, "").await.unwrap();
    open(w, "/failures").await.shows("the history has the step");
}

async fn a_rollback_names_the_version_on_which_the_task_worked(w: &World) {
    deploy_good(w, "1.0").await;
    deploy(w, "1.5").await; // It never runs the task.
    for (version, error) in [("2.0", "no currency"), ("3.0", "no amount")] {
        let bad = deploy(w, version).await;
        w.enqueue_many(9, || task("charge")).await;
        fail_ready(w, &bad, error, HOUR).await;
    }
    let page = open(w, "/").await;
    page.shows("Version 3.0 is failing").shows("roll back to version 1.0");
    assert!(!page.html.contains("roll back to version 2.0"));
}

async fn a_stranded_task_is_found_behind_many_later_errors(w: &World) {
    w.enqueue(task("charge")).await;
    for _ in 0..4 {
        w.heartbeat(info("w1"), ALIVE).await;
        fail_ready(w, &claim_request(1).worker, "the ledger is locked", 10 * MINUTE).await;
        w.advance(10 * MINUTE);
    }
    fail_ready(w, &claim_request(1).worker, "the ledger is locked", HOUR).await;
    w.advance(MINUTE);
    let words = ["red", "green", "blue", "cyan", "pink", "grey"];
    for (one, other) in words.iter().flat_map(|one| words.map(|other| (one, other))) {
        fail_many(w, 2, || task(&format!("{one}_{other}")), &format!("{one} is not {other}")).await;
    }
    assert_eq!(tasks_in_state(w, "failing").await, 1);
    open(w, "/api/v1/doctor").await.shows("the ledger is locked");
}

async fn a_pause_asks_for_a_rollback_only_until_it_is_done(w: &World) {
    deploy_good(w, "1.0").await;
    let bad = deploy(w, "2.0").await;
    w.enqueue_many(7, || task("charge")).await;
    fail_ready(w, &bad, "refused", HOUR).await;
    w.client().queue("default").pause("failing").await.unwrap();
    open(w, "/").await.has("Remedy", "roll back to version 1.0 or deploy a fix before you resume");

    w.store().deregister(bad.as_str()).await.unwrap();
    assert!(!open(w, "/").await.html.contains("before you resume"));
}

async fn the_group_with_most_dead_letters_is_blamed_only_if_others_succeed(w: &World) {
    deploy(w, "1.0").await;
    fail_many(w, 19, || task("hook").group("acme"), "gone").await;
    fail_many(w, 1, || task("hook").group("globex"), "gone").await;
    count_named(w, "hook", 20).await;
    open(w, "/").await.shows("hook is failing");
    w.succeed(&w.running(task("hook").group("initech")).await).await;
    assert_eq!(problems(w).await, [""; 0]);
    open(w, "/").await.has("Groups", "acme");
}

async fn larger_errors_do_not_hide_an_incident(w: &World) {
    let worker = deploy(w, "1.0").await;
    for (name, tasks) in [("mail", 30), ("hook", 30), ("resize", 30), ("charge", 25)] {
        w.advance(MINUTE);
        w.enqueue_many(tasks, || task(name)).await;
        fail_ready(w, &worker, &format!("{name} was refused"), HOUR).await;
        report(w, name, "1.0", if name == "charge" { 0 } else { 10_000 }, &[]).await;
    }
    assert_eq!(problems(w).await[0], "charge is failing in default.");
}

async fn larger_errors_that_have_stopped_do_not_hide_a_new_one(w: &World) {
    deploy(w, "1.0").await;
    for name in ["mail", "hook", "resize", "report", "import"] {
        fail_many(w, 9, || task(name), &format!("{name} was refused")).await;
    }
    w.advance(HOUR);
    fail_many(w, 6, || task("charge"), "declined").await;
    count_named(w, "charge", 6).await;
    assert_eq!(problems(w).await[0], "charge is failing in default.");
}

async fn suspensions_do_not_hide_failed_workflows(w: &World) {
    deploy(w, "1.0").await;
    fail_many(w, 6, || task("renew"), "not renewed").await;
    let counts = [("renew".into(), with!(AttemptCounts::default(), failed = 6, other = 60))];
    w.store().add_to_series(&queue("default"), Measurement::Counts(counts.into())).await.unwrap();
    w.advance(10 * MINUTE);
    assert_eq!(problems(w).await, ["6 dead letters are left in default."]);
}

async fn many_names_that_each_fail_once_are_a_problem(w: &World) {
    deploy(w, "1.0").await;
    for name in ["mail", "hook", "resize", "report", "import", "charge"] {
        fail_many(w, 1, || task(name), "the database is gone").await;
        count_named(w, name, 1).await;
    }
    assert_eq!(problems(w).await, ["Several tasks are failing in default."]);
}

async fn a_task_that_leaves_no_record_is_found_by_its_counts(w: &World) {
    deploy(w, "1.0").await;
    fail_many(w, 6, || task("ping").no_dead_letter().retention(Duration::ZERO), "refused").await;
    count_named(w, "ping", 6).await;
    assert_eq!(problems(w).await, ["ping is failing in default."]);
    open(w, "/").await.shows("no stored task has their error").shows("the logs of the workers");
    w.advance(6 * MINUTE);
    assert_eq!(problems(w).await, [""; 0]);
}

async fn requeued_dead_letters_are_not_mistaken_for_tasks_without_records(w: &World) {
    let worker = WorkerFixture::new(w).worker().await;
    eventually("the definitions are stored", || async { w.store().definitions(None).await.unwrap().pop_first() }).await;
    worker.stop().await;
    deploy(w, "1.0").await;
    fail_many(w, 6, || task("step").no_dead_letter(), "refused").await;
    count_named(w, "dashboard_bill", 6).await;
    let found = problems(w).await;
    assert!(!found.concat().contains("dashboard_bill"), "{found:?}");
}

on_all_stores!(
    requeued_dead_letters_are_not_mistaken_for_tasks_without_records,
    larger_errors_that_have_stopped_do_not_hide_a_new_one,
    suspensions_do_not_hide_failed_workflows,
    many_names_that_each_fail_once_are_a_problem,
    a_task_that_leaves_no_record_is_found_by_its_counts,
    a_rollback_names_the_version_on_which_the_task_worked,
    a_stranded_task_is_found_behind_many_later_errors,
    a_pause_asks_for_a_rollback_only_until_it_is_done,
    the_group_with_most_dead_letters_is_blamed_only_if_others_succeed,
    larger_errors_do_not_hide_an_incident,
    groups_are_blamed_only_if_others_succeed,
    a_paused_group_does_not_hide_another_with_the_same_error,
    the_largest_group_is_not_blamed_for_an_outage,
    a_restored_version_is_not_blamed,
    a_repaired_group_is_no_longer_failing,
    the_remedy_requeues_only_the_dead_letters_with_its_error,
    tasks_whose_worker_crashed_are_failing,
    one_task_that_keeps_crashing_its_workers_is_a_problem,
    a_blocked_workflow_is_listed_while_its_retry_is_queued,
    a_bad_version_and_a_failing_tenant_are_named_and_the_buttons_end_both,
    an_error_on_both_versions_blames_neither,
    a_few_first_failures_are_listed_but_no_problem,
    one_task_that_blocks_its_ordered_group_is_a_problem,
    errors_that_quote_their_argument_count_as_one,
    retries_and_dead_letters_with_one_error_are_one_problem,
    dead_letters_of_one_group_name_it,
    the_command_and_the_api_report_the_same_errors,
);
