//! Runs a sequence on a store and on the model, and compares them after each operation.

use std::collections::BTreeSet;
use std::fmt::Debug;

use dtq::store::{ClaimKind, RequeueFrom};
use dtq::types::Status::Queued;

use super::answers::{Answer, Call, Seen, Step};
use super::operations::{ALL, Action, End, New, Operation, QUEUES, WorkflowAction};
use super::pure::Model;
use super::report;
use super::subject::Subject;

/// The difference, with the steps before it.
pub(super) type Disagreement = String;

/// A running sequence.
#[derive(Default)]
struct Play {
    model: Model,
    /// The number of tasks enqueued, including rejected ones.
    tasks: usize,
    story: Vec<String>,
}

/// Runs operations until the end or the first difference. Returns the number of those that had an effect.
pub(super) fn play(operations: &[Operation], subject: &mut impl Subject) -> Result<usize, Disagreement> {
    let mut play = Play::default();
    let mut played = 0;
    for operation in operations {
        let mut next = play.resolve(operation);
        while let Some(step) = next {
            play.compare(&step, subject).map_err(|what| play.report(&what))?;
            played += 1;
            next = match (operation, step) {
                (&Operation::Activation { end: Some(end), .. }, Step::Call(call)) => play.settle(call.grant, end),
                _ => std::mem::take(&mut play.model.has_short_backoff).then_some(Step::Advance(2)),
            };
        }
    }
    Ok(played)
}

impl Play {
    /// Resolves the tasks and leases of an operation; `None` when there are none.
    fn resolve(&mut self, operation: &Operation) -> Option<Step> {
        Some(match operation {
            Operation::Enqueue(tasks) => {
                let first = self.tasks;
                self.tasks += tasks.len();
                Step::Enqueue((first..).zip(tasks.iter().cloned()).collect())
            }
            Operation::Claim(request) => {
                let mut request = request.clone();
                // If not all lost and overdue tasks fit into the claim, the store may choose which ones it checks.
                let lost = self.model.lapsed(request.queue);
                let waiting = self.model.of_status(request.queue, Queued);
                let has_choice = !lost.is_empty() || waiting.iter().any(|&number| self.model.is_overdue(number));
                if has_choice && request.kind == ClaimKind::Tasks {
                    request.max = ALL;
                }
                Step::Claim(request)
            }
            Operation::Settle(ends) => {
                let ends = ends.iter().map(|&(back, end)| self.end(self.grant(back)?, end));
                Step::Settle(ends.collect::<Option<Vec<_>>>().filter(|ends| !self.suspends_after_own_step(ends))?)
            }
            Operation::Call(back, steps) => self.call(self.grant(*back)?, steps, false),
            Operation::Activation { running, reopens, steps, end } => match (self.current_grant(*running)?, end) {
                (grant, Some(end)) if steps.is_empty() => self.settle(grant, *end)?,
                (grant, _) => self.call(grant, steps, *reopens),
            },
            Operation::ContinueAsNew(back) => Step::ContinueAsNew(self.current_grant(*back)?),
            &Operation::CancelSteps { back, may_be_stale, only_latest, force } => {
                let model = &self.model;
                let fits = |&grant: &usize| {
                    model.has_steps(model.grants[grant].task) && (may_be_stale || model.is_current(grant))
                };
                let grant = latest_of((0..model.grants.len()).filter(fits), back)?;
                let number = only_latest.then(|| model.next_step(model.grants[grant].task) - 1);
                Step::CancelSteps { grant, number, force }
            }
            Operation::OnWorkflow(back, action) => self.on_workflow(*back, *action)?,
            Operation::Signal(back) => Step::Signal(latest(self.tasks, *back)?),
            Operation::Renew { worker, leases, lease } => {
                let leases = leases.iter().map(|&back| self.grant(back)).collect::<Option<Vec<_>>>()?;
                let worker = worker.unwrap_or(self.model.grants[leases[0]].worker);
                Step::Renew { worker, leases, lease: *lease }
            }
            Operation::Cancel(back) => Step::Cancel { task: latest(self.tasks, *back)?, force: false },
            Operation::Pause(queue, pause) => Step::Pause { queue: *queue, pause: *pause },
            Operation::Purge(queue) => Step::Purge(*queue),
            Operation::TaskAction(back, action) => Step::TaskAction(latest(self.tasks, *back)?, *action),
            Operation::Advance(ticks) => Step::Advance(*ticks),
            Operation::Reopen => Step::Reopen,
        })
    }

    fn call(&mut self, grant: usize, steps: &[New], reopens: bool) -> Step {
        let workflow = self.model.grants[grant].task;
        let number = self.model.next_step(workflow);
        let first = self.tasks;
        self.tasks += steps.len();
        Step::Call(Call {
            grant,
            number,
            steps: (first..).zip(steps.iter().cloned()).collect(),
            previous: self.model.failed_step(workflow).filter(|_| reopens),
            first_after_requeue: if reopens { number } else { 0 },
        })
    }

    fn settle(&self, grant: usize, end: End) -> Option<Step> {
        Some(Step::Settle(vec![self.end(grant, end)?]))
    }

