//! Limits the number of values that the labels of metrics have.

use std::collections::HashSet;

/// The values of each label.
#[derive(Debug)]
pub struct Labels {
    /// The names of queues.
    pub queues: Names,
    /// The names of tasks.
    pub tasks: Names,
    /// The names of schedules.
    pub schedules: Names,
}

impl Default for Labels {
    fn default() -> Self {
        Self { queues: Names::new(200), tasks: Names::new(500), schedules: Names::new(500) }
    }
}

/// The names that have a label value of their own. All later names share the value `other`.
///
/// Callers of the HTTP API can invent names. The names that workers use are therefore reserved, and the others never
/// take their place. No name loses its value, so there are at most `2 * max` values.
#[derive(Debug)]
pub struct Names {
    max: usize,
    reserved: HashSet<String>,
    others: HashSet<String>,
}

impl Names {
    fn new(max: usize) -> Self {
        Self { max, reserved: HashSet::new(), others: HashSet::new() }
    }

    /// Gives a name a value of its own, unless too many are reserved.
    pub fn reserve(&mut self, name: &str) {
        if self.reserved.len() < self.max && !self.reserved.contains(name) {
            self.others.remove(name);
            self.reserved.insert(name.to_owned());
        }
    }

    /// Returns the label value of a name.
    pub fn value<'a>(&mut self, name: &'a str) -> &'a str {
        if self.reserved.contains(name) || self.others.contains(name) {
            return name;
        }
        if self.reserved.len() + self.others.len() >= self.max {
            return "other";
        }
        self.others.insert(name.to_owned());
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_name_has_a_value_even_if_it_comes_last() {
        let mut names = Names::new(2);
        assert_eq!(["a", "b", "c"].map(|name| names.value(name)), ["a", "b", "other"]);
        ["x", "y", "z"].into_iter().for_each(|name| names.reserve(name));
        assert_eq!(["a", "c", "x", "y", "z"].map(|name| names.value(name)), ["a", "other", "x", "y", "other"]);
    }
}
