//! The command line, run as real processes: every command in a user's program and in `dtq`, on all stores.

mod audit;
mod cancel;
mod dead_letters;
mod doctor;
mod enqueue;
mod escaping;
mod events;
mod get;
mod groups;
mod help;
mod list;
mod queue_actions;
mod queues;
mod requeue;
mod run_now;
mod schedules;
mod signal;
mod status;
mod workflows;

use dtq_tests::{ProcessOutput, Program, ProgramFixture, TIMEOUT, World, dtq_command, json_lines, on_all_stores, run};
use serde_json::Value;

/// Checks that a user's program prints the same as `dtq`.
fn same_in_a_users_program(fixture: &ProgramFixture, arguments: &[&str]) {
    let program = run(Program::command(arguments).env("DTQ_URL", &fixture.url));
    let tool = fixture.dtq(arguments);
    assert_eq!((program.code, tidy(&program.out)), (tool.code, tidy(&tool.out)), "{arguments:?}: {}", program.err);
}

/// The output without everything that differs from run to run: instants, durations and ids. Repeated spaces become one,
/// because the width of a column may depend on these.
pub(crate) fn tidy(text: &str) -> String {
    let line = |line: &str| {
        let indent = line.len() - line.trim_start().len();
        let words: Vec<_> = line.split_whitespace().collect();
        format!("{}{}", " ".repeat(indent), tidy_words(&words).join(" "))
    };
    text.lines().map(|text| line(text) + "\n").collect()
}

fn tidy_words(words: &[&str]) -> Vec<String> {
    let mut out: Vec<String> = Vec::new();
    for word in words {
        let is_hex = |text: &str| text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_day = word.len() == 10 && word.bytes().filter(|&byte| byte == b'-').count() == 2;
        let is_time = word.ends_with('Z') && word.contains(':');
        let is_span =
            |text: &str| text.ends_with(['s', 'm', 'h', 'd']) && text.starts_with(|first: char| first.is_ascii_digit());
        let bare = word.trim_matches(['(', ')', ',']);
        let tidied = match *word {
            _ if is_day || is_time => "AT".to_owned(),
            _ if is_hex(word) => "WORKER".to_owned(),
            word if is_span(bare) => word.replace(bare, "SPAN"),
            word => match word.trim_end_matches([':', ',']).parse::<dtq::types::TaskId>() {
                Ok(id) => word.replace(&id.to_string(), &format!("{}:ID", id.queue())),
                Err(_) => word.to_owned(),
            },
        };
        // A date and its time are one instant, and `5h 12m` is one duration.
        let continues =
            (tidied == "AT" || tidied.starts_with("SPAN")) && out.last().is_some_and(|last| tidied.starts_with(last));
        if continues { *out.last_mut().unwrap() = tidied } else { out.push(tidied) }
    }
    out
}

/// An expected output, without the indentation in the test.
fn lines(text: &str) -> String {
    let text = text.trim_start_matches('\n').trim_end();
    let indent = text.lines().next().map_or(0, |line| line.len() - line.trim_start().len());
    text.lines().map(|line| format!("{}\n", line.get(indent..).unwrap_or("").trim_end())).collect()
}
