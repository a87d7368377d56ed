//! The Rust API, the CLI, the HTTP API and the dashboard take the same filters and actions, and reach the same tasks.

use std::time::Duration;

use axum::http::Request;
use dtq::Client;
use dtq::admin::{ActionOutcome, ChangeRefusal, TaskChanges, Tasks};
use dtq::store::Transition;
use dtq::types::{ErrorKind, Failure, Status, TaskId};
use dtq::web::Role;
use dtq_tests::workflow_requests::first_advance;
use dtq_tests::{ProgramFixture, World, on_all_stores, task};
use serde_json::{Value, json};

use crate::dashboard::{between, encode, open, send, site};

const MINUTE: Duration = Duration::from_secs(60);
const HALF_HOUR: Duration = Duration::from_secs(1800);
const DAY: Duration = Duration::from_secs(86_400);

/// A filter, as fields and as method calls, and the labels of the tasks that it selects.
struct Case {
    fields: &'static [(&'static str, &'static str)],
    methods: fn(Tasks) -> Tasks,
    selects: &'static [&'static str],
}

const FILTERS: &[Case] = &[
    Case {
        fields: &[],
        methods: |tasks| tasks,
        selects: &["cancelled", "delayed", "late", "panicked", "queued", "retrying", "running", "succeeded", "waiting"],
    },
    Case { fields: &[("status", "queued")], methods: |tasks| tasks.status(Status::Queued), selects: &["queued"] },
    Case {
        fields: &[("status", "waiting,succeeded")],
        methods: |tasks| tasks.status(Status::Waiting).status(Status::Succeeded),
        selects: &["succeeded", "waiting"],
    },
    Case {
        fields: &[("status", "backlog")],
        methods: Tasks::backlog,
        selects: &["delayed", "queued", "retrying", "waiting"],
    },
    Case {
        fields: &[("status", "unfinished"), ("task", "charge")],
        methods: |tasks| tasks.unfinished().task("charge"),
        selects: &["queued", "retrying"],
    },
    Case {
        fields: &[("search", "\"panicked\"")],
        methods: |tasks| tasks.search("\"panicked\""),
        selects: &["panicked"],
    },
    Case {
        fields: &[("group", "group of charge")],
        methods: |tasks| tasks.group("group of charge"),
        selects: &["late", "queued", "retrying"],
    },
    Case {
        fields: &[("meta", "of=charge,, a task")],
        methods: |tasks| tasks.meta("of", "charge, a task"),
        selects: &["late", "queued", "retrying"],
    },
    Case {
        fields: &[("meta", "of=charge,, a task,label=late")],
        methods: |tasks| tasks.meta("of", "charge, a task").meta("label", "late"),
        selects: &["late"],
    },
    Case {
        fields: &[("error_kind", "panic")],
        methods: |tasks| tasks.error_kind(ErrorKind::Panic),
        selects: &["panicked"],
    },
    Case {
        fields: &[("error_contains", "timed out")],
        methods: |tasks| tasks.error_contains("timed out"),
        selects: &["late", "retrying"],
    },
    Case {
        fields: &[("error_pattern", "timed out after # s")],
        methods: |tasks| tasks.error_pattern("timed out after # s"),
        selects: &["late"],
    },
    Case {
        fields: &[("enqueued_before", "30m")],
        methods: |tasks| tasks.enqueued_before(HALF_HOUR),
        selects: &["delayed", "late"],
    },
    Case {
        fields: &[("enqueued_since", "30m"), ("task", "charge")],
        methods: |tasks| tasks.enqueued_since(HALF_HOUR).task("charge"),
        selects: &["queued", "retrying"],
    },
    Case {
        fields: &[("finished_before", "30m")],
        methods: |tasks| tasks.finished_before(HALF_HOUR),
        selects: &["late"],
    },
    Case {
        fields: &[("finished_since", "30m")],
        methods: |tasks| tasks.finished_since(HALF_HOUR),
        selects: &["cancelled", "panicked", "succeeded"],
    },
];

