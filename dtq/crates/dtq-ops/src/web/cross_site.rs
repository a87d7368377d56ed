//! Refuses writes that a page of another site makes a browser send (CSRF).

use axum::extract::Request;
use axum::http::uri::Authority;
use axum::middleware::Next;
use axum::response::Response;

use super::errors::HttpError;

pub(super) async fn reject_cross_site_writes(request: Request, next: Next) -> Result<Response, HttpError> {
    if !request.method().is_safe() && is_cross_site(&request) {
        let remedy = "a reverse proxy must pass on the Host header, including the port, or send it as X-Forwarded-Host";
        return Err(HttpError::forbidden(format!("cross-site requests may not make changes; {remedy}")));
    }
    Ok(next.run(request).await)
}

fn is_cross_site(request: &Request) -> bool {
    let header = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
    // Browsers send this header only over HTTPS and to localhost.
    if let Some(site) = header("sec-fetch-site") {
        return !matches!(site, "same-origin" | "none");
    }
    // A write with neither header is not from a browser.
    let Some(origin) = header("origin") else { return false };
    let Some((_, origin)) = origin.split_once("://") else { return true };
    // A page of another site could set `X-Forwarded-Host` only if CORS permitted it.
    let forwarded = header("x-forwarded-host").and_then(|hosts| hosts.split(',').next());
    let hosts = [header("host"), forwarded, request.uri().authority().map(Authority::as_str)];
    !hosts.into_iter().flatten().any(|host| host.eq_ignore_ascii_case(origin))
}
