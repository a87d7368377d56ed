//! The dashboard on all stores, as a browser without a script uses it. `tests/extended/browser` has the tests in a real
//! browser.

mod actions;
mod commands;
mod confirm;
mod failures;
mod groups;
mod large_store;
mod pages;
mod problems;
mod quiet;
mod remedies;
mod requeue;
mod results;
mod verdicts;
mod workflows;

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Request, request};
use dtq::Client;
use dtq::store::outcomes::CountedFailure;
use dtq::store::outcomes::OutcomeReport;
use dtq::store::{Claim, Measurement, Settlement, Transition, version_hash};
use dtq::types::metrics::AttemptCounts;
use dtq::types::worker::WorkerId;
use dtq::types::{Delivery, TaskId};
use dtq::web::{Access, Role, Site};
use dtq_tests::{TaskBuilder, World, claim_request, failure, http, queue, with};
use tower::ServiceExt;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
/// The time to live of a heartbeat that outlasts a test.
const ALIVE: Duration = Duration::from_secs(30 * 24 * 3600);

fn client(w: &World) -> Client {
    Client::with_store(w.store()).acting_as("ben")
}

/// Returns a new dashboard, which has nothing in its caches.
pub(crate) fn site(w: &World, role: Role) -> Router {
    Site::new(client(w), move |_| Some(Access::new("ann", role))).router()
}

/// Opens a page with the `operate` role.
pub(crate) async fn open(w: &World, path: &str) -> Page {
    get(&site(w, Role::Operate), path).await
}

async fn get(site: &Router, path: &str) -> Page {
    send(site, Request::get(path), String::new()).await
}

/// Sends a request, and follows redirects.
pub(crate) async fn send(site: &Router, request: request::Builder, body: String) -> Page {
    let request = request.header("host", "example.com").body(Body::from(body)).unwrap();
    let path = request.uri().to_string();
    let (head, body) = site.clone().oneshot(request).await.unwrap().into_parts();
    let html = String::from_utf8(axum::body::to_bytes(body, usize::MAX).await.unwrap().into()).unwrap();
    let page = Page { site: site.clone(), path, status: head.status.as_u16(), headers: head.headers, html };
    match page.headers.get("location") {
        Some(link) => Box::pin(get(site, &page.resolve(link.to_str().unwrap()))).await,
        None => page,
    }
}

pub(crate) fn encode(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

fn unescape(html: &str) -> String {
    html.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&")
}

/// Returns all texts between a start and an end.
pub(crate) fn between<'a>(html: &'a str, start: &'a str, end: &'a str) -> impl Iterator<Item = &'a str> {
    html.split(start).skip(1).filter_map(move |rest| Some(rest.split_once(end)?.0))
}

fn attribute(html: &str, name: &str) -> String {
    between(html, &format!(" {name}=\""), "\"").next().map(unescape).unwrap_or_default()
}

fn text(html: &str) -> String {
    unescape(&http::without_tags(html))
}

pub(crate) struct Page {
    site: Router,
    path: String,
    pub(crate) status: u16,
    headers: HeaderMap,
    pub(crate) html: String,
}

impl Page {
    fn resolve(&self, link: &str) -> String {
        assert!(!link.starts_with('/'), "{link} would not work behind a proxy that removes a prefix");
        let (folder, _) = self.path.split('?').next().unwrap().rsplit_once('/').unwrap();
        format!("{folder}/{}", link.trim_start_matches("./"))
    }

    fn headline(&self) -> String {
        text(&format!("<{}", between(&self.html, "<h1", "</h1>").next().expect("a headline"))).trim().to_owned()
    }

    /// Checks that the page has a field with this label, and that its value begins with a text.
    #[track_caller]
    pub(crate) fn has(&self, label: &str, value: &str) -> &Self {
        let values = Vec::from_iter(between(&self.html, &format!("<dt>{label}</dt>"), "</dd>").map(text));
        assert!(
            values.iter().any(|own| own.starts_with(value)),
            "no {label} {value:?} on {}: {}",
            self.path,
            text(&self.html)
        );
        self
    }

    /// Returns true if anything on the page is red. These are the classes with which `dtq.css` uses that colour.
    fn is_red(&self) -> bool {
        let mut classes = between(&self.html, " class=\"", "\"").flat_map(str::split_whitespace);
        classes.any(|class| ["bad", "failing", "alarming"].contains(&class)) || self.html.contains("Failures <b>")
    }

    #[track_caller]
    pub(crate) fn shows(&self, words: &str) -> &Self {
        assert!(text(&self.html).contains(words), "{words:?} is not on {}: {}", self.path, text(&self.html));
        self
    }

    fn links(&self) -> impl Iterator<Item = String> {
        [" href=\"", " src=\""]
            .into_iter()
            .flat_map(|name| between(&self.html, name, "\""))
            .map(|html| self.resolve(&unescape(html)))
    }

    pub(crate) async fn follow(&self, label: &str) -> Self {
        let link = between(&self.html, "<a", "</a>").find(|link| link.ends_with(&format!(">{label}")));
        get(&self.site, &self.resolve(&attribute(link.unwrap_or_else(|| panic!("no link {label}")), "href"))).await
    }