#[derive(Debug, Clone, Copy)]
enum Action {
    Cancel,
    RunNow,
    Requeue,
    Discard,
    Purge,
}

const ACTIONS: &[(Action, Case)] = &[
    (
        Action::Cancel,
        Case { fields: &[], methods: |tasks| tasks, selects: &["delayed", "queued", "retrying", "running", "waiting"] },
    ),
    (
        Action::Cancel,
        Case {
            fields: &[("status", "backlog"), ("enqueued_since", "30m")],
            methods: |tasks| tasks.backlog().enqueued_since(HALF_HOUR),
            selects: &["queued", "retrying", "waiting"],
        },
    ),
    (Action::RunNow, Case { fields: &[], methods: |tasks| tasks, selects: &["delayed", "retrying"] }),
    (
        Action::RunNow,
        Case {
            fields: &[("error_contains", "timed out")],
            methods: |tasks| tasks.error_contains("timed out"),
            selects: &["retrying"],
        },
    ),
    (
        Action::Requeue,
        Case {
            fields: &[("status", "dead_lettered,cancelled"), ("finished_since", "30m")],
            methods: |tasks| tasks.status(Status::DeadLettered).status(Status::Cancelled).finished_since(HALF_HOUR),
            selects: &["cancelled", "panicked"],
        },
    ),
    (
        Action::Discard,
        Case {
            fields: &[("status", "dead_lettered"), ("error_kind", "panic")],
            methods: |tasks| tasks.status(Status::DeadLettered).error_kind(ErrorKind::Panic),
            selects: &["panicked"],
        },
    ),
    (
        Action::Purge,
        Case {
            fields: &[("status", "dead_lettered"), ("task", "charge")],
            methods: |tasks| tasks.status(Status::DeadLettered).task("charge"),
            selects: &["late"],
        },
    ),
];

#[derive(Debug, Clone, Copy)]
enum FrontEnd {
    Rust,
    Cli,
    Http,
    Dashboard,
}

const FRONT_ENDS: [FrontEnd; 4] = [FrontEnd::Rust, FrontEnd::Cli, FrontEnd::Http, FrontEnd::Dashboard];

/// The tasks of one queue, with their labels.
struct Fixture {
    queue: String,
    tasks: Vec<(&'static str, TaskId)>,
}

impl Fixture {
    /// Fills queues with the same tasks. Two of them are an hour old, and the others a minute by the machine's clock.
    async fn fill(w: &World, queues: impl IntoIterator<Item = String>) -> Vec<Self> {
        let mut fixtures: Vec<_> = queues.into_iter().map(|queue| Self { queue, tasks: Vec::new() }).collect();
        w.set_back(60 * MINUTE);
        for fixture in &mut fixtures {
            fixture.add_failed(w, "late", "charge", Failure::new(ErrorKind::Timeout, "timed out after 30 s")).await;
            fixture.tasks.push(("delayed", w.enqueue(fixture.task("delayed", "report").delay(DAY)).await));
        }

        w.advance(59 * MINUTE);
        for fixture in &mut fixtures {
            fixture.add_failed(w, "panicked", "report", Failure::new(ErrorKind::Panic, "no paper")).await;
            let retrying = w.running(fixture.task("retrying", "charge")).await;
            w.settle(&retrying, Transition::Retry { delay: DAY, failure: Failure::new(ErrorKind::Error, "timed out") })
                .await;
            fixture.tasks.push(("retrying", retrying.lease.task_id));
            for status in [Status::Succeeded, Status::Cancelled, Status::Waiting, Status::Running, Status::Queued] {
                let name = if status == Status::Queued { "charge" } else { "report" };
                fixture
                    .tasks
                    .push((status.as_str(), w.create_as(status, fixture.task(status.as_str(), name)).await.id));
            }
            fixture.tasks.sort();
        }
        fixtures
    }

