//! Random calls, compared with a model of the limits and turns of groups.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use dtq::store::{Claim, DeclaredLimits};
use dtq::types::limits::{GroupLimits, Rate};
use dtq::types::{Delivery, TaskId};
use dtq_tests::{World, claim_request, on_all_stores, sized, task};

/// The unit of time in the model. The real time that a test takes is much shorter.
const TICK: Duration = Duration::from_secs(600);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The ticks between two starts of a group that has a rate.
const INTERVAL: u32 = 2;
const GROUPS: usize = 5;

#[derive(Clone, Copy, Debug, Default)]
struct Limits {
    of_name: Option<u32>,
    of_group: Option<u32>,
    /// The burst, if groups have a rate.
    burst: Option<u32>,
    /// The queue has the limits of the groups, and the tasks have several names.
    is_shared: bool,
}

#[derive(Debug, Default)]
struct Group {
    /// Tasks whose call was refused. They start first.
    refused: Vec<TaskId>,
    queued: Vec<TaskId>,
    running: u32,
    /// The tick until which its starts use up its rate.
    used_until: u32,
    cooldown_until: u32,
    /// The step at which it went to the end of the turns.
    turn: u32,
    /// The last step at which it may have lost its place. A store need not keep the place of a group that cannot start.
    latest_turn: u32,
    /// For each name with queued tasks: in how many claims only other names of the group have started.
    passed_over: HashMap<&'static str, u32>,
}

#[derive(Debug, Default)]
struct Model {
    limits: Limits,
    groups: [Group; GROUPS],
    names: HashMap<TaskId, &'static str>,
    now: u32,
    step: u32,
}

impl Model {
    /// Returns how many ticks earlier the last task of a burst starts.
    fn ahead(&self) -> u32 {
        self.limits.burst.map_or(0, |burst| (burst - 1) * INTERVAL)
    }

    fn is_ready(&self, group: &Group) -> bool {
        group.refused.len() + group.queued.len() > 0
            && self.limits.of_group.is_none_or(|limit| group.running < limit)
            && (self.limits.burst.is_none() || group.used_until <= self.now + self.ahead())
            && group.cooldown_until <= self.now
    }

    /// Returns the groups that all limits permit to start a task.
    fn permitted(&self) -> Vec<usize> {
        let running: u32 = self.groups.iter().map(|group| group.running).sum();
        let is_free = self.limits.of_name.is_none_or(|limit| running < limit);
        (0..GROUPS).filter(|&n| is_free && self.is_ready(&self.groups[n])).collect()
    }

    fn next_step(&mut self) {
        self.step += 1;
        for n in 0..GROUPS {
            if !self.is_ready(&self.groups[n]) {
                self.groups[n].latest_turn = self.step;
            }
        }
    }

    fn enqueue(&mut self, n: usize, name: &'static str, ids: Vec<TaskId>) {
        self.names.extend(ids.iter().map(|id| (id.clone(), name)));
        let group = &mut self.groups[n];
        if group.refused.is_empty() && group.queued.is_empty() {
            group.turn = self.step;
        }
        group.queued.extend(ids);
    }

    /// Checks that a task may start next, and returns its group.
    fn start(&mut self, id: &TaskId) -> usize {
        self.next_step();
        let has_name = |other: &&TaskId| self.names[*other] == self.names[id];
        let is_first = |group: &Group| {
            group.refused.contains(id) || group.refused.iter().chain(&group.queued).find(has_name) == Some(id)
        };
        let n = self.groups.iter().position(is_first).unwrap_or_else(|| panic!("{id} is first in no group: {self:?}"));
        let permitted = self.permitted();
        assert!(permitted.contains(&n), "group {n} exceeds a limit: {self:?}");
        let earlier = permitted.iter().find(|&&other| self.groups[other].latest_turn < self.groups[n].turn);
        // A group has a turn for each of its names, which this model does not follow.
        assert!(earlier.is_none() || self.limits.is_shared, "group {n} starts before its turn: {self:?}");
        let group = &mut self.groups[n];
        group.refused.retain(|other| other != id);
        group.queued.retain(|other| other != id);
        group.running += 1;
        group.used_until = group.used_until.max(self.now) + INTERVAL;
        group.turn = self.step;
        group.latest_turn = self.step;
        n
    }

