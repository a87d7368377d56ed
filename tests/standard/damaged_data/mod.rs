//! Stored data that another program has overwritten spoils only its own task or schedule. These tests are seeded:
//! `DTQ_TEST_SEED` and `DTQ_TEST_CASES` select the cases. `redis_store/foreign_writes.rs` has the stream entries of
//! Redis.

mod links;
mod overwrite;
mod scenes;

use std::collections::HashMap;
use std::time::Duration;

use dtq::prelude::*;
use dtq::store::{Claim, ClaimKind, ScheduleAction, Settlement, SignalRequest, TaskAction, TaskQuery, Transition};
use dtq::types::{Delivery, ErrorKind, Status};
use dtq_tests::workflow_requests::json;
use dtq_tests::{
    DEFAULT, Damage, LEASE, WorkerFixture, World, cases, claim_request, eventually, every, failure, first_seed,
    on_all_stores, queue, task,
};
use fastrand::Rng;

use self::scenes::{DELAY, Place, Scene};

/// Returns the seeds. The default ones apply each kind of damage once.
fn seeds() -> impl Iterator<Item = u64> {
    (first_seed()..).take(cases(Damage::ALL.len() as u64) as usize)
}

/// Identifies a task without its priority, which may be damaged.
fn identity(id: &TaskId) -> (u64, u64) {
    (id.time(), id.number())
}

/// What became of the tasks of a queue.
#[derive(Debug, Default)]
struct Fates {
    deliveries: HashMap<(u64, u64), u32>,
    dead_letters: Vec<TaskId>,
}

impl Fates {
    fn deliveries_of(&self, id: &TaskId) -> u32 {
        self.deliveries.get(&identity(id)).copied().unwrap_or(0)
    }
}

/// Acts as a worker whose tasks all succeed, and as an operator who purges each dead letter, until no task is left.
async fn run_to_the_end(w: &World) -> Fates {
    let mut fates = Fates::default();
    for _ in 0..8 {
        w.advance(LEASE + DELAY);
        for kind in [ClaimKind::Tasks, ClaimKind::Resumptions] {
            loop {
                let deliveries = w.drain(Claim { kind, sweep: true, ..claim_request(10) }).await;
                if deliveries.is_empty() {
                    break;
                }
                for delivery in deliveries {
                    *fates.deliveries.entry(identity(&delivery.lease.task_id)).or_default() += 1;
                    w.settle(&delivery, Transition::Succeeded { result: None }).await;
                }
            }
        }

        let letters = w.dead_letters().await;
        let purged = w.client().queue(DEFAULT).dead_letters().purge("damaged").await.unwrap();
        assert_eq!(purged.done, letters.len() as u64, "{letters:?}");
        fates.dead_letters.extend(letters.into_iter().map(|letter| letter.id));
        if w.stats().await.unfinished() == 0 {
            return fates;
        }
    }
    panic!("tasks are left: {:?}, {fates:?}", w.stats().await);
}

/// Reads everything that an operator can read about the queue. Returns the listed tasks.
async fn inspect(w: &World, damaged: &TaskId) -> Vec<TaskId> {
    if let Err(error) = w.store().get(damaged).await {
        assert!(error.to_string().contains(&damaged.to_string()), "{error}");
    }
    w.limits().await;
    w.store().queue_status(&queue(DEFAULT)).await.unwrap();

    let mut listed = Vec::new();
    for status in Status::ALL {
        listed.extend(w.list(TaskQuery::new(queue(DEFAULT), status, 1)).await.into_iter().map(|task| task.id));
    }
    listed
}

/// Ends the attempt of a damaged task together with that of an intact one. Returns true if the damaged task may have
/// ended.
async fn end_attempts(w: &World, damaged: Delivery, intact: Delivery, rng: &mut Rng) -> bool {
    w.renew(&[&damaged.lease, &intact.lease]).await;
    let (transition, ends) = match rng.u8(..4) {
        0 => (Some(Transition::Succeeded { result: None }), true),
        1 => (Some(Transition::Failed { failure: failure("no way") }), false),
        2 => (Some(Transition::Retry { delay: DELAY, failure: failure("not yet") }), false),
        // Its worker dies.
        _ => (None, false),
    };
    let id = intact.lease.task_id.clone();
    let mut settlements = Vec::from_iter(transition.map(|transition| Settlement { delivery: damaged, transition }));
    settlements.push(Settlement { delivery: intact, transition: Transition::Succeeded { result: None } });
    w.store().settle(settlements).await.unwrap();
    assert_eq!(w.status(&id).await, Status::Succeeded);
    ends
}

