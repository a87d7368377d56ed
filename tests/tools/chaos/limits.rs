//! Checks that no more tasks ran at once than their limits permit.

use std::collections::HashMap;

use crate::explain::Explainer;
use crate::history::{History, Run};
use crate::inject::{Cause, Reach};
use crate::ledger::Micros;

/// The limits of the task `limited`: of each customer, and of all together.
pub(crate) const OF_CUSTOMER: usize = 2;
pub(crate) const OF_ALL: usize = 5;

/// The runs of limited tasks.
#[derive(Default)]
pub(crate) struct Limited<'a> {
    of_customers: HashMap<u32, Vec<&'a Run>>,
}

impl<'a> Limited<'a> {
    pub(crate) fn add(&mut self, customer: u32, history: &'a History) {
        self.of_customers.entry(customer).or_default().extend(&history.runs);
    }

    /// Descriptions of exceeded limits.
    pub(crate) fn problems(&self, explainer: &Explainer) -> Vec<String> {
        let mut problems = Vec::new();
        let mut check = |whose: &str, runs: &mut dyn Iterator<Item = &&Run>, limit: usize| {
            let most = most_at_once(runs.filter_map(|run| span(run, explainer)));
            if most > limit {
                problems.push(format!("{most} tasks of {whose} ran at once, the limit is {limit}"));
            }
        };
        for (customer, runs) in &self.of_customers {
            check(&format!("customer {customer}"), &mut runs.iter(), OF_CUSTOMER);
        }
        check("all customers", &mut self.of_customers.values().flatten(), OF_ALL);
        problems
    }
}

/// When a run began and ended. `None` if its worker may have lost the lease meanwhile, so that the task ran elsewhere, too.
fn span(run: &Run, explainer: &Explainer) -> Option<(Micros, Micros)> {
    let killed = explainer.windows.iter().find(|window| {
        window.cause == Cause::Kill && window.reach == Reach::Process(run.process.clone()) && window.from >= run.begin
    });
    let end = run.end.map(|(at, _)| at).or(killed.map(|window| window.from))?;
    let is_clean = explainer.faults_in(run, end).all(|cause| matches!(cause, Cause::Kill | Cause::Deploy));
    is_clean.then_some((run.begin, end))
}

fn most_at_once(spans: impl Iterator<Item = (Micros, Micros)>) -> usize {
    // At the same time, ends come first.
    let mut changes: Vec<_> = spans.flat_map(|(begin, end)| [(begin, 1), (end, -1)]).collect();
    changes.sort_unstable();
    let mut now = 0_isize;
    let mut most = 0;
    for (_, change) in changes {
        now += change;
        most = most.max(now);
    }
    usize::try_from(most).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::End;

    #[test]
    fn runs_at_the_same_time_are_counted() {
        assert_eq!(most_at_once([(1, 5), (2, 3), (3, 4), (4, 9)].into_iter()), 2);
        let run = |begin, end| Run {
            process: "w.1".into(),
            attempt: 1,
            begin,
            end: Some((end, End::Ok)),
            token: String::new(),
        };
        let history = History { runs: vec![run(1, 9), run(2, 9), run(3, 9)], ..History::default() };
        let mut limited = Limited::default();
        limited.add(7, &history);
        let explainer = Explainer { windows: Vec::new(), forgets: None };
        assert_eq!(limited.problems(&explainer), ["3 tasks of customer 7 ran at once, the limit is 2"]);
    }
}
