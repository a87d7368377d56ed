//! Finds code in a workflow function that would behave differently in a replay.
//!
//! A macro cannot resolve imports, so this goes by the names as they are written. It reads tokens, which also covers the arguments
//! of other macros.

use proc_macro2::{Delimiter, Group, Ident, TokenTree};

use crate::errors::Errors;

/// The macro whose argument is not checked.
const ALLOW: &str = "allow_nondeterminism";

const CLOCK: &str = "read the clock, because a replay would get another time: use `flow.now()`";
const SLEEP: &str = "use a timer of its process, because it is suspended while it waits: use `flow.sleep(..)` or `flow.sleep_until(..)`";
const TIMEOUT: &str = "use a timer of its process, because it is suspended while it waits: add `flow.sleep(..)` as a branch of `dtq::select!`";
const SPAWN: &str =
    "spawn work, because each replay would repeat it: start a step with `flow.run(..)`, and await it later";
const RANDOM: &str = "use random values, because a replay would get other ones: return them from a step, or derive them from `flow.id()`";
const ENQUEUE: &str =
    "await this call, because each replay would repeat it: pass it to `flow.run(..)` or `flow.enqueue(..)`";
const ENQUEUE_MANY: &str = "await these calls, because each replay would repeat them: pass them to `flow.run_many(..)`";

const SELECT: &str = "write `dtq::select!` in a workflow: other `select!` macros poll in random order, so a replay could take the wrong branch";

pub(crate) fn check(group: &Group, errors: &mut Errors) {
    let tokens = Vec::from_iter(group.stream());
    for (index, token) in tokens.iter().enumerate() {
        let (before, after) = (&tokens[..index], &tokens[index + 1..]);
        match token {
            TokenTree::Group(_) if matches!(before, [.., TokenTree::Ident(name), _] if name == ALLOW) => {}
            TokenTree::Group(inner) => check(inner, errors),
            TokenTree::Ident(name) if name == "select" && is_random_select(before, after) => errors.at(name, SELECT),
            TokenTree::Ident(name) => {
                if let Some(rule) = broken_rule(before, name, after) {
                    errors.at(name, format!("a workflow cannot {rule}\nif this is a false alarm, wrap the expression in `dtq::{ALLOW}!(..)`"));
                }
            }
            _ => {}
        }
    }
}

fn broken_rule(before: &[TokenTree], name: &Ident, after: &[TokenTree]) -> Option<&'static str> {
    let is_called = match after {
        [TokenTree::Group(arguments), ..] => arguments.delimiter() == Delimiter::Parenthesis,
        [first, second, third, ..] => is(first, ':') && is(second, ':') && is(third, '<'),
        _ => false,
    };
    Some(match (&*qualifier(before), &*name.to_string()) {
        // These are often passed to another function, as in `unwrap_or_else(Utc::now)`.
        ("Instant" | "SystemTime" | "Utc" | "Local" | "Timestamp" | "Zoned" | "UtcDateTime", "now") => CLOCK,
        ("OffsetDateTime", "now_utc" | "now_local") => CLOCK,
        ("Uuid", "new_v4" | "now_v1" | "now_v6" | "now_v7") | ("Ulid", "new") => RANDOM,
        (_, "OsRng" | "SysRng" | "from_entropy" | "from_os_rng") => RANDOM,
        ("tokio", "spawn") | ("JoinSet", "new") => SPAWN,
        ("rand", "random") => RANDOM,
        _ if !is_called => return None,

        (".", "elapsed") => CLOCK,
        ("" | "time" | "thread", "sleep" | "sleep_until" | "interval" | "interval_at") => SLEEP,
        ("" | "time", "timeout" | "timeout_at") => TIMEOUT,
        ("" | "task" | "thread", "spawn" | "spawn_blocking" | "spawn_local") => SPAWN,
        ("rand" | "fastrand" | "getrandom", _) | ("", "random" | "random_range" | "rng" | "thread_rng") => RANDOM,
        (_, "enqueue") if is_awaited(&after[1..]) => ENQUEUE,
        (_, "enqueue_many" | "enqueue_all") if is_awaited(&after[1..]) => ENQUEUE_MANY,
        _ => return None,
    })
}

/// Returns the path segment before a name, `.` before a method, `fn` before a definition, or else an empty text.
fn qualifier(before: &[TokenTree]) -> String {
    match before {
        [.., segment, first, second] if is(first, ':') && is(second, ':') => segment.to_string(),
        [.., dot] if is(dot, '.') => ".".into(),
        [.., TokenTree::Ident(keyword)] if keyword == "fn" => "fn".into(),
        _ => String::new(),
    }
}

/// Returns true if these tokens begin with any number of method calls, and then `.await`.
fn is_awaited(tokens: &[TokenTree]) -> bool {
    match tokens {
        [dot, TokenTree::Ident(keyword), ..] if is(dot, '.') && keyword == "await" => true,
        [dot, TokenTree::Ident(_), TokenTree::Group(_), rest @ ..] if is(dot, '.') => is_awaited(rest),
        _ => false,
    }
}

fn is_random_select(before: &[TokenTree], after: &[TokenTree]) -> bool {
    let [bang, TokenTree::Group(branches), ..] = after else { return false };
    let start = Vec::from_iter(branches.stream().into_iter().take(2));
    let is_biased = matches!(&start[..], [TokenTree::Ident(word), end] if word == "biased" && is(end, ';'));
    is(bang, '!') && qualifier(before) != "dtq" && !is_biased
}

fn is(token: &TokenTree, char: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == char)
}