async fn check_task(w: &World, place: Place, seed: u64) {
    let rng = &mut Rng::with_seed(seed.wrapping_mul(100).wrapping_add(place as u64));
    let Scene { damaged, mut others, running } = place.build(w, &format!("{place:?}-{seed}"), rng).await;
    others.extend([w.enqueue(task("intact")).await, w.enqueue(task("intact").delay(DELAY)).await]);
    let unwanted = w.enqueue(task("unwanted").delay(DELAY)).await;
    overwrite::task(w, &damaged, Damage::of_seed(seed), rng);

    let listed = inspect(w, &damaged).await;
    assert!(others.iter().all(|id| listed.contains(id)), "{others:?} are not all in {listed:?}");
    assert_eq!(w.tasks().backlog().task("unwanted").cancel("").await.unwrap().done, 1);

    let mut may_have_ended = place == Place::Succeeded;
    if rng.u8(..4) == 0 {
        w.cancel(&damaged).await;
        may_have_ended = true;
    }
    if let Some([own, intact]) = running {
        may_have_ended |= end_attempts(w, own, intact, rng).await;
    }

    let fates = run_to_the_end(w).await;
    assert!(others.iter().all(|id| fates.deliveries_of(id) == 1), "{others:?}, {fates:?}");
    assert_eq!(fates.deliveries_of(&unwanted), 0);
    assert!(fates.dead_letters.iter().all(|id| identity(id) == identity(&damaged)), "{fates:?}");
    // The task runs if the store does not need the damaged part. A worker then checks its arguments.
    let ends = fates.deliveries_of(&damaged) as usize + fates.dead_letters.len();
    assert!(ends == 1 || ends == 0 && may_have_ended, "{damaged}, {fates:?}");

    w.client().queue(DEFAULT).prune(0, "").await.unwrap();
    let stats = w.stats().await;
    assert_eq!((stats.unfinished(), stats.dead_letters), (0, 0), "{stats:?}");
    // The records of this case expire.
    w.advance(Duration::from_secs(2 * 24 * 3600));
}

async fn a_damaged_task_spoils_only_itself(w: &World) {
    for seed in seeds() {
        for place in Place::ALL {
            eprintln!("DTQ_TEST_SEED={seed}: {place:?}, {:?}", Damage::of_seed(seed));
            check_task(w, place, seed).await;
        }
    }
}

/// On Postgres, a constraint prevents the damage.
fn assert_rejected(w: &World, update: &str) {
    let error = w.schema().unwrap().session().try_run(update).unwrap_err();
    assert_eq!(error.code(), Some(&tokio_postgres::error::SqlState::CHECK_VIOLATION));
}