    /// Returns the target and the content of the form with this button, after a person has typed into it.
    fn form(&self, label: &str, typed: &[(&str, &str)]) -> (String, String) {
        let button = |form| between(form, "<button", "</button>").find(|html| html.ends_with(&format!(">{label}")));
        let form = between(&self.html, "<form", "</form>").find(|form| button(form).is_some());
        let form = form.unwrap_or_else(|| panic!("no button {label:?} on {}: {}", self.path, text(&self.html)));
        let inputs = between(form, "<input", ">")
            .filter(|html| !html.contains("type=\"checkbox\""))
            .chain(button(form))
            .map(|html| (attribute(html, "name"), attribute(html, "value")));
        let kept = inputs.filter(|(name, _)| typed.iter().all(|(other, _)| other != name));
        let fields = kept.chain(typed.iter().map(|(name, value)| (name.to_string(), value.to_string())));
        (
            self.resolve(&attribute(form, "action")),
            fields.map(|(name, value)| format!("{name}={}&", encode(&value))).collect(),
        )
    }

    /// Presses the button of a bulk action, and returns its preview. Returns `None` for any other button.
    async fn preview(&self, label: &str, typed: &[(&str, &str)]) -> Option<Self> {
        let labelled = |tag, end| between(&self.html, tag, end).find(|html| html.ends_with(&format!(">{label}")));
        let link = match labelled("<button form=\"filtering\"", "</button>") {
            Some(button) => {
                let (_, fields) = self.form("Search", typed);
                format!("confirm?{fields}action={}", attribute(button, "value"))
            }
            None => attribute(labelled("<a class=\"button\"", "</a>")?, "href"),
        };
        let page = get(&self.site, &self.resolve(&link)).await;
        if !page.html.contains("Count the tasks") {
            return Some(page);
        }
        let (path, fields) = page.form("Count the tasks", typed);
        Some(get(&self.site, &format!("{path}?{fields}")).await)
    }

    /// Presses a button. For a bulk action, it confirms the preview, and presses `Continue` until the end.
    pub(crate) async fn press(&self, label: &str, typed: &[(&str, &str)]) -> Self {
        let mut form = match self.preview(label, typed).await {
            Some(preview) => {
                let form = between(&preview.html, "<form class=\"confirm\" method", "</button>").next();
                let Some(form) = form else { return preview };
                preview.form(form.rsplit_once('>').unwrap().1, typed)
            }
            None => self.form(label, typed),
        };
        loop {
            let page = send(&self.site, Request::post(form.0).header("origin", "http://example.com"), form.1).await;
            if !page.html.contains("id=\"next-part\"") {
                return page;
            }
            form = page.form("Continue", &[]);
        }
    }
}

/// Returns the hash of a worker's version, under which it reports its outcomes.
async fn hash_of(w: &World, worker: &WorkerId) -> String {
    let workers = w.client().workers().await.unwrap();
    version_hash(workers.iter().find(|own| own.id == *worker).map_or("", |own| &own.version))
}

/// Ends attempts in one queue, and reports their outcomes as their worker would.
async fn settle_on(w: &World, worker: &WorkerId, running: Vec<Delivery>, mut end: impl FnMut(&Delivery) -> Transition) {
    let (version, mut report) = (hash_of(w, worker).await, OutcomeReport::default());
    let queue = running[0].lease.task_id.queue().clone();
    let settlements = Vec::from_iter(running.into_iter().map(|delivery| {
        let transition = end(&delivery);
        match transition.failure() {
            Some(failure) => report.add_failure(CountedFailure::new(&delivery.task, &version, failure)),
            None => report.add_successes(&delivery.task, &version, 1),
        }
        Settlement { delivery, transition }
    }));
    w.store().settle(settlements).await.unwrap();
    report.send(&*w.store(), &queue).await.unwrap();
}

/// Lets the default worker run new tasks in a queue without ready tasks, and ends their attempts alike.
async fn run_many(w: &World, count: usize, like: impl Fn() -> TaskBuilder, end: Transition) -> Vec<TaskId> {
    let ids = w.enqueue_new(vec![like().build(); count]).await;
    let claim = Claim { queue: ids[0].queue().clone(), ..claim_request(128) };
    settle_on(w, &claim.worker.clone(), w.drain(claim).await, |_| end.clone()).await;
    ids
}

async fn fail_many(w: &World, count: usize, like: impl Fn() -> TaskBuilder, error: &str) -> Vec<TaskId> {
    run_many(w, count, like, Transition::Failed { failure: failure(error) }).await
}

async fn retry_many(w: &World, count: usize, like: impl Fn() -> TaskBuilder, delay: Duration) -> Vec<TaskId> {
    run_many(w, count, like, Transition::Retry { delay, failure: failure("not yet") }).await
}

async fn succeed(w: &World, count: usize, like: impl Fn() -> TaskBuilder) {
    run_many(w, count, like, Transition::Succeeded { result: None }).await;
}

/// Reports attempts that have left no record, for a version of a task in the default queue.
async fn report(w: &World, task: &str, version: &str, succeeded: u64, failed: &[(u64, &str)]) {
    let (version, mut report) = (version_hash(version), OutcomeReport::default());
    report.add_successes(task, &version, succeeded);
    for (count, error) in failed {
        (0..*count).for_each(|_| report.add_failure(CountedFailure::new(task, &version, &failure(error))));
    }
    report.send(&*w.store(), &queue("default")).await.unwrap();
}

/// Counts attempts of the task `charge` that took a second each, for the charts.
async fn count_attempts(w: &World, in_queue: &str, succeeded: u64, failed: u64) {
    let mut counts = with!(AttemptCounts::default(), succeeded = succeeded, failed = failed);
    (0..succeeded + failed).for_each(|_| counts.durations.record(Duration::from_secs(1)));
    w.store().add_to_series(&queue(in_queue), Measurement::Counts([("charge".into(), counts)].into())).await.unwrap();
}
