//! The help texts of both command lines, and their errors for unknown commands.

use super::*;

/// All commands of both.
const VERBS: &[&[&str]] = &[
    &["enqueue"],
    &["get"],
    &["list"],
    &["cancel"],
    &["run-now"],
    &["change"],
    &["requeue"],
    &["dlq"],
    &["dlq", "list"],
    &["dlq", "requeue"],
    &["dlq", "discard"],
    &["dlq", "purge"],
    &["queue"],
    &["queue", "list"],
    &["queue", "pause"],
    &["queue", "resume"],
    &["queue", "purge"],
    &["queue", "limits"],
    &["queue", "overrides"],
    &["schedule"],
    &["schedule", "list"],
    &["schedule", "run"],
    &["schedule", "pause"],
    &["schedule", "resume"],
    &["schedule", "add"],
    &["schedule", "change"],
    &["schedule", "remove"],
    &["workers"],
    &["events"],
    &["audit"],
    &["status"],
    &["doctor"],
    &["failures"],
    &["signal", "send"],
    &["signal", "drop"],
    &["serve", "key"],
    &["store", "migrate"],
    &["store", "import"],
    &["store", "outbox-schema"],
    &["completions"],
];

#[test]
fn every_verb_has_a_help_in_both_programs() {
    for &verb in VERBS {
        let arguments = [verb, &["--help"]].concat();
        let [tool, program] = [run(&mut dtq_command(&arguments)), run(&mut Program::command(&arguments))];
        assert_eq!((tool.code, tool.err.as_str()), (Some(0), ""), "{verb:?}");
        assert!(tool.out.contains("Usage: dtq "), "{}", tool.out);
        assert_eq!(tool.out.replace("Usage: dtq ", "Usage: e2e_worker "), program.out, "{verb:?}");
        assert!(tool.out.contains("--url") && !tool.out.contains("--lease"), "{}", tool.out);
    }
}

#[test]
fn the_help_fits_on_a_screen() {
    for ended in [run(&mut dtq_command(&["--help"])), run(&mut Program::command(&["--help"]))] {
        let help = ended.out;
        assert!(help.lines().count() <= 33 && help.lines().all(|line| line.len() <= 80), "{help}");
        assert!(help.contains("Inspect:\n  status ") && help.contains("--url") && !help.contains("--lease"), "{help}");
    }
}

#[test]
fn what_needs_tasks_says_which_program_has_them() {
    for verb in ["worker", "tasks"] {
        let ended = run(&mut dtq_command(&[verb]));
        assert_eq!((ended.code, ended.out.as_str()), (Some(2), ""), "{ended:?}");
        assert!(ended.err.contains(&format!("run `{verb}` with the program that defines them")), "{ended:?}");
    }
}

#[test]
fn completions_name_the_program_and_its_verbs() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        for (ended, name) in [
            (run(&mut dtq_command(&["completions", shell])), "dtq"),
            (run(&mut Program::command(&["completions", shell])), "e2e_worker"),
        ] {
            assert_eq!((ended.code, ended.err.as_str()), (Some(0), ""), "{shell}");
            assert!(ended.out.contains(name) && ended.out.contains("doctor"), "{shell}: {}", ended.out);
        }
    }
}

#[test]
fn a_queue_can_be_held_back_before_there_is_a_store() {
    for verb in [&["queue", "pause", "mail"][..], &["queue", "limits", "mail", "--max-depth", "9"]] {
        let folder = dtq_tests::temp_dir();
        let ended = run(dtq_command(verb).current_dir(folder.path()));
        assert_eq!(ended.code, Some(0), "{verb:?}: {ended:?}");
        assert!(folder.path().join("dtq.db").exists());
    }
}

#[test]
fn a_store_that_is_not_there_is_not_made_by_looking() {
    let folder = dtq_tests::temp_dir();
    for verb in [&["status"][..], &["doctor"], &["queue", "list"], &["events"], &["workers"], &["audit"]] {
        let ended = run(dtq_command(verb).current_dir(folder.path()));
        assert_eq!((ended.code, ended.out.as_str()), (Some(1), ""), "{verb:?}: {ended:?}");
        assert!(ended.err.starts_with("dtq: there is no store at dtq.db (from the default)"), "{ended:?}");
    }
    assert!(!folder.path().join("dtq.db").exists());
    assert_eq!(run(dtq_command(&["enqueue", "a"]).current_dir(folder.path())).code, Some(0));
    assert_eq!(run(dtq_command(&["status"]).current_dir(folder.path())).code, Some(0));
}

#[test]
fn a_misspelt_verb_finds_the_right_one() {
    for (verb, hint) in
        [("stauts", "'status'"), ("migrate", "'store migrate'"), ("pause", "'queue pause', 'schedule pause'")]
    {
        for mut command in [dtq_command(&[verb]), Program::command(&[verb])] {
            let ended = run(&mut command);
            assert_eq!(ended.code, Some(2));
            assert!(ended.err.contains(hint), "{ended:?}");
        }
    }
}

#[test]
fn a_wrong_setting_of_workers_stops_no_other_verb() {
    let folder = dtq_tests::temp_dir();
    let ended = run(dtq_command(&["enqueue", "a"]).env("DTQ_LEASE", "soon").current_dir(folder.path()));
    assert_eq!(ended.code, Some(0), "{ended:?}");
}

#[test]
fn a_password_is_in_no_answer() {
    const SECRET: &str = "hunter2";
    let id = "default:5-1796025140123-7";
    for url in ["redis://me:hunter2@127.0.0.1:1/", "redis://:hunter2@host:port/", "amqp://me:hunter2@host/", "hunter2"]
    {
        for verb in
            [&["status"][..], &["doctor"], &["get", id], &["events", "--follow"], &["enqueue", "a"], &["--help"]]
        {
            for mut command in [dtq_command(&[verb, &["--url", url]].concat()), dtq_command(verb)] {
                let ended = run(command.env("DTQ_URL", url).env("RUST_LOG", "trace").env("RUST_BACKTRACE", "1"));
                assert!(!format!("{ended:?}").contains(SECRET), "{verb:?}: {ended:?}");
            }
        }
    }
}
