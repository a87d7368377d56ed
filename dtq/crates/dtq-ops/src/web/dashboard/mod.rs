//! The dashboard: HTML pages that work without a script.
//!
//! A request becomes a [`Visit`]. A function in `pages/` turns it into a [`Page`], and `layout.rs` adds header and
//! footer. Forms are sent to `actions.rs` and `bulk.rs`.
//!
//! All pages have paths of one segment, such as `queue?name=high`. So their links are relative, and work under any
//! prefix.

mod actions;
mod bulk;
mod charts;
mod fields;
mod findings;
mod forms;
mod groups;
mod layout;
mod login;
mod pages;
mod parts;
mod timeline;
mod visit;

use std::sync::Arc;

use axum::Router;
use axum::extract::{DefaultBodyLimit, OriginalUri};
use axum::http::{HeaderName, StatusCode, header};
use axum::middleware::map_response;
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{MethodRouter, get, post};
use bytes::Bytes;
use layout::Page;
use visit::Visit;

use super::errors::HttpError;
use super::snapshot::Cache;
use super::{Role, Site};

/// The headers of all responses. The policy permits no inline script or style, and no frame around a page.
const HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

/// What the dashboard keeps between requests.
#[derive(Default)]
pub(super) struct Dashboard {
    /// The name of the installation, such as `production`.
    pub(super) label: String,
    /// Recent pages by link and role.
    pages: Cache<(String, Role), (StatusCode, Html<Bytes>)>,
    events: pages::activity::LatestEvents,
}

pub(super) fn routes() -> Router<Arc<Site>> {
    Router::new()
        .route("/", get(home))
        .route("/overview", page(pages::overview::show))
        .route("/queue", page(pages::queue::show))
        .route("/failures", page(pages::failures::show))
        .route("/tasks", page(pages::tasks::show))
        .route("/task", page(pages::task::show))
        .route("/workers", page(pages::workers::show))
        .route("/schedules", page(pages::schedules::show_all))
        .route("/schedule", page(pages::schedules::show_one))
        .route("/activity", page(pages::activity::show))
        .route("/search", get(async |visit: Visit| or_error_page(&visit, pages::search::find(&visit).await)))
        .route("/download", get(async |visit: Visit| or_error_page(&visit, pages::task::download(&visit).await)))
        .route("/watch", get(pages::task::watch))
        .route("/act", form(actions::apply))
        .route("/bulk", form(bulk::apply))
        .route("/login", get(login::show).post(login::log_in).layer(DefaultBodyLimit::max(login::MAX_FORM)))
        .route("/logout", post(login::log_out))
        .route("/dtq.css", asset("text/css", include_str!("assets/dtq.css")))
        .route("/dtq.js", asset("text/javascript", include_str!("assets/dtq.js")))
        .route("/icon.svg", asset("image/svg+xml", include_str!("assets/icon.svg")))
        .route("/icon-failing.svg", asset("image/svg+xml", include_str!("assets/icon-failing.svg")))
        .route_layer(map_response(async |response: Response| (HEADERS, response)))
}

/// Leads from `/dtq` and from `/dtq/` to `/dtq/overview`.
async fn home(OriginalUri(uri): OriginalUri) -> Redirect {
    match uri.path().rsplit('/').next().unwrap_or_default() {
        "" => Redirect::to("overview"),
        prefix => Redirect::to(&format!("./{prefix}/overview")),
    }
}

/// Returns the route of a page. Visitors with the same role share it for two seconds.
fn page<F: Future<Output = Result<Page, HttpError>> + Send + 'static>(show: fn(Visit) -> F) -> MethodRouter<Arc<Site>> {
    get(move |visit: Visit| async move {
        let render = async { visit.render(show(visit.clone()).await.unwrap_or_else(Page::from)) };
        visit.site.dashboard.pages.get((visit.here.clone(), visit.access.role()), Box::pin(render)).await
    })
}

/// Returns the route of a form. The next page shows its effect.
fn form<F: Future<Output = Result<Response, HttpError>> + Send + 'static>(
    apply: fn(Visit) -> F,
) -> MethodRouter<Arc<Site>> {
    let submit = move |visit: Visit| async move {
        let response = apply(visit.clone()).await;
        visit.site.overviews.clear();
        visit.site.failures.clear();
        visit.site.snapshots.clear();
        visit.site.dashboard.pages.clear();
        or_error_page(&visit, response)
    };
    post(submit).get(async || Redirect::to("overview"))
}

fn or_error_page(visit: &Visit, result: Result<impl IntoResponse, HttpError>) -> Response {
    result.map_err(|error| visit.render(Page { is_live: false, ..error.into() })).into_response()
}

fn asset(content_type: &'static str, text: &'static str) -> MethodRouter<Arc<Site>> {
    get(move || async move { ([(header::CONTENT_TYPE, content_type)], text) })
}
