//! Generated histories of one schedule with periods, around a change of daylight saving time.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::schedule::{MissedRunPolicy, OverlapPolicy};
use dtq::types::{Status, Timestamp};
use dtq::{Call, NewSchedule, Recurrence, Task, TaskDef};
use dtq_tests::{Probe, SimulatedProcess, WorkerFixture, World, cases, first_seed, simulate};
use fastrand::Rng;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_hours(24);

#[dtq::task(backoff = fixed("3s"), retention = "300d", queue = "default")]
async fn closes(
    ctx: &Context,
    #[state] probe: &Probe,
    period: Period,
    #[arg(default)] version: u8,
) -> Result<u8, TaskError> {
    sleep(SECOND / 5).await;
    match (period.end.as_millis() / 3_600_000 % 7, ctx.attempt()) {
        (0, _) if probe.count(&period.to_string()) == 0 => {
            probe.note(period.to_string());
            Err(TaskError::permanent("it is broken"))
        }
        (1 | 2, 1 | 2) => Err("it is down".into()),
        (3, _) if probe.count(&period.to_string()) == 0 => {
            probe.note(period.to_string());
            Err(TaskError::snooze(SECOND))
        }
        _ => Ok(version),
    }
}

fn times(rng: &mut Rng) -> Recurrence {
    let zone = ["America/New_York", "Europe/Berlin"][rng.usize(..2)];
    match rng.u8(..4) {
        0 => Recurrence::every(MINUTE * 90),
        n => Recurrence::cron(["0 * * * *", "30 2 * * *", "0 0,12 * * *"][usize::from(n) - 1], zone),
    }
    .unwrap()
}

fn is_interval(times: &Recurrence, period: Period) -> bool {
    let just_before = period.start.minus(Duration::from_millis(1));
    [just_before, period.start].map(|time| times.next_after(time)) == [Some(period.start), Some(period.end)]
}

/// What the operator has done.
#[derive(Debug, Default)]
struct History {
    /// The times of the schedule, each with the moment from which it applies.
    edits: Vec<(Timestamp, Recurrence)>,
    skipped: Vec<Period>,
    is_declared: bool,
    group: Option<&'static str>,
    has_allowed_overlaps: bool,
}

/// A version of the schedule, which a client adds or a program declares.
struct Version {
    added: NewSchedule,
    declared: TaskDef,
}

impl History {
    fn edit(&mut self, w: &World, rng: &mut Rng) -> Version {
        let recurrence = self.edits.last().filter(|_| rng.bool()).map_or_else(|| times(rng), |(_, same)| same.clone());
        self.edits.push((w.now(), recurrence.clone()));
        let overlap = if rng.u8(..8) == 0 { OverlapPolicy::Allow } else { OverlapPolicy::Skip };
        self.has_allowed_overlaps |= overlap == OverlapPolicy::Allow;
        let missed = if rng.u8(..4) == 0 { MissedRunPolicy::All } else { MissedRunPolicy::Once };
        let mut declared = closes::DEF;
        let (cron, zone, every) = recurrence.timing().parts();
        (declared.cron, declared.tz) = (cron.map(|text| &*text.leak()), zone.map_or("UTC", |text| text.leak()));
        (declared.every, declared.priority) = (every.map(Duration::from_millis), rng.u8(..2));
        (declared.overlap, declared.missed) = (overlap, missed);

        if rng.u8(..16) == 0 && !self.is_declared {
            // The runs of each group wait only for each other.
            self.has_allowed_overlaps |= self.edits.len() > 1;
            self.group = self.group.xor(Some("billing"));
        }
        let call = closes::enqueue(Period::EACH, rng.u8(..2)).priority(declared.priority);
        let call = self.group.into_iter().fold(call, Call::group);
        let added = NewSchedule::new("closes", recurrence, &call).unwrap().overlap(overlap).missed(missed);
        Version { added, declared }
    }

    /// Checks the periods that have a task or were skipped.
    fn check(&self, mut periods: Vec<Period>) {
        periods.sort();
        for pair in periods.windows(2) {
            assert_eq!(pair[0].end, pair[1].start, "the periods do not join: {periods:?}\n{self:?}");
        }
        for period in periods.into_iter().filter(|period| period.end > self.edits[0].0) {
            let current = self.edits.iter().rfind(|(since, _)| *since < period.end);
            let is_whole = current.is_some_and(|(_, times)| is_interval(times, period));
            let bridges = self.edits.iter().any(|(at, _)| (period.start..period.end).contains(at));
            assert!(is_whole || bridges, "{period} is not one interval\n{self:?}");
        }
    }
}

