//! Finds code in a workflow function that would behave differently in a replay, and tasks that should be workflows.
//!
//! A macro cannot resolve imports, so this goes by the names as they are written. It reads tokens, which also covers
//! the arguments of other macros.

use proc_macro2::{Delimiter, Group, Ident, TokenTree};

use crate::errors::Errors;

/// The macro whose argument is not checked.
const ALLOW: &str = "allow_nondeterminism";

// Each of these rules completes the sentence "a workflow cannot ...".
const CLOCK: &str = "read the clock, because a replay would get another time: use `flow.now()`";
const SLEEP: &str = "use a timer of its process, because it is suspended while it waits: use `flow.sleep(..)` or \
                     `flow.sleep_until(..)`";
const TIMEOUT: &str = "use a timer of its process, because it is suspended while it waits: add `flow.sleep(..)` as a \
                       branch of `dtq::select!`";
const SPAWN: &str =
    "spawn work, because each replay would repeat it: start a step with `flow.run(..)`, and await it later";
const RANDOM: &str = "use random values, because a replay would get other ones: return them from a step, or derive \
                      them from `flow.id()`";
const ENQUEUE: &str = "await this call, because each replay would repeat it: write `flow.run(call).await` for a step, \
                       or `flow.enqueue(call);` without `.await`";
const ENQUEUE_MANY: &str = "await these calls, because each replay would repeat them: pass them to `flow.run_many(..)`";

const SELECT: &str = "write `dtq::select!` in a workflow: other `select!` macros poll in random order, so a replay \
                      could take the wrong branch";

const WAITS_FOR_TASK: &str = "a task that waits for another one must be a workflow, or each retry would enqueue that \
                              one again: take `flow: &Flow`, and write `flow.run(other::enqueue(..)).await`\nif this \
                              is a false alarm, move the call into another function";

/// Functions that enqueue several tasks.
const BULK_ENQUEUES: &[&str] = &["enqueue_many", "enqueue_all"];

/// Macros that await their arguments.
const AWAITING_MACROS: &[&str] = &["join", "try_join", "select"];

pub(crate) fn check_workflow(body: &Group, errors: &mut Errors) {
    check_group(body, false, errors);
}

/// Reports a task that should be a workflow, because it enqueues another task and waits for its result.
pub(crate) fn check_plain_task(body: &Group, errors: &mut Errors) {
    if let Some(wait) = find_wait(body, &mut false) {
        errors.at(&wait, WAITS_FOR_TASK);
    }
}

/// Finds a `.result(timeout)` that follows an enqueue. It may be joined with others instead of being awaited.
fn find_wait(group: &Group, has_enqueued: &mut bool) -> Option<Ident> {
    let tokens = Vec::from_iter(group.stream());
    (0..tokens.len()).find_map(|index| match &tokens[index..] {
        [TokenTree::Ident(name), ..] => {
            *has_enqueued |= name == "enqueue" || BULK_ENQUEUES.iter().any(|bulk| name == bulk);
            None
        }
        [dot, TokenTree::Ident(name), TokenTree::Group(timeout), ..] if is(dot, '.') && name == "result" => {
            (*has_enqueued && !timeout.stream().is_empty()).then(|| name.clone())
        }
        [TokenTree::Group(inner), ..] => find_wait(inner, has_enqueued),
        _ => None,
    })
}

/// `awaits_all`: the group has the arguments of one of the [`AWAITING_MACROS`].
fn check_group(group: &Group, awaits_all: bool, errors: &mut Errors) {
    let tokens = Vec::from_iter(group.stream());
    for (index, token) in tokens.iter().enumerate() {
        let (before, after) = (&tokens[..index], &tokens[index + 1..]);
        match token {
            TokenTree::Group(_) if ends_with_macro(before, &[ALLOW]) => {}
            TokenTree::Group(inner) => {
                // In `join!((a), f(b))`, the macro awaits `a`, but not `b`.
                let starts_argument = before.last().is_none_or(|last| is(last, ',') || is(last, '='));
                let wraps_argument = starts_argument && inner.delimiter() == Delimiter::Parenthesis;
                let is_awaited = (awaits_all && wraps_argument) || ends_with_macro(before, AWAITING_MACROS);
                check_group(inner, is_awaited, errors);
            }
            TokenTree::Ident(name) if name == "select" && is_random_select(before, after) => errors.at(name, SELECT),
            TokenTree::Ident(name) => {
                if let Some(rule) = broken_rule(before, name, after, awaits_all) {
                    errors.at(
                        name,
                        format!(
                            "a workflow cannot {rule}\nif this is a false alarm, wrap the expression in \
                             `dtq::{ALLOW}!(..)`"
                        ),
                    );
                }
            }
            _ => {}
        }
    }
}