    fn on_workflow(&self, back: usize, action: WorkflowAction) -> Option<Step> {
        let workflow = latest_of((0..self.tasks).filter(|&number| self.model.has_started(number)), back)?;
        Some(match action {
            WorkflowAction::Signal => Step::Signal(workflow),
            WorkflowAction::Cancel { force } => Step::Cancel { task: workflow, force },
            WorkflowAction::Requeue => Step::TaskAction(workflow, Action::Requeue(RequeueFrom::Finished)),
        })
    }

    /// Returns true if a batch settles a step, and then suspends its workflow. A store may make that workflow ready at
    /// once, or leave that to the next claim.
    fn suspends_after_own_step(&self, ends: &[(usize, End)]) -> bool {
        let task = |grant: usize| self.model.grants[grant].task;
        ends.iter().enumerate().any(|(at, &(workflow, end))| {
            matches!(end, End::Suspend { .. })
                && ends[..at].iter().any(|&(step, _)| self.model.awaits(task(workflow), task(step)))
        })
    }

    /// The lease of a running task.
    fn current_grant(&self, back: usize) -> Option<usize> {
        latest_of((0..self.model.grants.len()).filter(|&grant| self.model.is_current(grant)), back)
    }

    /// Only a workflow that has started is suspended.
    fn end(&self, lease: usize, end: End) -> Option<(usize, End)> {
        let may_suspend = self.model.has_started(self.model.grants[lease].task);
        Some((lease, if matches!(end, End::Suspend { .. }) && !may_suspend { End::Release } else { end }))
    }

    fn grant(&self, back: usize) -> Option<usize> {
        latest(self.model.grants.len(), back)
    }

    fn compare(&mut self, step: &Step, subject: &mut impl Subject) -> Result<(), String> {
        let leases = self.model.grants.len();
        self.story.push(report::step(step, &self.model));
        let answer = subject.call(step)?;
        if answer != Answer::Nothing {
            self.story.push(format!("    -> {}", report::answer(&answer, leases)));
        }
        let watched = self.watched(step);
        let expected = self.model.call(step, Some(&answer));
        if answer != expected {
            let expected = report::answer(&expected, leases);
            return Err(format!("the model says\n    -> {expected}"));
        }
        let seen = subject.look(&watched)?;
        let expected = self.model.seen(&watched);
        if seen == expected { Ok(()) } else { Err(difference(&seen, &expected)) }
    }

    /// The tasks to check after a step: the unfinished ones and those in the step. After the clock moved: all, because
    /// finished tasks can only expire.
    fn watched(&self, step: &Step) -> Vec<usize> {
        let named: Vec<usize> = match step {
            Step::Advance(_) | Step::Reopen => (0..self.tasks).collect(),
            Step::Enqueue(tasks) => tasks.iter().map(|&(number, _)| number).collect(),
            Step::Call(call) => call.steps.iter().map(|&(number, _)| number).chain(call.previous).collect(),
            Step::Settle(ends) => ends.iter().map(|&(grant, _)| self.model.grants[grant].task).collect(),
            Step::Cancel { task: number, .. } | Step::Signal(number) | Step::TaskAction(number, _) => vec![*number],
            Step::Claim(_)
            | Step::ContinueAsNew(_)
            | Step::CancelSteps { .. }
            | Step::Renew { .. }
            | Step::Pause { .. }
            | Step::Purge(_) => {
                vec![]
            }
        };
        let mut watched = self.model.unfinished();
        watched.extend(named);
        watched.sort_unstable();
        watched.dedup();
        watched
    }

    fn report(&self, what: &str) -> Disagreement {
        format!("{}\n{what}", self.story.join("\n"))
    }
}

/// The index of the `back`th latest item, or of the first one.
fn latest(count: usize, back: usize) -> Option<usize> {
    (count > 0).then(|| (count - 1).saturating_sub(back))
}

fn latest_of(items: impl Iterator<Item = usize>, back: usize) -> Option<usize> {
    let items: Vec<_> = items.collect();
    latest(items.len(), back).map(|index| items[index])
}

/// Reports only the differences.
fn difference(seen: &Seen, expected: &Seen) -> String {
    let mut all = vec![];
    for (number, expected) in &expected.tasks {
        all.extend(pair(&format!("task {number}"), seen.tasks.get(number), Some(expected)));
    }
    let numbers: BTreeSet<_> = seen.events.keys().chain(expected.events.keys()).collect();
    for number in numbers {
        let what = format!("events of task {number}");
        all.extend(pair(&what, seen.events.get(number), expected.events.get(number)));
    }
    for (queue, name) in QUEUES.iter().enumerate() {
        all.extend(pair(&format!("counts of {name}"), seen.stats.get(queue), expected.stats.get(queue)));
        let letters = (seen.dead_letters.get(queue), expected.dead_letters.get(queue));
        all.extend(pair(&format!("dead letters of {name}"), letters.0, letters.1));
    }
    all.join("\n")
}

fn pair<T: Debug + PartialEq>(what: &str, seen: Option<&T>, expected: Option<&T>) -> Option<String> {
    let show = |value: Option<&T>| value.map_or("nothing".to_owned(), |value| format!("{value:?}"));
    let report = || format!("{what}:\n    is             {}\n    the model says {}", show(seen), show(expected));
    (seen != expected).then(report)
}
