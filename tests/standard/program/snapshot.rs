//! The snapshot of tasks, compared with what the two versions in `programs/e2e_changes` do to each other's tasks.

use dtq_tests::{ProcessOutput, Program, run, stdout_of};
use serde_json::Value;
use tempfile::{TempDir, tempdir};

const BEFORE: &str = env!("CARGO_BIN_EXE_e2e_changes_before");
const AFTER: &str = env!("CARGO_BIN_EXE_e2e_changes_after");

/// A folder with a store and a snapshot.
struct Site(TempDir);

impl Site {
    fn new() -> Self {
        Self(tempdir().unwrap())
    }

    fn run(&self, version: &str, arguments: &[&str]) -> Value {
        let url = format!("sqlite:{}/tasks.db", self.0.path().display());
        let variables = [("DTQ_URL", &*url), ("DTQ_ENCRYPTION_KEYS", "none")];
        serde_json::from_str(&stdout_of(Program::command_of(version, arguments).envs(variables))).unwrap_or_default()
    }

    fn snapshot(&self, version: &str, setting: &str) -> ProcessOutput {
        run(Program::command_of(version, &["snapshot"])
            .arg(self.0.path().join("tasks.json"))
            .env("DTQ_SNAPSHOT", setting))
    }
}

/// Returns for each change whether the reader gets a result.
fn outcomes(producer: &str, worker: &str, reader: &str) -> Value {
    ask(producer, worker, reader, "can-read-results")
}

fn ask(producer: &str, worker: &str, reader: &str, question: &str) -> Value {
    let site = Site::new();
    site.run(producer, &["work"]);
    let ids = site.run(producer, &["enqueue"]).to_string();
    site.run(worker, &["work"]);
    site.run(reader, &[question, &ids])
}

#[test]
fn each_verdict_agrees_with_two_real_versions() {
    let upgrade = [outcomes(BEFORE, AFTER, AFTER), outcomes(BEFORE, BEFORE, AFTER)];
    let rollback = [outcomes(AFTER, BEFORE, BEFORE), outcomes(AFTER, AFTER, BEFORE)];
    // A function panics if it runs without a value that its call had.
    let have_lost_values = ask(AFTER, BEFORE, BEFORE, "have-panicked");
    let site = Site::new();
    let [old_ids, new_ids] = [BEFORE, AFTER].map(|version| site.run(version, &["enqueue"]));
    let have_keys = site.run(BEFORE, &["have-keys", &old_ids.to_string()]);
    site.snapshot(BEFORE, "update");
    let report = site.snapshot(AFTER, "").err;

    let table = site.run(BEFORE, &["verdicts"]);
    assert!(table.as_object().unwrap().len() >= 25);
    for (name, expected) in table.as_object().unwrap() {
        let works = |outcomes: &[Value]| outcomes.iter().all(|outcome| outcome[name] == true);
        let has_other_key = have_keys[name] == true && old_ids[name] != new_ids[name];
        let observed = match (works(&upgrade) && !has_other_key && have_lost_values[name] == false, works(&rollback)) {
            (false, _) => "breaking",
            (true, false) => "prevents a rollback",
            // To keep its key, this call leaves out the new value that the previous version would not run.
            (true, true) if name.ends_with("_to_key") => "prevents a rollback",
            (true, true) => "compatible",
        };
        let is_reported =
            |verdict: &&str| ["", "_2"].iter().any(|suffix| report.contains(&format!("{verdict}: {name}{suffix}:")));
        let reported = ["breaking", "cannot be judged", "prevents a rollback"]
            .into_iter()
            .find(is_reported)
            .unwrap_or("compatible");
        assert_eq!([observed, reported], [expected; 2], "{name} in {report}");
    }
    for remedy in
        [r#"with `name = "rename_task"`"#, r#"add `#[arg(alias = "id")]` to `order`"#, "add `#[serde(default)]`"]
    {
        assert!(report.contains(remedy), "no {remedy} in {report}");
    }
}

#[test]
fn a_breaking_change_is_written_only_if_its_task_is_named() {
    let site = Site::new();
    assert!(site.snapshot(BEFORE, "").err.contains("does not exist; run `DTQ_SNAPSHOT=update cargo test`"));
    assert_eq!(site.snapshot(BEFORE, "update").code, Some(0));
    for setting in ["update", "accept:narrow", "yes"] {
        assert_eq!(site.snapshot(AFTER, setting).code, Some(101));
    }
    assert_eq!(site.snapshot(BEFORE, "").code, Some(0));

    let report = site.snapshot(AFTER, "").err;
    let setting = report.split(['=', ' ']).find(|word| word.starts_with("accept:")).unwrap();
    assert!(site.snapshot(AFTER, setting).err.contains("prevents a rollback: add_variant"));
    assert_eq!(site.snapshot(AFTER, "").code, Some(0));
}
