//! Injects the planned faults, and records when they happened.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use dtq_tests as net;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::faults::{Fault, Kind, Target};
use crate::fleet::{Fleet, Member, PRODUCER, in_order};
use crate::ledger::{Micros, now};
use crate::place::Place;

/// The time span of a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) cause: Cause,
    pub(crate) reach: Reach,
    pub(crate) from: Micros,
    pub(crate) to: Micros,
}

/// The faults, in the order in which they explain a repeated run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Cause {
    Kill,
    Deploy,
    Stop,
    Network,
    Restart,
    Failover,
    SlotMove,
    /// A stopped process may hold the lock of the SQLite file.
    Lock,
    /// The machine itself: a process was not scheduled, or the store did not reply, without an injected fault.
    Stall,
}

impl Cause {
    /// True when a server was killed, so that the store may have lost writes.
    pub(crate) fn kills_server(self) -> bool {
        matches!(self, Self::Restart | Self::Failover)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Deploy => "deploy",
            Self::Stop => "stop",
            Self::Network => "network",
            Self::Restart => "server_restart",
            Self::Failover => "failover",
            Self::SlotMove => "slot_move",
            Self::Lock => "lock",
            Self::Stall => "stall",
        }
    }
}

/// The affected processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reach {
    All,
    /// The processes of one place.
    Member(String),
    Process(String),
}

/// The injected faults.
#[derive(Debug, Default)]
pub(crate) struct Diary {
    pub(crate) windows: Vec<Window>,
    /// Messages about events that must not happen.
    pub(crate) problems: Vec<String>,
    /// Bytes removed from the append-only file.
    pub(crate) dropped: u64,
}

impl Diary {
    /// Adds pauses that processes noticed, except for injected ones.
    pub(crate) fn add_pauses(&mut self, mut pauses: Vec<Window>) {
        let stops: Vec<_> = self.windows.iter().filter(|window| window.cause == Cause::Stop).cloned().collect();
        let made = |pause: &Window| {
            stops.iter().any(|stop| stop.reach == pause.reach && stop.from <= pause.to && pause.from <= stop.to)
        };
        pauses.retain(|pause| !made(pause));
        self.windows.append(&mut pauses);
    }
}

#[derive(Clone)]
pub(crate) struct Injector {
    pub(crate) fleet: Arc<Fleet>,
    pub(crate) place: Place,
    pub(crate) diary: Arc<Mutex<Diary>>,
}

impl Injector {
    /// Injects all faults at their times, and waits until they have ended.
    pub(crate) async fn run(&self, faults: Vec<Fault>) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut all = JoinSet::new();
        for fault in faults {
            let this = self.clone();
            all.spawn(async move {
                sleep_until(began + fault.at).await;
                this.inject(fault).await.with_context(|| format!("fault at {fault}"))
            });
        }
        while let Some(done) = all.join_next().await {
            done??;
        }
        Ok(())
    }

    async fn inject(&self, fault: Fault) -> anyhow::Result<()> {
        let member = match fault.target {
            Target::Server => return self.restart_server(fault.lasts).await,
            Target::Slot(tag) => return self.change_topology(tag, fault).await,
            Target::Worker(n) => &self.fleet.workers[n],
            Target::Producer => &self.fleet.producer,
        };
        match fault.kind {
            Kind::Kill => self.kill(member, fault.lasts).await,
            Kind::Stop => self.stop(member, fault.lasts).await,
            Kind::Deploy => self.deploy(member).await,
            kind => {
                self.disturb(member, kind, fault.lasts).await;
                Ok(())
            }
        }
    }

    async fn kill(&self, member: &Member, down: Duration) -> anyhow::Result<()> {
        let mut process = member.process.lock().await;
        let from = now();
        let ended = process.kill()?;
        self.note(Cause::Kill, Reach::Process(process.name.clone()), from);
        match ended {
            // All tasks are enqueued, so it has exited.
            Some(status) if member.name == PRODUCER && status.success() => {}
            Some(status) => self.problem(format!("{} ended by itself: {status}", process.name)),
            None => {}
        }
        sleep(down).await;
        member.launch(&mut process)
    }

    async fn stop(&self, member: &Member, lasts: Duration) -> anyhow::Result<()> {
        let process = member.process.lock().await;
        let from = now();
        process.signal("STOP")?;
        sleep(lasts).await;
        process.signal("CONT")?;
        self.note(Cause::Stop, Reach::Process(process.name.clone()), from);
        if matches!(self.place, Place::Sqlite { .. }) {
            self.note(Cause::Lock, Reach::All, from);
        }
        Ok(())
    }

    async fn deploy(&self, member: &Member) -> anyhow::Result<()> {
        let mut process = member.process.lock().await;
        let from = now();
        process.signal("TERM")?;
        match process.ends(Duration::from_secs(10)).await? {
            Some(status) if in_order(status) => {}
            Some(status) => self.problem(format!("{} left with {status}", process.name)),
            None => self.problem(format!("{} did not leave within 10 s", process.name)),
        }
        process.kill()?;
        self.note(Cause::Deploy, Reach::Process(process.name.clone()), from);
        member.launch(&mut process)
    }

    async fn disturb(&self, member: &Member, kind: Kind, lasts: Duration) {
        let Some(proxy) = &member.proxy else { return };
        let from = now();
        match kind {
            Kind::Cut => proxy.cut(),
            Kind::Tear => proxy.tear_next_reply(),
            Kind::LoseReply => proxy.lose_reply_to("FCALL"),
            Kind::Refuse => proxy.set(net::Fault::Refuse),
            Kind::BlackHole => proxy.set(net::Fault::BlackHole),
            _ => proxy.set(net::Fault::Delay(Duration::from_millis(150))),
        }
        sleep(lasts).await;
        // The fault happens with the next reply.
        while proxy.is_trap_set() && from + 10_000_000 > now() {
            sleep(Duration::from_millis(5)).await;
        }
        if lasts > Duration::ZERO {
            proxy.set(net::Fault::None);
        }
        self.note(Cause::Network, Reach::Member(member.name.clone()), from);
    }

    async fn restart_server(&self, down: Duration) -> anyhow::Result<()> {
        let Some(redis) = self.place.redis().cloned() else { return Ok(()) };
        let from = now();
        let dropped = tokio::task::spawn_blocking(move || redis.restart(down)).await??;
        self.note(Cause::Restart, Reach::All, from);
        self.diary().dropped += dropped;
        Ok(())
    }

    /// Waits for earlier changes first.
    async fn change_topology(&self, tag: &'static str, Fault { kind, lasts, .. }: Fault) -> anyhow::Result<()> {
        let Place::Topology { topology, .. } = &self.place else { return Ok(()) };
        let mut topology = topology.clone().lock_owned().await;
        let from = now();
        let change = move || match kind {
            Kind::Failover => topology.fail_over(tag, lasts).map(|()| Cause::Failover),
            _ => topology.move_slot(tag, kind == Kind::MoveBack, lasts).map(|()| Cause::SlotMove),
        };
        self.note(tokio::task::spawn_blocking(change).await??, Reach::All, from);
        Ok(())
    }

    fn note(&self, cause: Cause, reach: Reach, from: Micros) {
        self.diary().windows.push(Window { cause, reach, from, to: now() });
    }

    fn problem(&self, problem: String) {
        self.diary().problems.push(problem);
    }

    fn diary(&self) -> std::sync::MutexGuard<'_, Diary> {
        self.diary.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