    fn task(&self, label: &str, name: &str) -> dtq_tests::TaskBuilder {
        task(name)
            .queue(&self.queue)
            .payload(json!({ "label": label }).to_string())
            .group(format!("group of {name}"))
            .meta("label", label)
            .meta("of", &format!("{name}, a task"))
    }

    async fn add_failed(&mut self, w: &World, label: &'static str, name: &str, failure: Failure) {
        let delivery = w.running(self.task(label, name)).await;
        w.settle(&delivery, Transition::Failed { failure }).await;
        self.tasks.push((label, delivery.lease.task_id));
    }

    /// Returns the fields of a case, restricted to this queue.
    fn fields<'a>(&'a self, case: &Case) -> Vec<(&'a str, &'a str)> {
        [("queue", self.queue.as_str())].into_iter().chain(case.fields.iter().copied()).collect()
    }

    fn selection(&self, w: &World, case: &Case) -> Tasks {
        (case.methods)(Client::with_store(w.store()).tasks().queue(&self.queue))
    }

    fn flags(&self, case: &Case) -> Vec<String> {
        self.fields(case).iter().map(|(name, value)| format!("--{}={value}", name.replace('_', "-"))).collect()
    }

    fn dashboard_link(&self, case: &Case) -> String {
        let terms: Vec<_> = self.fields(case).iter().map(|(name, value)| format!("{name}:{}", json!(value))).collect();
        format!("/tasks?filter={}", encode(&terms.join(" ")))
    }

    /// Returns the labels of the tasks that a front end lists, sorted.
    async fn list(&self, w: &World, front_end: FrontEnd, case: &Case) -> Vec<&'static str> {
        let id_of = |object: &Value| object["id"].as_str().unwrap().to_owned();
        let ids: Vec<String> = match front_end {
            FrontEnd::Rust => {
                self.selection(w, case).list(50).await.unwrap().iter().map(|task| task.id.to_string()).collect()
            }
            FrontEnd::Cli => cli(w, &["list"], &self.flags(case)).iter().map(id_of).collect(),
            FrontEnd::Http => {
                let query: String =
                    self.fields(case).iter().map(|(name, value)| format!("{name}={}&", encode(value))).collect();
                let mut ids = Vec::new();
                let mut after = String::new();
                loop {
                    let page = open(w, &format!("/api/v1/tasks?{query}{after}")).await;
                    let page: Value = serde_json::from_str(&page.html).unwrap();
                    ids.extend(page["items"].as_array().unwrap_or_else(|| panic!("{page}")).iter().map(id_of));
                    let Some(next) = page["next"].as_str() else { break ids };
                    after = format!("after={}", encode(next));
                }
            }
            FrontEnd::Dashboard => {
                let page = open(w, &self.dashboard_link(case)).await;
                between(&page.html, r#"name="id" value=""#, "\"").map(str::to_owned).collect()
            }
        };

        let label =
            |id: &String| self.tasks.iter().find(|task| task.1.to_string() == *id).expect("a task of this queue").0;
        let mut labels: Vec<_> = ids.iter().map(label).collect();
        labels.sort_unstable();
        labels
    }

    /// Applies an action through a front end. Returns the labels of the tasks whose records have changed, sorted.
    async fn apply(&self, w: &World, front_end: FrontEnd, action: Action, case: &Case) -> Vec<&'static str> {
        let mut before = Vec::new();
        for (_, id) in &self.tasks {
            before.push(w.get(id).await);
        }

