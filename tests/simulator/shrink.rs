//! Shrinks a failing scenario. It edits the scenario as JSON, so a new action or option needs no code here.

use serde_json::Value;

use crate::scenario::Scenario;

/// Returns a scenario that still fails, and from which nothing more can be removed.
pub(crate) fn shrink(scenario: &Scenario, mut fails: impl FnMut(&Scenario) -> bool) -> Scenario {
    let mut best = scenario.clone();
    loop {
        let before = best.clone();
        // After a success, the same position holds the next simplification.
        let mut position = 0;
        while let Some(candidate) = simplifications(&serde_json::to_value(&best).unwrap()).into_iter().nth(position) {
            match serde_json::from_value::<Scenario>(candidate) {
                Ok(candidate) if candidate.is_valid() && fails(&candidate) => best = candidate,
                _ => position += 1,
            }
        }
        if best == before {
            return best;
        }
    }
}

/// Returns all values that differ by one simplification. Some of them are not scenarios.
fn simplifications(value: &Value) -> Vec<Value> {
    match value {
        Value::Array(items) => {
            let replace =
                |index: usize, new: &[Value]| Value::from([&items[..index], new, &items[index + 1..]].concat());
            let mut simpler: Vec<_> = (0..items.len()).rev().map(|index| replace(index, &[])).collect();
            for (index, item) in items.iter().enumerate() {
                simpler.extend(nested_lists(item).into_iter().map(|nested| replace(index, nested)));
                simpler.extend(simplifications(item).into_iter().map(|new| replace(index, &[new])));
            }
            simpler
        }
        Value::Object(fields) => {
            let mut simpler = Vec::new();
            // The script comes last in a scenario, and shrinking it first saves the most time.
            for (name, field) in fields.iter().rev() {
                simpler.extend(simplifications(field).into_iter().map(|new| {
                    let mut fields = fields.clone();
                    fields.insert(name.clone(), new);
                    Value::Object(fields)
                }));
            }
            simpler
        }
        _ => Vec::new(),
    }
}

/// Returns the lists directly inside a variant, which may replace it: the branches of a `Race`, for example.
fn nested_lists(variant: &Value) -> Vec<&[Value]> {
    let fields = variant.as_object().into_iter().flat_map(|variant| variant.values()).filter_map(Value::as_array);
    let lists = fields.flat_map(|fields| fields.iter().filter_map(Value::as_array).chain([fields]));
    lists.map(Vec::as_slice).filter(|list| !list.is_empty()).collect()
}
