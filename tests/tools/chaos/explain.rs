//! Why a task ran again: by design, because of a fault, or without a cause.

use crate::history::Run;
use crate::inject::{Cause, Reach, Window};
use crate::ledger::{End, Micros, SECOND};

/// Without a fault, the store must know the end of a run within this time.
const SETTLED: Micros = SECOND;
/// How long a fault affects runs after its end: the longest pause between two attempts, and the time limit of a call.
const AFTERMATH: Micros = 3 * SECOND;

/// The cause of a repeated run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Reason {
    /// The earlier run failed by design.
    Retry,
    Fault(Cause),
}

impl Reason {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Fault(cause) => cause.name(),
        }
    }
}

pub(crate) struct Explainer {
    pub(crate) windows: Vec<Window>,
    /// For how long before a restart or a failover writes are lost; `None` when it loses nothing.
    pub(crate) forgets: Option<Micros>,
}

impl Explainer {
    /// Why `next` started although `run` had started before.
    pub(crate) fn explain(&self, run: &Run, next: &Run) -> Option<Reason> {
        if is_retry(run, next) {
            return Some(Reason::Retry);
        }
        // A stopped worker can begin its attempt after the next one.
        let late = || self.fault_in(next, next.begin).filter(|_| next.attempt < run.attempt);
        self.fault_in(run, next.begin).or_else(late).map(Reason::Fault)
    }

    /// The same for a step. After a failover a workflow can call it again, and both tasks may wait long in another queue.
    pub(crate) fn explain_step(&self, run: &Run, next: &Run) -> Option<Reason> {
        let failover = self.windows.iter().find(|window| window.cause == Cause::Failover && window.from <= run.begin);
        self.explain(run, next).or(failover.map(|window| Reason::Fault(window.cause)))
    }

    /// The fault during a run, or before the store knew of its end, but not after `until`.
    pub(crate) fn fault_in(&self, run: &Run, until: Micros) -> Option<Cause> {
        self.faults_in(run, until).min()
    }

    /// All such faults.
    pub(crate) fn faults_in(&self, run: &Run, until: Micros) -> impl Iterator<Item = Cause> {
        self.windows.iter().filter(move |window| self.meets(window, run, until)).map(|window| window.cause)
    }

    fn meets(&self, window: &Window, run: &Run, until: Micros) -> bool {
        let reached = match &window.reach {
            Reach::All => true,
            Reach::Member(member) => member == run.member(),
            Reach::Process(process) => *process == run.process,
        };
        let known = run.end.map_or(until, |(at, _)| at + SETTLED).min(until);
        let aftermath = match window.cause {
            // A dead process does nothing afterwards.
            Cause::Kill | Cause::Deploy => 0,
            _ => AFTERMATH,
        };
        reached && self.reaches_back_to(window) <= known && window.to + aftermath >= run.begin
    }

    fn reaches_back_to(&self, window: &Window) -> Micros {
        let back = self.forgets.filter(|_| window.cause.kills_server()).unwrap_or(0);
        window.from.saturating_sub(back)
    }

    /// True when the server lost what it had replied at that time.
    pub(crate) fn was_forgotten(&self, at: Micros) -> bool {
        let forgets = |window: &&Window| window.cause.kills_server() && self.forgets.is_some();
        self.windows.iter().filter(forgets).any(|window| self.reaches_back_to(window) <= at && at <= window.to)
    }
}

fn is_retry(run: &Run, next: &Run) -> bool {
    let failed = |(at, end): (Micros, End)| matches!(end, End::Failed | End::Panicked) && at <= next.begin;
    run.end.is_some_and(failed) && next.attempt > run.attempt
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(process: &str, attempt: u32, begin: Micros, end: Option<(Micros, End)>) -> Run {
        let begin = begin * SECOND;
        let end = end.map(|(at, end)| (at * SECOND, end));
        Run { process: process.into(), attempt, begin, end, token: String::new() }
    }

    fn window(cause: Cause, reach: Reach, from: Micros, to: Micros) -> Window {
        Window { cause, reach, from: from * SECOND, to: to * SECOND }
    }

    fn explained(windows: Vec<Window>, first: &Run, next: &Run) -> Option<Reason> {
        Explainer { windows, forgets: None }.explain(first, next)
    }

    #[test]
    fn nothing_explains_a_second_run_when_nothing_was_wrong() {
        let next = run("w.1", 2, 20, None);
        assert_eq!(explained(vec![], &run("v.1", 1, 10, None), &next), None);
        assert_eq!(explained(vec![], &run("v.1", 1, 10, Some((11, End::Ok))), &next), None);
    }

    #[test]
    fn a_designed_failure_explains_the_next_attempt_only() {
        let first = run("v.1", 1, 10, Some((11, End::Failed)));
        assert_eq!(explained(vec![], &first, &run("w.1", 2, 20, None)), Some(Reason::Retry));
        assert_eq!(explained(vec![], &first, &run("w.1", 1, 20, None)), None);
        let ok = run("v.1", 1, 10, Some((11, End::Ok)));
        assert_eq!(explained(vec![], &ok, &run("w.1", 2, 20, None)), None);
    }

    #[test]
    fn a_kill_explains_what_its_process_had_not_settled() {
        let next = run("w.1", 2, 40, None);
        let kill = |process: &str, at| vec![window(Cause::Kill, Reach::Process(process.into()), at, at)];
        let killed = Some(Reason::Fault(Cause::Kill));
        assert_eq!(explained(kill("v.1", 20), &run("v.1", 1, 10, None), &next), killed);
        assert_eq!(explained(kill("v.2", 20), &run("v.1", 1, 10, None), &next), None, "another process");
        let done = run("v.1", 1, 10, Some((15, End::Ok)));
        assert_eq!(explained(kill("v.1", 16), &done, &next), killed, "just after its end");
        assert_eq!(explained(kill("v.1", 20), &done, &next), None, "long after its end");
    }

    #[test]
    fn a_fault_has_an_aftermath_that_ends() {
        let first = run("v.1", 1, 10, Some((11, End::Ok)));
        let next = run("w.1", 2, 40, None);
        let cut = |to| vec![window(Cause::Network, Reach::Member("v".into()), 1, to)];
        assert_eq!(explained(cut(8), &first, &next), Some(Reason::Fault(Cause::Network)));
        assert_eq!(explained(cut(6), &first, &next), None);
    }
}