        let (command, route, button): (&[&str], _, _) = match action {
            Action::Cancel => (&["cancel"], "tasks/cancel", "Cancel all"),
            Action::RunNow => (&["run-now"], "tasks/run-now", "Run all now"),
            Action::Requeue => (&["requeue"], "tasks/requeue", "Requeue all"),
            Action::Discard => (&["dlq", "discard"], "dead-letters/discard", "Discard all"),
            Action::Purge => (&["dlq", "purge"], "dead-letters/purge", "Purge all"),
        };
        match front_end {
            FrontEnd::Rust => {
                let tasks = self.selection(w, case);
                let report = match action {
                    Action::Cancel => tasks.cancel("").await,
                    Action::RunNow => tasks.run_now("").await,
                    Action::Requeue => tasks.requeue("").await,
                    Action::Discard => tasks.discard("").await,
                    Action::Purge => tasks.purge("").await,
                };
                report.unwrap();
            }
            FrontEnd::Cli => drop(cli(w, &[command, &["--yes"]].concat(), &self.flags(case))),
            FrontEnd::Http => {
                let body = json!({ "filter": Value::from_iter(self.fields(case)) });
                let request = Request::post(format!("/api/v1/{route}")).header("content-type", "application/json");
                let response = send(&site(w, Role::Operate), request, body.to_string()).await;
                assert_eq!(response.status, 200, "{}", response.html);
            }
            FrontEnd::Dashboard => drop(open(w, &self.dashboard_link(case)).await.press(button, &[]).await),
        }

        let mut changed = Vec::new();
        for ((label, id), before) in self.tasks.iter().zip(before) {
            if w.get(id).await != before {
                changed.push(*label);
            }
        }
        changed
    }
}

fn cli(w: &World, command: &[&str], flags: &[String]) -> Vec<Value> {
    let arguments: Vec<_> = command.iter().copied().chain(flags.iter().map(String::as_str)).collect();
    ProgramFixture::new(w).json(&arguments)
}

async fn a_filter_lists_the_same_tasks_everywhere(w: &World) {
    let fixtures = Fixture::fill(w, ["listed".to_owned(), "other".to_owned()]).await;
    for case in FILTERS {
        for front_end in FRONT_ENDS {
            assert_eq!(fixtures[0].list(w, front_end, case).await, case.selects, "{front_end:?} {:?}", case.fields);
        }
    }
}

async fn an_action_changes_the_same_tasks_everywhere(w: &World) {
    let queues = (0..ACTIONS.len() * FRONT_ENDS.len()).map(|number| format!("q{number}"));
    let mut fixtures = Fixture::fill(w, queues).await.into_iter();
    for (action, case) in ACTIONS {
        for front_end in FRONT_ENDS {
            let changed = fixtures.next().unwrap().apply(w, front_end, *action, case).await;
            assert_eq!(changed, case.selects, "{front_end:?} {action:?} {:?}", case.fields);
        }
    }
}

async fn one_task_is_run_now_everywhere(w: &World) {
    for front_end in FRONT_ENDS {
        let id = w.enqueue(task("a").delay(DAY)).await;
        match front_end {
            FrontEnd::Rust => drop(Client::with_store(w.store()).run_now(&id, "").await.unwrap()),
            FrontEnd::Cli => drop(cli(w, &["run-now"], &[id.to_string()])),
            FrontEnd::Http => {
                let request = Request::post(format!("/api/v1/tasks/{id}/run-now"));
                send(&site(w, Role::Operate), request, String::new()).await;
            }
            FrontEnd::Dashboard => drop(open(w, &format!("/task?id={id}")).await.press("Run now", &[]).await),
        }
        assert_eq!(w.status(&id).await, Status::Queued, "{front_end:?}");
    }
}

