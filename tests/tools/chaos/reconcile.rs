//! Checks every accepted task: its runs in the ledgers, and its record in the store.

use std::collections::BTreeMap;

use dtq::types::{Record, Status};

use crate::explain::{Explainer, Reason};
use crate::history::{History, Run};
use crate::inject::Cause;
use crate::ledger::{CancelAnswer, End, Micros};
use crate::plan::{Design, Planned};
use crate::starts::Starts;

/// The results of all tasks.
#[derive(Debug, Default)]
pub(crate) struct Balance {
    pub(crate) accepted: u64,
    pub(crate) refused: u64,
    /// Lost replies. Each call was repeated.
    pub(crate) unknown: u64,
    pub(crate) executed_once: u64,
    pub(crate) executed_more: u64,
    /// Cancelled or expired before any run.
    pub(crate) never_executed: u64,
    pub(crate) statuses: BTreeMap<&'static str, u64>,
    /// The causes of repeated runs.
    pub(crate) reasons: BTreeMap<&'static str, u64>,
    /// Accepted, but without a completed run.
    pub(crate) lost: u64,
    /// Those lost by a restart with `--power-loss`, or by a failover with `--unreplicated`.
    pub(crate) lost_with_server: u64,
    /// Completed or cancelled, but such a restart or failover removed the record.
    pub(crate) forgotten: u64,
    pub(crate) starts: Starts,
    pub(crate) problems: Vec<String>,
}

/// The data of one task.
pub(crate) struct Case<'a> {
    pub(crate) planned: &'a Planned,
    pub(crate) history: &'a History,
    /// The steps of a workflow.
    pub(crate) steps: Vec<&'a History>,
    pub(crate) record: Option<&'a Record>,
    /// The number of final events.
    pub(crate) ends: u32,
    /// True when its enqueue waited for the replica, so that no failover may lose it.
    pub(crate) replicated: bool,
}

impl Balance {
    pub(crate) fn add(&mut self, case: &Case<'_>, explainer: &Explainer) {
        let history = case.history;
        self.unknown += u64::from(history.unknown);
        self.refused += u64::from(history.refused);
        let Some(accepted) = history.accepted else {
            if !history.runs.is_empty() {
                self.problem(case, "it ran, and was never accepted");
            }
            return;
        };
        self.accepted += 1;
        self.explain_runs(case, explainer);
        let lost = case.lost();
        let forgettable = !case.replicated && explainer.was_forgotten(accepted);
        match (&lost, case.most_runs()) {
            (_, 1) => self.executed_once += 1,
            (_, 2..) => self.executed_more += 1,
            (None, _) => self.never_executed += 1,
            (Some(_), _) => {}
        }
        match lost {
            None => self.check(case, explainer),
            Some(_) if forgettable && case.was_done() => self.forgotten += 1,
            Some(_) if forgettable => {
                self.lost += 1;
                self.lost_with_server += 1;
            }
            Some(why) => {
                self.lost += 1;
                self.problem(case, &format!("lost: {why}"));
            }
        }
    }

    fn explain_runs(&mut self, case: &Case<'_>, explainer: &Explainer) {
        let explain = if case.steps.is_empty() { Explainer::explain } else { Explainer::explain_step };
        for pair in case.histories().flat_map(|history| history.runs.windows(2)) {
            let reason = explain(explainer, &pair[0], &pair[1]);
            *self.reasons.entry(reason.map_or("nothing", Reason::name)).or_default() += 1;
            let given_back = reason == Some(Reason::Fault(Cause::Deploy)) || explainer.forgets.is_some();
            if reason.is_none() {
                self.problem(case, &format!("nothing explains its run {}", pair[1].token));
            } else if pair[0].attempt == pair[1].attempt && !given_back {
                self.problem(case, &format!("attempt {} ran twice", pair[0].attempt));
            }
        }
    }

    fn check(&mut self, case: &Case<'_>, explainer: &Explainer) {
        let Some(record) = case.record else { return };
        *self.statuses.entry(record.status.as_str()).or_default() += 1;
        let mut wrong = case.wrong_end(record, explainer);
        // A server that lost data repeats tasks.
        if explainer.forgets.is_none() {
            wrong.extend(case.done_twice(explainer).into_iter().map(str::to_owned));
        }
        wrong.iter().for_each(|what| self.problem(case, what));
    }

    fn problem(&mut self, case: &Case<'_>, what: &str) {
        self.problems.push(format!("{what}: {}", case.describe()));
    }
}

