//! Control characters, text direction marks and line breaks in stored text. Tables escape them, and JSON has the exact
//! text.

use std::process::Stdio;

use bytes::Bytes;
use dtq::store::Transition;
use dtq::types::{ErrorKind, Failure, Status, TaskId};
use dtq_tests::task;

use super::*;

/// Clears a screen, makes a link, sets a clipboard, returns to the start of the line, changes the text direction, and
/// fakes a line.
const NASTY: &str = "\u{1b}[2J \u{1b}]8;;http://evil\u{7}here\u{1b}]8;;\u{7} \u{1b}]52;c;aGk=\u{7} a\rb \u{202e}live \
                     \u{9b}1m\n\
                     status:  succeeded\0";

/// The same, escaped.
const SHOWN: &str = concat!(
    r"\u{1b}[2J \u{1b}]8;;http://evil\u{7}here\u{1b}]8;;\u{7} \u{1b}]52;c;aGk=\u{7} a\rb \u{202e}live ",
    r"\u{9b}1m\nstatus:  succeeded\u{0}"
);

/// A task that failed with this message. Its arguments have the direction mark, too.
async fn failed(w: &World) -> TaskId {
    let payload = Bytes::from("{\"text\":\"\u{202e}turned \\u001b[2J\"}");
    let delivery = w.running(task("charge").payload(payload)).await;
    let failure = Failure::new(ErrorKind::Error, NASTY);
    w.settle_to(&delivery, Transition::Failed { failure }, Status::DeadLettered).await;
    delivery.lease.task_id
}

fn assert_harmless(out: &str) {
    let acts = |char: &char| (char.is_control() && *char != '\n') || ('\u{202a}'..='\u{202e}').contains(char);
    assert_eq!(out.chars().find(acts), None, "{out:?}");
}

async fn people_see_it_and_nothing_acts(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = failed(w).await.to_string();
    let out = fixture.stdout(&["get", &id]);
    assert_harmless(&out);
    assert!(out.contains(SHOWN), "{out}");
    assert!(out.contains(r#"{"text":"\u{202e}turned \u001b[2J"}"#), "{out}");
    assert_eq!(out.matches("\nstatus:").count(), 1, "no line is forged: {out}");
}

async fn programs_get_it_exact(w: &World) {
    let fixture = ProgramFixture::new(w);
    let record = fixture.json(&["get", &failed(w).await.to_string()]).remove(0);
    assert_eq!(record["attempts"][0]["message"], NASTY);
    assert_eq!(record["payload"]["text"], "\u{202e}turned \u{1b}[2J");
}

async fn a_reason_and_an_actor_are_shown_as_they_were_given(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.enqueue(task("a")).await.to_string();
    let reason = "no\u{1b}[2J\nneed";
    let actor = "ada\u{202e}\rroot";
    run(dtq_command(&["cancel", &id, "--yes", "--reason", reason])
        .env("DTQ_URL", &fixture.url)
        .env("DTQ_ACTOR", actor));
    let out = fixture.stdout(&["audit"]);
    assert_harmless(&out);
    assert!(out.contains(r"no\u{1b}[2J\nneed") && out.contains(r"ada\u{202e}\rroot"), "{out}");
    assert_eq!(out.lines().count(), 2, "{out}");
    let entry = fixture.json(&["audit"]).remove(0);
    assert_eq!((&entry["reason"], &entry["actor"]), (&reason.into(), &actor.into()));
}

/// The output of a command on a terminal.
fn at_a_terminal(fixture: &ProgramFixture, arguments: &[&str], answer: &str) -> ProcessOutput {
    let command = dtq_command(arguments);
    let quoted: Vec<_> = std::iter::once(command.get_program())
        .chain(command.get_args())
        .map(|word| format!("'{}'", word.to_str().unwrap()))
        .collect();
    let inner = format!("stty rows 40 cols 100; {}", quoted.join(" "));
    let mut script = if cfg!(target_os = "linux") {
        Program::command_of("script", &["-qec", &inner, "/dev/null"])
    } else {
        Program::command_of("script", &["-q", "/dev/null", "/bin/sh", "-c", &inner])
    };
    let path = std::env::var_os("PATH").unwrap_or_default();
    script.env("DTQ_URL", &fixture.url).env("TERM", "xterm").env("PATH", path).env("SHELL", "/bin/sh");
    let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // The input stays open, because a terminal may echo its end.
    let mut input = child.stdin.take().unwrap();
    std::io::Write::write_all(&mut input, answer.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    ProcessOutput { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

async fn a_terminal_gets_colours_and_nothing_else_that_acts(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = failed(w).await.to_string();
    let ended = at_a_terminal(&fixture, &["get", &id], "");
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(ended.out.contains("\u{1b}[31mdead_lettered\u{1b}[0m"), "{ended:?}");
    let plain = ["\u{1b}[31m", "\u{1b}[0m", "\r\n"].iter().fold(ended.out, |out, word| out.replace(word, "\n"));
    assert_harmless(&plain);
}

async fn a_table_fits_the_terminal(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.enqueue(task("a")).await.to_string();
    run(dtq_command(&["cancel", &id, "--yes", "--reason", &"why ".repeat(100)]).env("DTQ_URL", &fixture.url));
    let ended = at_a_terminal(&fixture, &["audit"], "");
    // The reason may be cut, but the id of the target never is.
    let row = ended.out.lines().find(|line| line.contains(&id)).unwrap();
    assert!(row.ends_with("why why why…"), "{ended:?}");
}

async fn a_question_is_asked_at_a_terminal(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.enqueue(task("charge")).await;
    for (answer, code, status) in [("n\n", Some(1), Status::Queued), ("y\n", Some(0), Status::Cancelled)] {
        let ended = at_a_terminal(&fixture, &["cancel", &id.to_string()], answer);
        assert!(ended.out.contains("1 task will be cancelled:") && ended.out.contains("Continue? [y/N]"), "{ended:?}");
        assert_eq!((ended.code, w.status(&id).await), (code, status), "{ended:?}");
    }
}

on_all_stores!(
    people_see_it_and_nothing_acts,
    programs_get_it_exact,
    a_reason_and_an_actor_are_shown_as_they_were_given,
    a_terminal_gets_colours_and_nothing_else_that_acts,
    a_table_fits_the_terminal,
    a_question_is_asked_at_a_terminal,
);