async fn tasks_are_changed_everywhere(w: &World) {
    let changes = TaskChanges::new().priority(1).delay(DAY).max_attempts(dtq::UNLIMITED_ATTEMPTS);
    let typed = [("priority", "1"), ("delay", "1d"), ("max_attempts", "unlimited")];
    let flags = typed.map(|(name, value)| format!("--{}={value}", name.replace('_', "-")));
    let post = async |path: String, body: &Value| {
        let request = Request::post(format!("/api/v1/{path}")).header("content-type", "application/json");
        send(&site(w, Role::Operate), request, body.to_string()).await;
    };

    for front_end in FRONT_ENDS {
        let [one, selected, other] =
            [w.enqueue(task("a")).await, w.enqueue(task("b")).await, w.enqueue(task("a")).await];
        match front_end {
            FrontEnd::Rust => {
                w.client().change(&one, changes, "").await.unwrap();
                w.client().tasks().task("b").change(changes, "").await.unwrap();
            }
            FrontEnd::Cli => {
                cli(w, &["change", &one.to_string()], &flags);
                cli(w, &["change", "--task=b", "--yes"], &flags);
            }
            FrontEnd::Http => {
                let mut body = json!({ "priority": 1, "delay": "1d", "max_attempts": "unlimited", "reason": "r" });
                post(format!("tasks/{one}/change"), &body).await;
                body["filter"] = json!({ "task": "b" });
                post("tasks/change".to_owned(), &body).await;
            }
            FrontEnd::Dashboard => {
                open(w, &format!("/task?id={one}")).await.press("Change", &typed).await;
                open(w, "/tasks?filter=task:b").await.press("Change all", &typed).await;
            }
        }
        for id in [one, selected] {
            let task = w.record(&id).await;
            assert!(task.due_at.unwrap().since(w.now()).abs_diff(DAY) < HALF_HOUR, "{front_end:?}");
            assert_eq!(
                (task.status, task.priority.level(), task.policy.max_attempts),
                (Status::Delayed, 1, None),
                "{front_end:?}"
            );
        }
        assert_eq!(w.status(&other).await, Status::Queued, "{front_end:?}");
    }
}

async fn a_change_follows_tasks_and_explains_those_that_it_leaves_out(w: &World) {
    let workflow = w.running(task("a").workflow()).await;
    w.store().advance(first_advance(&workflow.lease, Vec::new())).await.unwrap();
    w.settle(&workflow, Transition::Snooze { delay: 2 * DAY }).await;
    let outcome = w.client().change(&workflow.lease.task_id, TaskChanges::new().priority(1), "").await.unwrap();
    assert_eq!(outcome, ActionOutcome::Unchangeable(ChangeRefusal::StartedWorkflow));
    let ids = w.enqueue_many(2, || task("a")).await;
    let short_lived = w.enqueue(task("a").ttl(DAY)).await;

    // One task fails while the operator is typing.
    let page = open(w, "/tasks").await;
    w.advance(MINUTE);
    w.settle(
        &w.claim_one().await,
        Transition::Retry { delay: MINUTE, failure: Failure::new(ErrorKind::Error, "down") },
    )
    .await;
    let result = page.press("Change all", &[("delay", "1d")]).await;
    result.shows("2 changed.").has("Note", "1 skipped (its time to live").shows("1 skipped (workflow has started).");
    result.shows(&format!("{short_lived} was not changed: its time to live"));

    let at = w.now().plus(3 * DAY);
    open(w, "/tasks").await.press("Change all", &[("at", &at.to_string())]).await;
    for id in ids {
        assert_eq!(w.record(&id).await.due_at, Some(at));
    }
}

/// A new filter field needs a case in [`FILTERS`].
#[tokio::test]
async fn every_filter_field_has_a_case() {
    let document: Value =
        serde_json::from_str(&open(&World::sqlite().await, "/api/v1/openapi.json").await.html).unwrap();
    let filter = &document["components"]["schemas"]["BulkRequest"]["properties"]["filter"]["anyOf"][0]["properties"];
    for name in filter.as_object().unwrap().keys().filter(|name| *name != "queue") {
        assert!(FILTERS.iter().flat_map(|case| case.fields).any(|field| field.0 == name), "{name}");
    }
}

on_all_stores!(
    a_filter_lists_the_same_tasks_everywhere,
    an_action_changes_the_same_tasks_everywhere,
    one_task_is_run_now_everywhere,
    tasks_are_changed_everywhere,
    a_change_follows_tasks_and_explains_those_that_it_leaves_out,
);
