//! Tests of the API, which need no implementation of its tasks: `cargo test -p service-api`.

use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use axum::response::Response;
use dtq::prelude::*;
use dtq_tests::PostgresServer;
use service_tasks::{database, export_events, onboard, report_failure, send_webhook};
use tower::ServiceExt;

const ADA: &str = r#"{"email": "ada@example.org", "webhook_url": "https://ada.example/hook", "signing_key": "k3y"}"#;

/// Returns the API with an empty database, whose server stops when it is dropped.
async fn start() -> (TestApp, Router, PostgresServer) {
    let server = PostgresServer::start().unwrap();
    let pool = database::migrate(&server.url()).await.unwrap();
    let t = TestApp::postgres(&server.url()).await;
    let router = crate::router(t.client().clone(), pool);
    (t, router, server)
}

async fn send(router: &Router, method: &str, path: &str, body: &'static str) -> Response {
    let request = Request::builder().method(method).uri(path).header("content-type", "application/json");
    router.clone().oneshot(request.body(Body::from(body)).unwrap()).await.unwrap()
}

#[tokio::test]
async fn a_sign_up_starts_the_onboarding_with_the_request_id() {
    let (t, router, _server) = start().await;
    let response = send(&router, "PUT", "/customers/7", ADA).await;
    assert_eq!(response.status(), StatusCode::CREATED);

    let call = t.assert_enqueued::<onboard>(|a| a.email.expose() == "ada@example.org");
    assert_eq!(call.metadata.get("request").unwrap(), response.headers()["x-request-id"]);
}

#[tokio::test]
async fn a_second_sign_up_starts_no_second_onboarding() {
    let (t, router, _server) = start().await;
    t.mock::<onboard>(|_| Ok(()));
    send(&router, "PUT", "/customers/7", ADA).await;
    assert_eq!(send(&router, "PUT", "/customers/7", ADA).await.status(), StatusCode::CONFLICT);
    t.drain().await.assert_ran::<onboard>(1);
}

#[tokio::test]
async fn an_event_for_an_unknown_customer_is_rejected() {
    let (t, router, _server) = start().await;
    let response = send(&router, "POST", "/customers/7/events", "invoice.paid").await;
    assert_eq!(response.status(), StatusCode::NOT_FOUND);
    t.assert_not_enqueued::<send_webhook>(|_| true);
}

#[tokio::test]
async fn an_event_becomes_a_webhook() {
    let (t, router, _server) = start().await;
    t.mock::<onboard>(|_| Ok(()));
    t.mock::<send_webhook>(|_| Ok(()));
    send(&router, "PUT", "/customers/7", ADA).await;
    send(&router, "POST", "/customers/7/events", "invoice.paid").await;

    t.drain().await.assert_all_succeeded().assert_ran::<send_webhook>(1);
    t.assert_enqueued::<send_webhook>(|a| a.customer == 7 && a.event == "invoice.paid");
    t.assert_not_enqueued::<report_failure>(|_| true);
}

#[tokio::test]
async fn closing_an_account_cancels_only_its_own_tasks() {
    let (t, router, _server) = start().await;
    t.mock::<onboard>(|_| Ok(())).mock::<export_events>(|a| Ok(format!("events of {}", a.customer)));
    for customer in ["/customers/7", "/customers/8"] {
        send(&router, "PUT", customer, ADA).await;
        send(&router, "POST", &format!("{customer}/exports"), "").await;
    }
    send(&router, "DELETE", "/customers/7", "").await;
    assert_eq!(t.drain().await.assert_ran::<onboard>(1).results::<export_events>(), ["events of 8"]);
}