impl Case<'_> {
    /// The ledgers of the task and of its steps.
    fn histories(&self) -> impl Iterator<Item = &History> {
        self.steps.iter().copied().chain([self.history])
    }

    /// The number of runs of the task, or of the step that ran most often.
    fn most_runs(&self) -> usize {
        self.histories().map(|history| history.runs.len()).max().unwrap_or(0)
    }

    fn runs(&self, end: End) -> impl Iterator<Item = &Run> {
        self.histories().flat_map(|history| &history.runs).filter(move |run| run.ended(end))
    }

    /// True when the function, or each step of the workflow, has run to its end.
    fn is_complete(&self) -> bool {
        let is_complete = |history: &&History| history.runs.iter().any(|run| run.ended(End::Ok));
        if self.steps.is_empty() { is_complete(&self.history) } else { self.steps.iter().all(is_complete) }
    }

    /// Why an accepted task counts as lost.
    fn lost(&self) -> Option<String> {
        match self.record {
            None => Some("the store does not know it".into()),
            Some(record) if !record.status.is_terminal() => Some(format!("it is still {}", record.status)),
            Some(record) if record.status == Status::Succeeded && !self.is_complete() => {
                Some("it succeeded without having run to its end".into())
            }
            Some(_) => None,
        }
    }

    /// True when it has completed or was cancelled, whatever the store says.
    fn was_done(&self) -> bool {
        if matches!(self.history.cancel, Some((_, CancelAnswer::Cancelled))) {
            return true;
        }
        let failed = self.runs(End::Failed).count();
        match self.planned.design {
            Design::Permanent => self.runs(End::Permanent).next().is_some(),
            design @ Design::Hopeless { .. } => failed >= design.max_attempts() as usize,
            _ => self.is_complete(),
        }
    }

    /// Problems with its status in the store.
    fn wrong_end(&self, record: &Record, explainer: &Explainer) -> Vec<String> {
        let status = record.status;
        let design = self.planned.design;
        let mut wrong = Vec::new();
        let mut check = |ok: bool, what: &str| {
            if !ok {
                wrong.push(what.to_owned());
            }
        };
        match status {
            Status::Cancelled => check(self.history.cancelling.is_some(), "it was not cancelled"),
            Status::Expired => {
                check(self.planned.ttl.is_some(), "it has no time to live");
                let strange = |run: &Run| explainer.fault_in(run, Micros::MAX).is_none();
                check(!self.runs(End::Ok).any(strange), "it expired after it had run");
            }
            _ => check(status == design.end(), "it was to end otherwise"),
        }
        if status == Status::Succeeded {
            check(self.stands(record), "its result is of no run that returned it");
        }
        if status == Status::DeadLettered && design == Design::Permanent {
            check(self.runs(End::Permanent).next().is_some(), "it failed permanently without having run");
        }
        let highest = self.histories().flat_map(|history| &history.runs).map(|run| run.attempt).max().unwrap_or(0);
        check(highest <= design.max_attempts(), "it has more attempts than it may");
        wrong
    }

    /// Events that must happen at most once, but happened twice.
    fn done_twice(&self, explainer: &Explainer) -> Vec<&'static str> {
        let mut wrong = Vec::new();
        if self.history.created > 1 {
            wrong.push("one key made two tasks");
        }
        if self.ends > 1 {
            wrong.push("it ended twice");
        }
        if let Some((at, CancelAnswer::Cancelled)) = self.history.cancel {
            let strange = |run: &Run| run.begin > at && explainer.fault_in(run, run.begin).is_none();
            if self.histories().flat_map(|history| &history.runs).any(strange) {
                wrong.push("it ran after it was cancelled");
            }
            if self.record.is_some_and(|record| record.status != Status::Cancelled) {
                wrong.push("it was cancelled, but has another status");
            }
        }
        wrong
    }

    /// True when the result is that of the recorded attempt, or of the steps.
    fn stands(&self, record: &Record) -> bool {
        let result = record.result.as_deref().unwrap_or_default();
        if let Design::Workflow { .. } = self.planned.design {
            let runs: Vec<String> = serde_json::from_slice(result).unwrap_or_default();
            let returned = |(step, token): (&&History, &String)| {
                step.runs.iter().any(|run| run.ended(End::Ok) && run.token == *token)
            };
            return runs.len() == self.steps.len() && self.steps.iter().zip(&runs).all(returned);
        }
        let token: Option<String> = serde_json::from_slice(result).ok();
        self.runs(End::Ok).any(|run| Some(&run.token) == token.as_ref() && run.attempt == record.attempt)
    }

    fn describe(&self) -> String {
        let record = self.record.map(|record| (record.status, record.attempt, &record.attempts));
        format!("{}\n    {:?}\n    {:?}\n    {record:?}", self.planned, self.history, self.steps)
    }
}

#[cfg(test)]
mod tests {
    use dtq::types::{Priority, QueueName, TaskId};

    use super::*;
    use crate::inject::{Reach, Window};
    use crate::ledger::SECOND;

    fn planned(design: Design) -> Planned {
        let queue = QueueName::default();
        let key = "key".to_owned();
        let (delay, ttl, cancel_after, again_after) = Default::default();
        Planned { queue, key, design, ms: 1, priority: 5, delay, ttl, cancel_after, again_after }
    }

