//! Tests of the worker: `cargo test -p service-worker`.

use dtq::prelude::*;
use dtq::testing::Interruptions;
use dtq_tests::PostgresServer;
use service_tasks::{Contact, database, grant_trial, onboard, report_failure, send_email, send_webhook};
use sqlx::PgPool;

/// Sets the worker up for tasks that do not use the database.
fn set_up(t: &TestApp) {
    t.setup(|app| crate::set_up(app, PgPool::connect_lazy("postgres://unused.invalid").unwrap()));
}

fn contact(host: &str) -> Contact {
    Contact {
        email: Secret::new("ada@example.org".into()),
        webhook_url: Secret::new(format!("https://{host}/hook?token=t0ps3cret")),
        signing_key: Secret::new("k3y".into()),
    }
}

#[dtq::test]
async fn an_event_waits_for_the_retry_of_the_previous_one(t: &TestApp) {
    set_up(t);
    let created = send_webhook::enqueue(7, contact("flaky.example"), "invoice.created".into()).await.unwrap();
    let paid = send_webhook::enqueue(7, contact("flaky.example"), "invoice.paid".into()).await.unwrap();

    let drained = t.run_to_end().await;
    drained.assert_all_succeeded();
    let order: Vec<_> = drained.attempts().iter().map(|attempt| &attempt.id).collect();
    assert_eq!(order, [created.id(), created.id(), paid.id(), paid.id()]);
}

#[dtq::test]
async fn each_customer_receives_at_most_five_events_in_a_second(t: &TestApp) {
    set_up(t);
    for customer in [7, 7, 8] {
        send_webhook::enqueue(customer, contact("ada.example"), "invoice.paid".into()).await.unwrap();
    }

    t.drain().await.assert_ran::<send_webhook>(2);
    t.advance("199ms").await;
    t.drain().await.assert_nothing_ran();
    t.advance("1ms").await;
    t.drain().await.assert_ran::<send_webhook>(1);
}

#[dtq::test]
async fn a_failed_webhook_is_reported_without_its_token(t: &TestApp) {
    set_up(t);
    send_webhook::enqueue(7, contact("gone.example"), "invoice.paid".into()).meta("request", "f3a9").await.unwrap();

    t.run_to_end().await.assert_ran::<send_webhook>(1).assert_ran::<report_failure>(1);
    let email = t.assert_enqueued::<send_email>(|a| a.to.expose() == "ada@example.org");
    assert_eq!(
        email.args.subject,
        "invoice.paid was not delivered: HTTP 410 from https://gone.example/hook?[redacted]"
    );
    assert_eq!(email.metadata.get("request"), Some("f3a9"));
}

#[dtq::test]
async fn a_new_customer_gets_tips_after_three_days(t: &TestApp) {
    set_up(t);
    t.mock::<grant_trial>(|_| Ok(()));
    onboard::enqueue(7, Secret::new("ada@example.org".into())).await.unwrap();

    t.drain().await.assert_ran::<send_email>(1);
    t.advance("3d").await;
    t.drain().await.assert_all_succeeded().assert_ran::<send_email>(1);
}

#[tokio::test]
async fn the_trial_is_granted_once_wherever_its_task_is_interrupted() {
    let server = PostgresServer::start().unwrap();
    let pool = database::migrate(&server.url()).await.unwrap();
    sqlx::query("INSERT INTO customers VALUES (7, '', '', '', 0)").execute(&pool).await.unwrap();

    let test = async |t: &TestApp| {
        sqlx::query("UPDATE customers SET credits = 0").execute(&pool).await.unwrap();
        t.state(pool.clone());
        grant_trial::enqueue(7).await.unwrap();

        t.drain().await.assert_all_succeeded();
        let credits: i64 = sqlx::query_scalar("SELECT credits FROM customers").fetch_one(&pool).await.unwrap();
        assert_eq!(credits, 50);
    };
    Interruptions::new().postgres(server.url()).run(test).await;
}

#[test]
fn the_tasks_stay_compatible() {
    dtq::testing::assert_snapshot("tasks.snapshot.json");
}

#[dtq::test]
async fn an_email_outlasts_an_outage_of_a_day(t: &TestApp) {
    set_up(t);
    t.mock::<send_email>(|_| Err("the provider is down".into()));
    send_email::enqueue(Secret::new("ada@example.org".into()), "Welcome".into()).await.unwrap();
    for _ in 0..24 * 6 {
        t.drain().await.assert_ran::<send_email>(1);
        t.advance("10m").await;
    }

    t.mock::<send_email>(|_| Ok(()));
    t.drain().await.assert_all_succeeded().assert_ran::<send_email>(1);
}
