//! The login page, which exchanges a key for a session.

use std::sync::Arc;

use axum::extract::{RawQuery, State};
use axum::http::header::{ORIGIN, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use bytes::Bytes;
use maud::html;

use super::fields::Fields;
use super::layout::Page;
use super::parts::head;
use crate::diagnostics::finding::Level;
use crate::web::access::Authenticator;
use crate::web::errors::HttpError;
use crate::web::sessions::{LIFETIME, SESSION_COOKIE};
use crate::web::{Role, Site};

/// With `Lax`, a link in an alert opens the page. Without `Path`, the cookie belongs to the prefix of the dashboard.
const ATTRIBUTES: &str = "HttpOnly; SameSite=Lax";

/// The maximum size of the login form in bytes. It is small because anyone can send one.
pub(super) const MAX_FORM: usize = 64 * 1024;

pub(super) async fn show(State(site): State<Arc<Site>>, RawQuery(query): RawQuery) -> Response {
    let query = query.unwrap_or_default();
    let fields = Fields::read(query.as_bytes());
    let headline = match site.authenticator {
        Authenticator::Application(_) => return Redirect::to(&fields.back()).into_response(),
        // A link stays in a browser's history, so only a key that ends with its server may be in one.
        Authenticator::Generated(_) if !fields.text("key").is_empty() => {
            return log_in(State(site), HeaderMap::new(), query.into()).await;
        }
        _ if fields.text("after") == "form" => "Your session has ended, so nothing was changed.",
        Authenticator::Generated(_) => "Open the link that the server has logged at its start.",
        Authenticator::Keys(_) => "Log in with your API key.",
    };
    page(&site, Level::Ok, headline, &fields).render(&site, None).into_response()
}

pub(super) async fn log_in(State(site): State<Arc<Site>>, headers: HeaderMap, form: Bytes) -> Response {
    let fields = Fields::read(&form);
    let Some(key) = site.authenticator.key(fields.text("key")).filter(|key| key.access.require(Role::READERS).is_ok())
    else {
        let page = page(&site, Level::Problem, "This key is unknown, or may only enqueue tasks.", &fields);
        return Page { status: StatusCode::FORBIDDEN, ..page }.render(&site, None).into_response();
    };
    let session = match site.start_session(key).await {
        Ok(session) => session,
        Err(error) => {
            let page = Page::from_store_error(&site, &error, key.access.role());
            return Page { is_live: false, ..page }.render(&site, None).into_response();
        }
    };

    let is_https = headers.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
    let secure = if is_https { "; Secure" } else { "" };
    let cookie = format!("{SESSION_COOKIE}={session}; {ATTRIBUTES}; Max-Age={}{secure}", LIFETIME.as_secs());
    ([(SET_COOKIE, cookie)], Redirect::to(&fields.back())).into_response()
}

/// Ends the session. The browser loses its cookie even if the store fails, because the visitor may be about to leave
/// it.
pub(super) async fn log_out(State(site): State<Arc<Site>>, headers: HeaderMap) -> Response {
    let cleared = [(SET_COOKIE, format!("{SESSION_COOKIE}=; {ATTRIBUTES}; Max-Age=0"))];
    let Err(error) = site.end_session(&headers).await else { return (cleared, Redirect::to("login")).into_response() };

    tracing::warn!(error = error.to_string(), "dashboard session could not be ended; it stays valid until it expires");
    let error = HttpError::unavailable(
        "this browser is logged out, but the store did not confirm the end of the session, so a copy of its cookie may \
         stay valid until it expires; to end it sooner, replace the API key",
    );
    (cleared, Page { is_live: false, ..error.into() }.render(&site, None)).into_response()
}

fn page(site: &Site, level: Level, headline: &str, fields: &Fields) -> Page {
    let main = html! {
        (head(level, headline, html! {}, html! {}))
        div.filter {
            label for="key" { "Key" }
            form #login method="post" action="login" {
                input #key name="key" type="password" autocomplete="current-password" required autofocus;
                input type="hidden" name="back" value=(fields.back());
            }
            div.actions { button.primary form="login" { "Log in" } }
            span { "New key" }
            p { code { (site.program) " serve key NAME --role operate" } }
        }
    };
    Page { is_live: false, ..Page::new("", "Log in", main) }
}