    fn run(attempt: u32, end: End) -> Run {
        let begin = u64::from(attempt) * 100 * SECOND;
        let token = format!("worker-0.1#{attempt}");
        Run { process: "worker-0.1".into(), attempt, begin, end: Some((begin + SECOND, end)), token }
    }

    fn history(runs: Vec<Run>) -> History {
        History { runs, accepted: Some(SECOND), created: 1, ..History::default() }
    }

    fn record(status: Status, attempt: u32) -> Record {
        let id = TaskId::new(QueueName::default(), Priority::default(), 0, 1);
        let result = Some(format!("\"worker-0.1#{attempt}\"").into());
        dtq_tests::with!(Record::new(id, "steady"), status = status, attempt = attempt, result = result)
    }

    /// The result of one task without faults.
    fn balance(design: Design, history: &History, record: Option<&Record>, ends: u32) -> Balance {
        let mut balance = Balance::default();
        let explainer = Explainer { windows: Vec::new(), forgets: None };
        balance.add(
            &Case { planned: &planned(design), history, steps: vec![], record, ends, replicated: false },
            &explainer,
        );
        balance
    }

    fn problem(balance: &Balance) -> &str {
        balance.problems.first().map_or("", |problem| problem.split(": default:").next().unwrap())
    }

    #[test]
    fn a_task_that_ran_as_designed_is_in_order() {
        let done = record(Status::Succeeded, 1);
        let once = balance(Design::Steady, &history(vec![run(1, End::Ok)]), Some(&done), 1);
        assert_eq!((once.accepted, once.executed_once, once.lost, problem(&once)), (1, 1, 0, ""));
        let runs = vec![run(1, End::Failed), run(2, End::Ok)];
        let again = record(Status::Succeeded, 2);
        let more = balance(Design::Flaky { failures: 1 }, &history(runs), Some(&again), 1);
        assert_eq!((more.executed_more, more.reasons["retry"], problem(&more)), (1, 1, ""));
    }

    #[test]
    fn what_was_accepted_and_did_not_run_to_its_end_is_lost() {
        let waiting = record(Status::Queued, 1);
        let done = record(Status::Succeeded, 1);
        for (runs, record, why) in [
            (vec![], None, "lost: the store does not know it"),
            (vec![run(1, End::Ok)], None, "lost: the store does not know it"),
            (vec![], Some(&waiting), "lost: it is still queued"),
            (vec![run(1, End::Dropped)], Some(&done), "lost: it succeeded without having run to its end"),
        ] {
            let balance = balance(Design::Steady, &history(runs), record, 0);
            assert_eq!((balance.lost, problem(&balance)), (1, why));
        }
    }

    #[test]
    fn a_failover_may_lose_only_unreplicated_tasks_of_its_own_time() {
        for (replicated, from, problems) in [(false, 0, 0), (true, 0, 1), (false, 2 * SECOND, 1)] {
            let windows = vec![Window { cause: Cause::Failover, reach: Reach::All, from, to: 3 * SECOND }];
            let planned = &planned(Design::Steady);
            let history = &history(vec![]);
            let case = Case { planned, history, steps: vec![], record: None, ends: 0, replicated };
            let mut balance = Balance::default();
            balance.add(&case, &Explainer { windows, forgets: Some(0) });
            assert_eq!((balance.lost, balance.problems.len()), (1, problems));
        }
    }

    #[test]
    fn what_happened_once_more_for_no_reason_is_a_problem() {
        let first = record(Status::Succeeded, 1);
        let second = record(Status::Succeeded, 2);
        let twice = history(vec![run(1, End::Ok), run(2, End::Ok)]);
        let once = || history(vec![run(1, End::Ok)]);
        let problem_of = |history: &History, record: &Record, ends| {
            problem(&balance(Design::Steady, history, Some(record), ends)).to_owned()
        };
        assert_eq!(problem_of(&twice, &second, 1), "nothing explains its run worker-0.1#2");
        assert_eq!(problem_of(&once(), &first, 2), "it ended twice");
        assert_eq!(problem_of(&History { created: 2, ..once() }, &first, 1), "one key made two tasks");
        assert_eq!(problem_of(&once(), &second, 1), "its result is of no run that returned it");
        assert_eq!(problem_of(&once(), &record(Status::DeadLettered, 1), 1), "it was to end otherwise");
        assert_eq!(problem_of(&once(), &record(Status::Cancelled, 1), 1), "it was not cancelled");
        let cancelled = Some((SECOND, CancelAnswer::Cancelled));
        let stopped = History { cancelling: Some(SECOND), cancel: cancelled, ..once() };
        assert_eq!(problem_of(&stopped, &record(Status::Cancelled, 1), 1), "it ran after it was cancelled");
    }
}