async fn periods_join(w: &World, mut rng: Rng) {
    let fixture = WorkerFixture::new(w);
    let (schedules, queue) = (fixture.client.schedules(), fixture.client.queue("default"));
    let midnights = Recurrence::cron("@daily", "America/New_York").unwrap();
    let mut day = midnights.next_after(w.now().plus(2 * DAY)).unwrap();
    while midnights.next_after(day) == Some(day.plus(DAY)) {
        day = day.plus(DAY);
    }
    w.advance(day.minus(DAY + MINUTE * 7).since(w.now()));

    let is_declared = rng.bool();
    let mut history = History { is_declared, ..History::default() };
    let began = w.now();
    let mut version = history.edit(w, &mut rng);
    let id = version.added.id().clone();
    if !is_declared {
        schedules.add(version.added.clone()).await.unwrap();
    }
    let start = async |version: &Version| {
        let (process, mut app) = (SimulatedProcess::new(w), fixture.app());
        app.only_registered().register_as::<closes>(if is_declared { &version.declared } else { &closes::DEF });
        process.worker(app, WorkerFixture::defaults()).await;
        process
    };
    let mut workers = [start(&version).await, start(&version).await];
    sleep(SECOND).await;
    for _ in 0..40 {
        let worker = &mut workers[rng.usize(..2)];
        match rng.u8(..16) {
            0..5 => w.advance(MINUTE * rng.u32(..400)),
            5 => schedules.pause(&id).await.unwrap(),
            6 => schedules.resume(&id).await.unwrap(),
            7 => {
                schedules.pause(&id).await.unwrap();
                history.skipped.extend(schedules.owed(&id).await.unwrap());
                schedules.clone().skip_owed(true).resume(&id).await.unwrap();
            }
            8 => {
                let after_skips = history.skipped.last().map_or(began, |period| period.end);
                let (from, to) = (w.now().minus(MINUTE * rng.u32(..600)), w.now());
                let periods = schedules.periods(&id, from, to).await.unwrap_or_default();
                if periods.first().is_some_and(|first| first.start >= after_skips) {
                    schedules.backfill(&id, from, to).await.unwrap();
                }
            }
            9 | 10 if is_declared => {
                version = history.edit(w, &mut rng);
                for worker in &mut workers {
                    let new = start(&version).await;
                    sleep(SECOND).await;
                    std::mem::replace(worker, new).kill();
                }
            }
            9 | 10 => schedules.change(history.edit(w, &mut rng).added).await.unwrap(),
            11 => {
                worker.kill();
                *worker = start(&version).await;
            }
            12 => worker.lose_next_reply(["run_schedules", "settle", "claim"][rng.usize(..3)]),
            13 => worker.refuse_connections(),
            14 => drop(queue.dead_letters().requeue("").await.unwrap()),
            _ => workers.iter().for_each(SimulatedProcess::reconnect),
        }
        for _ in 0..rng.u8(..20) {
            sleep(SECOND / 7).await;
            assert!(history.has_allowed_overlaps || w.stats().await.running <= 1, "two runs overlap");
        }
    }

    workers.iter().for_each(SimulatedProcess::reconnect);
    schedules.resume(&id).await.unwrap();
    w.advance(DAY);
    let deadline = w.now().plus(MINUTE * 20);
    while w.stats().await.unfinished() > 0 || !schedules.owed(&id).await.unwrap().is_empty() {
        assert!(w.now() < deadline, "the runs do not end: {:?}", w.stats().await);
        // With `missed = "all"`, a dead letter holds the others.
        queue.dead_letters().requeue("").await.unwrap();
        sleep(SECOND * 5).await;
    }
    let mut periods = history.skipped.clone();
    for task in queue.tasks().list(1000).await.unwrap() {
        assert!(matches!(task.status, Status::Succeeded | Status::DeadLettered), "{task:?}");
        periods.push(closes::from_payload(&w.record(&task.id).await.payload).unwrap().period);
    }
    assert!(periods.iter().any(|period| period.start <= began) && periods.iter().any(|period| period.end > day));
    history.check(periods);
}

#[test]
fn generated_periods_join_and_each_has_one_task() {
    for seed in first_seed()..first_seed() + cases(10) {
        simulate(seed, async |w| periods_join(w, Rng::with_seed(seed)).await);
    }
}
