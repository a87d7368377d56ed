//! Limits the number of values that the labels of metrics have.

use std::collections::BTreeSet;

/// The names that have a label value of their own. All later names share the value `other`.
#[derive(Debug, Default)]
pub(crate) struct Labels {
    queues: BTreeSet<String>,
    tasks: BTreeSet<String>,
    schedules: BTreeSet<String>,
}

impl Labels {
    pub(crate) fn queue<'a>(&mut self, name: &'a str) -> &'a str {
        value(&mut self.queues, 200, name)
    }

    pub(crate) fn task<'a>(&mut self, name: &'a str) -> &'a str {
        value(&mut self.tasks, 500, name)
    }

    pub(crate) fn schedule<'a>(&mut self, id: &'a str) -> &'a str {
        value(&mut self.schedules, 500, id)
    }
}

fn value<'a>(known: &mut BTreeSet<String>, max: usize, name: &'a str) -> &'a str {
    if known.contains(name) || known.len() < max && known.insert(name.to_owned()) { name } else { "other" }
}