async fn an_unreadable_delayed_task_is_one_dead_letter(w: &World) {
    let ids = w.enqueue_many(3, || task("a").delay(DELAY)).await;
    if w.is_postgres() {
        return assert_rejected(w, r#"UPDATE tasks SET metadata = '{"a":1}'"#);
    }
    overwrite::make_unreadable(w, &ids[1]);
    assert_eq!(w.tasks().backlog().list(10).await.unwrap().len(), 3);

    w.advance(2 * DELAY);
    assert_eq!(w.ready().await, [ids[0].clone(), ids[2].clone()]);
    let letters = w.dead_letters().await;
    let [letter] = &letters[..] else { panic!("{letters:?}") };
    let failure = letter.last_failure.as_ref().unwrap();
    assert_eq!((&letter.id, failure.kind), (&ids[1], ErrorKind::Undecodable));
    assert!(failure.message.contains("damaged"), "{failure:?}");
    assert_eq!(w.stats().await.backlog(), 0);
}

async fn a_worker_logs_a_damaged_task(w: &World) {
    // On Redis, only a delayed task has a record. On SQLite, another process does not see the test's clock.
    let id = w.enqueue(task("quick").delay(if w.is_redis() { DELAY } else { Duration::ZERO })).await;
    if w.is_postgres() {
        return assert_rejected(w, r#"UPDATE tasks SET metadata = '{"a":1}'"#);
    }
    overwrite::make_unreadable(w, &id);
    w.advance(2 * DELAY);
    let fixture = dtq_tests::ProgramFixture::new(w);
    let worker = fixture.worker(&[]).await;
    worker.logs("damaged task failed", 1).await;
    assert!(worker.lines("damaged task failed")[0].contains(&id.to_string()), "{}", worker.log());
}

async fn an_unreadable_task_holds_its_ordered_group(w: &World) {
    for position in 0..2 {
        let hook = || task("hook").ordered(&position.to_string(), dtq::types::OnDeadLetter::Hold);
        let ids = [w.enqueue(hook().delay(DELAY)).await, w.enqueue(hook()).await, w.enqueue(hook()).await];
        if w.is_postgres() {
            return assert_rejected(w, "UPDATE tasks SET on_failure = '{}'");
        }
        overwrite::make_unreadable(w, &ids[position]);
        for _ in 0..3 {
            w.advance(2 * DELAY);
            for delivery in w.sweep(10).await {
                assert!(ids[..position].contains(&delivery.lease.task_id), "{delivery:?}");
                w.succeed(&delivery).await;
            }
        }

        w.act_on(&ids[position], TaskAction::Discard).await;
        for id in &ids[position + 1..] {
            let delivery = w.claim_one().await;
            assert_eq!(delivery.lease.task_id, *id);
            w.succeed(&delivery).await;
        }
    }
}

async fn a_damaged_schedule_spoils_only_itself(w: &World) {
    let intact = w.add(every(60, "default:intact")).await;
    for seed in seeds() {
        eprintln!("DTQ_TEST_SEED={seed}");
        let damaged = w.add(every(60, "default:damaged")).await;
        overwrite::schedule(w, &damaged, Damage::of_seed(seed), &mut Rng::with_seed(seed));

        // After the clock was set back, a claim visits every schedule.
        w.due_schedules_of(DEFAULT).await;
        w.set_back(DELAY);
        w.succeed(&w.running(task("a")).await).await;
        w.advance(3 * DELAY);
        assert!(w.due_schedules_of(DEFAULT).await.iter().any(|due| due.schedule.spec.id == intact));
        assert!(w.schedule(&intact).await.is_some());
        w.schedule_action(&damaged, ScheduleAction::Remove).await;
    }
}

async fn a_declaration_repairs_the_arguments_of_its_schedule(w: &World) {
    let specs = [every(60, "default:declared")];
    w.declare(&specs, None).await;
    overwrite::schedule_payload(w, &specs[0].id);
    w.declare(&specs, None).await;
    assert_eq!(w.schedule(&specs[0].id).await.unwrap().spec.payload, specs[0].payload);
}

#[dtq::task]
async fn step_before_damage() -> u32 {
    7
}

#[dtq::task]
async fn waits_for_damage(flow: &Flow) -> Result<u32, TaskError> {
    let first = flow.run(step_before_damage::enqueue()).await?;
    Ok(first + flow.signal(Signal::<u32>::new("proceed")).await)
}

async fn a_damaged_history_spoils_only_its_workflow(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let waiting = async || {
        let handle = waits_for_damage::enqueue().on(&fixture.client).await.unwrap();
        let waits = || async { w.record(handle.id()).await.waits_for.filter(|what| what.contains("proceed")) };
        eventually("it waits for its signal", waits).await;
        handle
    };
    let intact = waiting().await;
    let mut damaged = Vec::new();
    for seed in seeds() {
        damaged.push((seed, waiting().await));
    }
    worker.stop().await;

    for (seed, handle) in &damaged {
        overwrite::history(w, handle.id(), Damage::of_seed(*seed), &mut Rng::with_seed(*seed));
    }
    let worker = fixture.worker().await;
    for handle in damaged.iter().map(|(_, handle)| handle).chain([&intact]) {
        let workflow = handle.id().clone();
        let signal =
            SignalRequest { key: None, id: workflow.to_string(), workflow, name: "proceed".into(), value: json("1") };
        w.store().signal(signal).await.unwrap();
    }
    fixture.reaches(&intact, Status::Succeeded).await;

    for (seed, handle) in &damaged {
        eprintln!("DTQ_TEST_SEED={seed}");
        // A flipped byte may leave a history that a worker can read.
        if Damage::of_seed(*seed) != Damage::FlippedByte {
            let record = fixture.reaches(handle, Status::Retrying).await;
            let failure = record.last_failure().unwrap();
            assert!(failure.kind == ErrorKind::Blocked && failure.message.contains("history"), "{failure:?}");
        }
        w.act_on(handle.id(), TaskAction::Cancel { statuses: Vec::new(), force: true }).await;
        eventually("it has ended", || async { w.status(handle.id()).await.is_terminal().then_some(()) }).await;
    }
    worker.stop().await;
}

async fn a_damaged_override_pauses_its_group_until_it_is_resumed(w: &World) {
    let group = w.client().queue(DEFAULT).group("A");
    for text in ["{", r#"{"concurrency":7}"#] {
        group.pause("it is down").await.unwrap();
        if w.is_postgres() {
            return assert_rejected(w, "UPDATE group_overrides SET concurrency = '7'");
        } else if w.is_redis() {
            w.server().command::<()>(&["HSET", "dtq:{default}:overrides", "A", text]);
        } else {
            w.tables().execute(&format!("UPDATE group_overrides SET json = '{text}'"));
        }
        w.enqueue(task("a").group("A")).await;
        w.running(task("a").group("B")).await;
        assert!(w.claim(10).await.is_empty());
        assert_eq!(w.limits().await.paused_groups[0].pause.actor.reason, "its stored override is damaged");
        assert!(group.resume("repaired").await.unwrap());
        w.claim_one().await;
    }
}

/// Only Redis keeps the flags of a task in a record that it must parse.
#[tokio::test]
async fn a_task_with_an_unreadable_record_keeps_its_checkpoint() {
    let w = &World::redis().await;
    let delivery = w.running(task("a")).await;
    let id = &delivery.lease.task_id;
    w.report_everything(&delivery).await;
    overwrite::make_unreadable(w, id);
    w.fail(&delivery).await;
    w.requeue(id).await;
    assert!(w.claim_one().await.resumes);
}

on_all_stores! {
    a_damaged_override_pauses_its_group_until_it_is_resumed,
    a_damaged_task_spoils_only_itself,
    an_unreadable_delayed_task_is_one_dead_letter,
    a_worker_logs_a_damaged_task,
    an_unreadable_task_holds_its_ordered_group,
    a_damaged_schedule_spoils_only_itself,
    a_declaration_repairs_the_arguments_of_its_schedule,
    a_damaged_history_spoils_only_its_workflow,
}