    /// Checks that no name of a group starves. `started` has the groups and the tasks of one claim.
    fn end_claim(&mut self, started: &[(usize, Delivery)]) {
        for (n, group) in self.groups.iter_mut().enumerate() {
            let served = Vec::from_iter(started.iter().filter(|(of, _)| *of == n).map(|(_, one)| one.task.as_str()));
            let queued = HashSet::<_>::from_iter(group.refused.iter().chain(&group.queued).map(|id| self.names[id]));
            group.passed_over.retain(|name, _| queued.contains(name) && !served.contains(name));
            for name in queued.into_iter().filter(|name| !served.is_empty() && !served.contains(name)) {
                let claims = group.passed_over.entry(name).or_default();
                *claims += 1;
                // The name after the one that ended last goes next, so each permit may visit every other name first.
                // The contract promises no number. This tolerates two such cycles of two permits and two other names.
                assert!(*claims <= 8, "{name} starves in group {n}");
            }
        }
    }

    fn refuse(&mut self, n: usize, id: TaskId, ticks: u32) {
        let until = self.now + ticks;
        let group = &mut self.groups[n];
        group.refused.push(id);
        group.cooldown_until = group.cooldown_until.max(until);
    }
}

async fn compare(w: &World, seed: u64, limits: Limits) {
    let rate = limits.burst.map(|burst| Rate::per_hour(6 / INTERVAL).burst(burst));
    let names: &[&str] = if limits.is_shared {
        super::shared::declare(w, limits.of_group, rate).await;
        &["a", "b", "c"]
    } else {
        let groups = Some(GroupLimits::new(limits.of_group, rate));
        w.declare_limits("a", DeclaredLimits { concurrency: limits.of_name, groups, ..Default::default() }).await;
        &["a"]
    };
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut model = Model { limits, ..Model::default() };
    let mut running: Vec<(usize, Delivery)> = Vec::new();
    for _ in 0..sized(300, 600) {
        // Redis orders the turns of different calls by their ms.
        w.advance(Duration::from_millis(2));
        model.next_step();
        let n = rng.usize(..GROUPS);
        match rng.u8(..12) {
            0 => {
                w.advance(TICK);
                model.now += 1;
            }
            1 | 2 => {
                let name = names[rng.usize(..names.len())];
                model.enqueue(n, name, w.enqueue_many(rng.usize(1..6), || task(name).group(n.to_string())).await);
            }
            3..=5 => {
                let slots = rng.usize(1..8);
                let started = w.claim_with(Claim { lease: DAY, ..claim_request(slots) }).await.deliveries;
                let is_full = started.len() == slots;
                let started = Vec::from_iter(started.into_iter().map(|one| (model.start(&one.lease.task_id), one)));
                model.end_claim(&started);
                running.extend(started);
                assert!(is_full || model.permitted().is_empty(), "another task may start: {model:?}");
            }
            6 => {
                if let Some(id) = model.groups[n].queued.pop() {
                    w.cancel(&id).await;
                }
            }
            _ if running.is_empty() => {}
            _ => {
                let (n, one) = running.swap_remove(rng.usize(..running.len()));
                model.groups[n].running -= 1;
                match rng.u8(..8) {
                    0 => {
                        let ticks = rng.u32(1..4);
                        w.rate_limit(&one, TICK * ticks).await;
                        model.refuse(n, one.lease.task_id.clone(), ticks);
                    }
                    1 => w.fail(&one).await,
                    _ => w.succeed(&one).await,
                }
            }
        }
    }
}

async fn without_limits(w: &World) {
    compare(w, 1, Limits::default()).await;
}

async fn with_concurrency_limits(w: &World) {
    compare(w, 2, Limits { of_name: Some(6), of_group: Some(2), ..Limits::default() }).await;
}

async fn with_a_rate(w: &World) {
    compare(w, 3, Limits { burst: Some(1), ..Limits::default() }).await;
}

async fn with_all_limits_and_a_burst(w: &World) {
    compare(w, 4, Limits { of_name: Some(5), of_group: Some(2), burst: Some(3), is_shared: false }).await;
}

async fn with_a_shared_concurrency_limit(w: &World) {
    compare(w, 5, Limits { of_group: Some(2), is_shared: true, ..Limits::default() }).await;
}

async fn with_a_shared_rate_and_concurrency_limit(w: &World) {
    compare(w, 6, Limits { of_name: None, of_group: Some(2), burst: Some(3), is_shared: true }).await;
}

on_all_stores! {
    without_limits,
    with_concurrency_limits,
    with_a_rate,
    with_all_limits_and_a_burst,
    with_a_shared_concurrency_limit,
    with_a_shared_rate_and_concurrency_limit,
}