/// Returns the rule that `name` breaks, given the tokens before and after it.
fn broken_rule(before: &[TokenTree], name: &Ident, after: &[TokenTree], awaits_all: bool) -> Option<&'static str> {
    let is_called = match after {
        [TokenTree::Group(arguments), ..] => arguments.delimiter() == Delimiter::Parenthesis,
        // A turbofish, as in `random::<u8>()`.
        [first, second, third, ..] => is(first, ':') && is(second, ':') && is(third, '<'),
        _ => false,
    };
    let qualifier = qualifier(before);
    let name = name.to_string();
    if let Some(rule) = rule_for_mention(&qualifier, &name) {
        return Some(rule);
    }
    if !is_called {
        return None;
    }

    // Methods do not count, because the body of a `select!` branch may call `flow.enqueue(..)`.
    let is_awaited_by_macro = awaits_all && qualifier != ".";
    let is_awaited = is_followed_by_await(after_arguments(after)) || is_awaited_by_macro;
    rule_for_call(&qualifier, &name, is_awaited)
}

/// Returns the rule that a name breaks even without a call. These functions are often passed to another one, as in
/// `unwrap_or_else(Utc::now)`.
fn rule_for_mention(qualifier: &str, name: &str) -> Option<&'static str> {
    Some(match (qualifier, name) {
        ("Instant" | "SystemTime" | "Utc" | "Local" | "Timestamp" | "Zoned" | "UtcDateTime", "now") => CLOCK,
        ("OffsetDateTime", "now_utc" | "now_local") => CLOCK,
        ("Uuid", "new_v4" | "now_v1" | "now_v6" | "now_v7") | ("Ulid" | "Rng", "new") => RANDOM,
        (_, "OsRng" | "SysRng" | "from_entropy" | "from_os_rng") => RANDOM,
        ("tokio", "spawn") | (_, "JoinSet") => SPAWN,
        ("rand", "random") => RANDOM,
        _ => return None,
    })
}

/// Returns the rule that a call of this function or method breaks.
fn rule_for_call(qualifier: &str, name: &str, is_awaited: bool) -> Option<&'static str> {
    Some(match (qualifier, name) {
        (".", "elapsed") => CLOCK,
        ("" | "time" | "thread", "sleep" | "sleep_until") | ("time", "interval" | "interval_at") => SLEEP,
        ("time", "timeout" | "timeout_at") => TIMEOUT,
        ("", "timeout" | "timeout_at") if is_awaited => TIMEOUT,
        ("" | "task" | "thread", "spawn" | "spawn_blocking" | "spawn_local") => SPAWN,
        ("rand" | "fastrand" | "getrandom", _) | ("", "random" | "random_range" | "rng" | "thread_rng") => RANDOM,
        (_, "enqueue") if is_awaited => ENQUEUE,
        _ if is_awaited && BULK_ENQUEUES.contains(&name) => ENQUEUE_MANY,
        _ => return None,
    })
}

/// Returns the path segment before a name, `.` before a method, `fn` before a definition, or else an empty text.
fn qualifier(before: &[TokenTree]) -> String {
    match before {
        [.., segment, first, second] if is(first, ':') && is(second, ':') => segment.to_string(),
        // A range, as in `0..random()`.
        [.., first, second] if is(first, '.') && is(second, '.') => String::new(),
        [.., dot] if is(dot, '.') => ".".into(),
        [.., TokenTree::Ident(keyword)] if keyword == "fn" => "fn".into(),
        _ => String::new(),
    }
}

