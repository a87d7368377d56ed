//! The worker processes of a run.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dtq_tests::{SimulatedDatabase, queue};
use tokio_util::sync::CancellationToken;

use crate::platform::{Platform, Process, WorkerProgram};
use crate::program::{MAX_RESULT, Run, Witnessed};
use crate::promises::Witness;
use crate::scenario::{Queue, Setting, Slot, Version};

pub(super) struct Fleet<'a> {
    platform: &'a dyn Platform,
    database: &'a SimulatedDatabase,
    run: &'a Arc<Run>,
    workers: Vec<Worker>,
}

struct Worker {
    slot: Slot,
    process: Box<dyn Process>,
    stop: CancellationToken,
    exit: CancellationToken,
    /// True if it stays frozen while the others run.
    is_frozen: bool,
    /// `None` once the store may consider it dead.
    witnessed: Option<Witnessed>,
}

impl<'a> Fleet<'a> {
    pub(super) const fn new(platform: &'a dyn Platform, database: &'a SimulatedDatabase, run: &'a Arc<Run>) -> Self {
        Self { platform, database, run, workers: Vec::new() }
    }

    /// Lets the workers run until a future completes.
    pub(super) async fn running(&self, future: impl Future<Output = ()>) {
        self.alive().filter(|worker| !worker.is_frozen).for_each(|worker| worker.process.resume());
        future.await;
        self.workers.iter().for_each(|worker| worker.process.freeze());
    }

    /// Waits for the calls that the workers made before they were frozen. Each call has its own timeout.
    pub(super) async fn finish_calls(&self) {
        for worker in &self.workers {
            while worker.process.has_calls_in_flight() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }

    /// Starts a worker, and asks the previous ones in its slot to shut down.
    pub(super) async fn start(&mut self, slot: Slot, version: Version, settings: &[Setting]) {
        self.stop(slot);
        self.workers.retain(|worker| !worker.exit.is_cancelled());
        self.run.ledger().started_versions.insert(version);

        let (stop, exit) = (CancellationToken::new(), CancellationToken::new());
        let witnessed = Witnessed::default();
        let slots =
            settings.iter().rev().find_map(|one| if let Setting::Slots(slots) = one { Some(*slots) } else { None });
        let own_slots = BTreeMap::from_iter(settings.iter().filter_map(|one| {
            if let Setting::OwnSlots(name, slots) = one { Some((queue(name.name()), *slots)) } else { None }
        }));
        let slots = slots.unwrap_or(usize::from(u16::MAX));
        let mut app = self.run.app(version, exit.clone(), witnessed.clone(), slots, &own_slots);
        if !settings.contains(&Setting::NoRelay) {
            app.outbox(self.database.clone());
        }
        let [low, high] = Queue::ALL.map(|name| queue(name.name()));
        let mut config = self
            .platform
            .config()
            .max_result(MAX_RESULT)
            .version(format!("{version:?}"))
            .queues([high.clone(), low.clone()]);
        // Otherwise a stuck task would end by itself while the simulator skips time.
        config = config.unknown_task_timeout(Duration::from_secs(365 * 24 * 3600));
        for setting in settings {
            config = match *setting {
                Setting::Slots(slots) => config.concurrency(slots),
                Setting::OwnSlots(..) => config.queue_slots(own_slots.clone()),
                Setting::NoCache => config.workflow_cache(0),
                Setting::Weighted => config.weighted_queues([(high.clone(), 3), (low.clone(), 1)]),
                Setting::OnlyQueue(name) => config.queues([queue(name.name())]),
                Setting::PruneEarly => config.retention_size(1),
                Setting::FailUnknownTasks => config.unknown_task_timeout(Duration::from_secs(1)),
                Setting::NoRelay => config,
            };
        }

        let process =
            self.platform.start_worker(WorkerProgram { app, config, stop: stop.clone(), exit: exit.clone() }).await;
        process.freeze();
        self.workers.push(Worker { slot, process, stop, exit, is_frozen: false, witnessed: Some(witnessed) });
    }

    pub(super) fn stop(&self, slot: Slot) {
        self.in_slot(slot).for_each(|worker| worker.stop.cancel());
    }

    pub(super) fn stop_all(&self) {
        self.alive().for_each(|worker| worker.stop.cancel());
    }

    pub(super) fn kill(&mut self, slot: Slot) {
        self.in_slot(slot).for_each(|worker| worker.exit.cancel());
        self.workers.retain(|worker| worker.slot != slot);
    }

    pub(super) fn freeze(&mut self, slot: Slot) {
        self.workers.iter_mut().filter(|worker| worker.slot == slot).for_each(|worker| worker.is_frozen = true);
    }

    /// Records that the workers of a slot, or all workers, may be out of contact for so long that their declarations
    /// expire.
    pub(super) fn lose_contact(&mut self, slot: Option<Slot>) {
        let workers = self.workers.iter_mut().filter(|worker| slot.is_none_or(|slot| worker.slot == slot));
        workers.for_each(|worker| worker.witnessed = None);
    }

    /// Returns what the workers have run that are still in service.
    pub(super) fn witnesses(&self) -> BTreeSet<Witness> {
        let in_service = self.alive().filter(|worker| !worker.stop.is_cancelled());
        in_service.filter_map(|worker| worker.witnessed.as_ref()).flat_map(|all| all.lock().unwrap().clone()).collect()
    }

    /// Ends all freezes and outages.
    pub(super) fn heal(&mut self) {
        self.run.ledger().is_service_down = false;
        for worker in &mut self.workers {
            worker.is_frozen = false;
            worker.process.reconnect();
        }
    }

    pub(super) fn processes(&self, slot: Slot) -> impl Iterator<Item = &dyn Process> {
        self.in_slot(slot).map(|worker| &*worker.process)
    }

    /// Returns true if a live worker has been frozen, paused or disconnected at some time.
    pub(super) fn has_lost_contact(&self) -> bool {
        self.alive().any(|worker| worker.witnessed.is_none())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.alive().next().is_none()
    }

    fn in_slot(&self, slot: Slot) -> impl Iterator<Item = &Worker> {
        self.alive().filter(move |worker| worker.slot == slot)
    }

    fn alive(&self) -> impl Iterator<Item = &Worker> {
        self.workers.iter().filter(|worker| !worker.exit.is_cancelled())
    }
}
