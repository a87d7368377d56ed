//! The header and the footer of all pages.

use axum::http::StatusCode;
use bytes::Bytes;
use dtq_core::store::StoreError;
use maud::{DOCTYPE, Html, html};

use super::fields::Fields;
use super::parts::{head, long_fact, prose};
use crate::common::overview::Overview;
use crate::diagnostics::finding::Level;
use crate::diagnostics::store::remedy;
use crate::text::phrases::{number, percent, time_of_day};
use crate::web::errors::HttpError;
use crate::web::snapshot::Snapshot;
use crate::web::{Role, Site};

const SECTIONS: [&str; 6] = ["Overview", "Failures", "Tasks", "Workers", "Schedules", "Activity"];

/// The content of a page.
pub(super) struct Page {
    pub(super) status: StatusCode,
    /// Whether the script reloads the content every five seconds.
    pub(super) is_live: bool,
    /// The link of the header that is marked.
    pub(super) section: &'static str,
    pub(super) title: String,
    /// The result of the action that has led to the page.
    pub(super) notice: Option<String>,
    pub(super) main: Html,
}

impl From<HttpError> for Page {
    fn from(error: HttpError) -> Self {
        let (headline, detail) = match error.status() {
            StatusCode::UNAUTHORIZED => ("Log in first.", "The application decides who may see this page."),
            StatusCode::FORBIDDEN => ("Not permitted.", error.detail()),
            StatusCode::NOT_FOUND => ("Not found.", error.detail()),
            _ => ("That did not work.", error.detail()),
        };
        let level = if error.status().is_server_error() { Level::Problem } else { Level::Ok };
        let main = head(level, headline, long_fact("Reason", prose(detail)), html! {});
        Self { status: error.status(), is_live: error.status().is_server_error(), ..Self::new("", headline, main) }
    }
}

impl Page {
    /// Returns the page for a store whose state cannot be read.
    pub(super) fn from_store_error(site: &Site, error: &StoreError, role: Role) -> Self {
        let headline = if matches!(error, StoreError::Refused { .. }) {
            "The store is rejecting requests."
        } else if error.is_transient() {
            "The store is not responding."
        } else {
            "The store cannot be used."
        };
        // The error has the address of the store.
        let facts = html! {
            @if role == Role::Operate {
                (long_fact("Error", prose(&error.to_string())))
                (long_fact("Remedy", prose(remedy(site.client.store().location(), error))))
            }
        };
        let page = Self::new("", headline, head(Level::Problem, headline, facts, html! {}));
        Self { status: StatusCode::SERVICE_UNAVAILABLE, ..page }
    }

    /// Adds what has become of a form that the store did not take, and a button that sends it to `path` again.
    pub(super) fn after_form(self, notice: &str, path: &str, form: &Fields) -> Self {
        let main = html! {
            (self.main)
            form.confirm method="post" action=(path.trim_start_matches('/')) {
                @for (name, value) in form.iter() { input type="hidden" name=(name) value=(value); }
                @if form.get("action").is_some() { button.primary { "Send it again" } " " }
                a.button href=(form.back()) { "Back" }
            }
        };
        Self { is_live: false, notice: Some(notice.to_owned()), main, ..self }
    }

    pub(super) fn new(section: &'static str, title: &str, main: Html) -> Self {
        let title = title.trim_end_matches(['.', ':', ',']).to_owned();
        Self { status: StatusCode::OK, is_live: true, section, title, notice: None, main }
    }

    /// Returns the document. `state` is `None` if the visitor may not see the store, or if the store does not reply.
    pub(super) fn render(
        self,
        site: &Site,
        state: Option<(&Snapshot, Role)>,
    ) -> (StatusCode, axum::response::Html<Bytes>) {
        let label = &site.dashboard.label;
        let has_problems =
            self.status.is_server_error() || state.is_some_and(|(snapshot, _)| snapshot.problems().next().is_some());
        let document = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width";
                    title { (self.title) " · " @if !label.is_empty() { (label) " · " } "dtq" }
                    link rel="icon" href=(if has_problems { "icon-failing.svg" } else { "icon.svg" });
                    link rel="stylesheet" href="dtq.css";
                    script src="dtq.js" defer {}
                }
                body {
                    (header(label, self.section, state.map(|(snapshot, _)| snapshot), self.is_live))
                    @if let Some(notice) = &self.notice { p #result role="status" { (prose(notice)) } }
                    main data-live[self.is_live] {
                        // The overview has these queues among its problems.
                        @if self.section != "Overview" {
                            @if let Some((snapshot, _)) = state { (missing_queues(&snapshot.overview)) }
                        }
                        (self.main)
                    }
                    footer {
                        @if let Some((snapshot, role)) = state {
                            (about_store(&snapshot.overview, role))
                            span { "dtq " (env!("CARGO_PKG_VERSION")) }
                            @if site.authenticator.has_keys() {
                                form method="post" action="logout" { button.plain { "Log out" } }
                            }
                        }
                    }
                    (shortcuts())
                }
            }
        };
        (self.status, axum::response::Html(document.into_string().into()))
    }
}

fn missing_queues(overview: &Overview) -> Html {
    let names: Vec<_> = overview.missing().map(|(name, _)| name).collect();
    html! {
        @if !names.is_empty() {
            p { b { "Some queues cannot be read and are missing from this page: " } (names.join(", ")) }
        }
    }
}

fn header(label: &str, current: &str, snapshot: Option<&Snapshot>, is_live: bool) -> Html {
    let overview = snapshot.map(|snapshot| &snapshot.overview);
    let failures = snapshot.map_or(0, |snapshot| snapshot.failures.problems());
    html! {
        header {
            a.home href="overview" { b { "dtq" } span { (label) } }
            nav {
                @for name in SECTIONS {
                    // On phones, the name at the left is the link to the overview.
                    a.wide[name == "Overview"] href=(name.to_lowercase())
                        aria-current=[(name == current).then_some("page")] {
                        (name)
                        @if name == "Failures" && failures > 0 { " " b { (number(failures)) } }
                    }
                }
            }
            form action="search" {
                input name="q" type="search" placeholder="Search  /"
                    aria-label="Search by task id, key, queue or task name";
            }
            @if let Some(overview) = overview {
                time datetime=(overview.now()) title=[(!is_live).then_some("This page does not update itself.")] {
                    @if !is_live { "as of " } (time_of_day(overview.now())) " UTC"
                }
            }
        }
    }
}

fn about_store(overview: &Overview, role: Role) -> Html {
    html! {
        span { (overview.store.product) " " (overview.store.version) }
        @if role == Role::Operate { span { (overview.address) } }
        span { (format!("replies in {:.1} ms", overview.latency.as_secs_f64() * 1000.0)) }
        @if let Some((used, limit)) = overview.memory() {
            span { "uses " (percent(used, limit)) "% of " (number(limit >> 20)) " MiB" }
        }
    }
}

fn shortcuts() -> Html {
    html! {
        dl #keys popover {
            dt { "/" } dd { "Search" }
            @for name in SECTIONS { dt { "g " (name[..1].to_lowercase()) } dd { (name) } }
            dt { "?" } dd { "This list" }
        }
    }
}