/// Takes the tokens after the name of a called function, and skips its turbofish, if any, and its arguments.
fn after_arguments(tokens: &[TokenTree]) -> &[TokenTree] {
    let mut open_angles = 0_usize;
    for (index, token) in tokens.iter().enumerate() {
        let ends_arrow = index > 0 && is(&tokens[index - 1], '-');
        if is(token, '<') {
            open_angles += 1;
        } else if is(token, '>') && !ends_arrow {
            open_angles = open_angles.saturating_sub(1);
        } else if open_angles == 0 && !is(token, ':') {
            return &tokens[index + 1..];
        }
    }
    &[]
}

/// Returns true if these tokens begin with any number of method calls, and then `.await`.
fn is_followed_by_await(tokens: &[TokenTree]) -> bool {
    match tokens {
        [dot, TokenTree::Ident(keyword), ..] if is(dot, '.') && keyword == "await" => true,
        [dot, TokenTree::Ident(_), TokenTree::Group(_), rest @ ..] if is(dot, '.') => is_followed_by_await(rest),
        // A method with a turbofish.
        [dot, TokenTree::Ident(_), colon, rest @ ..] if is(dot, '.') && is(colon, ':') => {
            is_followed_by_await(after_arguments(rest))
        }
        _ => false,
    }
}

fn ends_with_macro(tokens: &[TokenTree], names: &[&str]) -> bool {
    matches!(tokens, [.., TokenTree::Ident(name), bang] if is(bang, '!') && names.iter().any(|own| name == own))
}

/// Returns true if the word `select` between these tokens is a macro that is neither dtq's nor `biased`.
fn is_random_select(before: &[TokenTree], after: &[TokenTree]) -> bool {
    let [bang, TokenTree::Group(branches), ..] = after else { return false };
    let start = Vec::from_iter(branches.stream().into_iter().take(2));
    let is_biased = matches!(&start[..], [TokenTree::Ident(word), end] if word == "biased" && is(end, ';'));
    is(bang, '!') && qualifier(before) != "dtq" && !is_biased
}

fn is(token: &TokenTree, char: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == char)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_errors(check: fn(&Group, &mut Errors), code: &str) -> usize {
        let mut errors = Errors::default();
        check(&Group::new(Delimiter::Brace, code.parse().unwrap()), &mut errors);
        errors.count()
    }

    #[test]
    fn a_turbofish_does_not_hide_an_await() {
        for (code, expected) in [
            ("a::enqueue_many::<Vec<(u8, u8)>>(calls).await", 1),
            ("timeout::<fn() -> (u8, u8)>(a, b).await", 1),
            ("a::enqueue().group::<String>(b).await", 1),
            ("flow.run(a::enqueue::<u8>(1)).await", 0),
        ] {
            assert_eq!(count_errors(check_workflow, code), expected, "{code}");
        }
    }

    #[test]
    fn a_plain_task_must_not_wait_for_a_task_that_it_has_enqueued() {
        for (code, expected) in [
            ("a::enqueue().await?.result(t).await", 1),
            ("let (a, b) = try_join!(a::enqueue(), b::enqueue())?; try_join!(a.result(t), b.result(t))", 1),
            ("join_all(a::enqueue_many(ids).await?.iter().map(|one| one.result(t))).await", 1),
            ("api.job(id).result(t).await?; a::enqueue().await", 0),
            ("a::enqueue().await?; api.job(id).result().await", 0),
        ] {
            assert_eq!(count_errors(check_plain_task, code), expected, "{code}");
        }
    }

    #[test]
    fn parentheses_and_ranges_do_not_hide_a_call() {
        for (code, expected) in
            [("join!((a::enqueue()), b)", 1), ("0..random()", 1), ("join!(flow.run(a::enqueue()))", 0)]
        {
            assert_eq!(count_errors(check_workflow, code), expected, "{code}");
        }
    }
}
