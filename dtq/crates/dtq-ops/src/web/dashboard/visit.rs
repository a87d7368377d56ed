//! A request for a page or an action, after the check of the visitor's role.

use std::sync::Arc;

use axum::extract::{FromRequest, Request};
use axum::http::header::REFERER;
use axum::http::{Method, StatusCode};
use axum::response::{Html, IntoResponse, Redirect, Response};
use bytes::Bytes;
use dtq_core::store::StoreError;
use dtq_core::types::{QueueName, Timestamp};
use dtq_runtime::client::Client;

use super::fields::{Fields, link};
use super::layout::Page;
use super::results::{self, Refusal};
use crate::common::overview::{Overview, QueueState};
use crate::diagnostics::finding::{Finding, Kind, Level};
use crate::web::errors::HttpError;
use crate::web::extract::reject_query;
use crate::web::snapshot::Snapshot;
use crate::web::{Access, Role, Site};

/// The maximum size of a form in bytes.
const MAX_FORM: usize = 4 << 20;

/// A request of a visitor, with the state of the store.
#[derive(Clone)]
pub(super) struct Visit {
    pub(super) site: Arc<Site>,
    pub(super) access: Access,
    pub(super) snapshot: Arc<Snapshot>,
    /// The query of a page, or the content of a form.
    pub(super) fields: Fields,
    /// The link to the requested page, or to the page of the form.
    pub(super) here: String,
    /// What the action has done that has led to the page.
    pub(super) result: Option<&'static str>,
    /// Set if the page is shown because one of its forms was refused.
    pub(super) refusal: Option<Arc<Refusal>>,
}

impl FromRequest<Arc<Site>> for Visit {
    type Rejection = Response;

    async fn from_request(request: Request, site: &Arc<Site>) -> Result<Self, Response> {
        let refuse = |error: HttpError| Page::from(error).render(site, None).into_response();
        let (request, body) = request.into_parts();
        let is_form = request.method == Method::POST;
        let query = Fields::read(request.uri.query().unwrap_or_default().as_bytes());
        let (result, mut fields) = (results::sentence(query.text("result")), query.without("result"));
        let mut here = link(request.uri.path().trim_start_matches('/'), fields.iter());
        // `form` has the fields of a form that was not applied.
        let store_error = |error: StoreError, role, form: Option<&Fields>| {
            let page = Page::from_store_error(site, &error, role);
            let page = match form {
                Some(form) => page.after_form("Nothing was changed.", request.uri.path(), form),
                None => page,
            };
            page.render(site, None).into_response()
        };
        let read_form = async |body| {
            reject_query(&request)?;
            let form = axum::body::to_bytes(body, MAX_FORM).await;
            form.map(|form| Fields::read(&form))
                .map_err(|error| HttpError::invalid(format!("the form cannot be read: {error}")))
        };
        let access = match site.authenticator.authenticate(&request) {
            Ok(access) => access,
            Err(_) if site.authenticator.has_keys() => match site.session_access(&request).await {
                Ok(Some(access)) => access,
                Ok(None) if is_form => {
                    let page = request.headers.get(REFERER).and_then(|link| link.to_str().ok()?.rsplit('/').next());
                    let fields = [("back", page.unwrap_or_default()), ("after", "form")];
                    return Err(Redirect::to(&link("login", fields)).into_response());
                }
                Ok(None) => return Err(Redirect::to(&link("login", [("back", here.as_str())])).into_response()),
                // The visitor is still unknown, and so may not see the details of an error.
                Err(error) => {
                    let form = if is_form { read_form(body).await.ok() } else { None };
                    return Err(store_error(error, Role::Read, form.as_ref()));
                }
            },
            Err(error) => return Err(refuse(error)),
        };
        access.require(if is_form { &[Role::Operate] } else { Role::READERS }).map_err(refuse)?;
        if is_form {
            fields = read_form(body).await.map_err(refuse)?;
            here = fields.back();
        }
        // An action must not wait for the search for problems.
        let without_findings =
            |overview| Arc::new(Snapshot { overview, failures: Arc::default(), findings: Vec::new() });
        let snapshot = if is_form { site.overview().await.map(without_findings) } else { site.snapshot().await };
        let snapshot = snapshot.map_err(|error| store_error(error, access.role(), is_form.then_some(&fields)))?;
        Ok(Self { site: site.clone(), access, snapshot, fields, here, result, refusal: None })
    }
}

impl Visit {
    /// Returns a client whose actions have the visitor's name in the audit log.
    pub(super) fn client(&self) -> Client {
        self.site.client_for(&self.access)
    }

    /// Returns true if the visitor may see payloads and use buttons.
    pub(super) fn is_operator(&self) -> bool {
        self.access.role() == Role::Operate
    }

    pub(super) fn overview(&self) -> &Overview {
        &self.snapshot.overview
    }

    /// Returns the time of the data, by the store's clock.
    pub(super) fn now(&self) -> Timestamp {
        self.overview().now()
    }

    pub(super) fn queue(&self, name: &QueueName) -> Option<&QueueState> {
        self.overview().queues.iter().find(|queue| queue.name == *name)
    }

    /// Returns the findings of a queue, the most urgent first.
    pub(super) fn findings_of<'a>(&'a self, queue: &'a QueueName) -> impl Iterator<Item = &'a Finding> {
        self.snapshot.findings.iter().filter(move |finding| finding.queue.as_ref() == Some(queue))
    }

    /// Returns the problems and warnings of a queue, the most urgent first.
    pub(super) fn troubles_of<'a>(&'a self, queue: &'a QueueName) -> impl Iterator<Item = &'a Finding> {
        self.findings_of(queue).filter(|finding| finding.level < Level::Note)
    }

    /// Returns the most urgent problem or warning of a queue.
    pub(super) fn trouble_of<'a>(&'a self, queue: &'a QueueName) -> Option<&'a Finding> {
        self.troubles_of(queue).next()
    }

    /// Returns true if the failed attempts of a queue are a problem, so that its charts show them in red.
    pub(super) fn has_failing_tasks(&self, queue: &QueueName) -> bool {
        let kinds = [Kind::FailingVersion, Kind::FailingTask, Kind::DeadLetters];
        self.findings_of(queue).any(|finding| kinds.contains(&finding.kind))
    }

    /// Returns the link to this page with other values of some fields.
    pub(super) fn link_with(&self, changes: &[(&str, &str)]) -> String {
        let page = self.here.split('?').next().unwrap_or_default();
        let unchanged = self.fields.iter().filter(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
        link(page, unchanged.chain(changes.iter().copied()))
    }

    pub(super) fn render(&self, page: Page) -> (StatusCode, Html<Bytes>) {
        let notice = self.refusal.as_ref().and_then(|refusal| refusal.unshown()).or(self.result).map(str::to_owned);
        Page { notice, ..page }.render(&self.site, Some((&self.snapshot, self.access.role())))
    }
}
