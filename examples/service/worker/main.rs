//! The service's worker. It implements the declared tasks. See `../README.md` for what to try.

mod network;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests;

use std::process::ExitCode;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Parser;
use dtq::prelude::*;
use network::{HttpError, Network};
use ring::hmac;
use service_tasks::{Contact, database, export_events, grant_trial, onboard, report_failure, send_email, send_webhook};
use sqlx::PgPool;

const DAY: Duration = Duration::from_secs(86_400);

/// The service's worker and its maintenance commands. They use the database at `DATABASE_URL`.
#[derive(Parser)]
enum Command {
    /// Apply the database migrations
    Migrate,
    /// Run and manage background tasks
    Jobs(dtq::Cli),
}

#[tokio::main]
async fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let url = database::url();
    Client::connect(&url)?.make_current()?;
    match Command::parse() {
        Command::Migrate => Ok(database::migrate(&url).await.map(|_| ExitCode::SUCCESS)?),
        Command::Jobs(jobs) => {
            let jobs = jobs.version(env!("CARGO_PKG_VERSION"));
            Ok(jobs.run(async move |app| PgPool::connect_lazy(&url).map(|pool| set_up(app, pool))).await)
        }
    }
}

fn set_up(app: &mut App, pool: PgPool) {
    app.state(pool);
    app.state(Network::default());
    app.redact_errors(without_query);
}

/// Removes the query string from the URL at the end of an error message, because it may contain a token.
fn without_query(message: &str) -> String {
    match message.split_once('?') {
        Some((before, _)) => format!("{before}?[redacted]"),
        None => message.to_owned(),
    }
}

/// The `Flow` makes this implementation a workflow. The API does not need to know that.
#[dtq::implement(onboard)]
async fn run_onboarding(flow: &Flow, customer: i64, email: Secret<String>) -> Result<(), TaskError> {
    flow.run(grant_trial::enqueue(customer)).await?;
    flow.run(send_email::enqueue(email.clone(), "Welcome".into())).await?;
    flow.sleep(3 * DAY).await;
    flow.run(send_email::enqueue(email, "Five tips for your first week".into())).await?;
    Ok(())
}

/// A task may run twice, but only one attempt can commit its completion, and with it the credits.
#[dtq::implement(grant_trial)]
async fn add_credits(ctx: &Context, #[state] pool: &PgPool, customer: i64) -> Result<(), TaskError> {
    let mut tx = pool.begin().await?;
    sqlx::query("UPDATE customers SET credits = credits + 50 WHERE id = $1").bind(customer).execute(&mut *tx).await?;
    ctx.complete_in(&mut tx, ()).await?;
    Ok(tx.commit().await?)
}

/// A real implementation uploads a file, and returns its address.
#[dtq::implement(export_events)]
async fn write_export(ctx: &Context, #[state] pool: &PgPool, customer: i64) -> Result<String, TaskError> {
    let select = sqlx::query_scalar("SELECT body FROM events WHERE customer = $1").bind(customer);
    let events: Vec<String> = select.fetch_all(pool).await?;
    let mut file = String::new();
    for (done, event) in (1_u32..).zip(&events) {
        // Stands in for slow work.
        tokio::time::sleep(Duration::from_millis(300)).await;
        if ctx.is_cancelled() {
            return Err("the export was interrupted".into());
        }
        file.extend([event, "\n"]);
        ctx.progress(f64::from(done) / events.len() as f64, format!("{done} of {} events", events.len()));
    }
    Ok(file)
}

/// A real implementation passes `to.expose()` to its email provider.
#[dtq::implement(send_email)]
async fn log_email(to: Secret<String>, subject: String) {
    tracing::info!(?to, subject, "email sent");
}

#[dtq::implement(send_webhook, permanent_if = HttpError::is_gone)]
async fn post_event(
    ctx: &Context,
    #[state] network: &Network,
    _customer: i64,
    contact: Contact,
    event: String,
) -> Result<(), HttpError> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, contact.signing_key.expose().as_bytes());
    let signature = BASE64_STANDARD.encode(hmac::sign(&key, event.as_bytes()));
    let headers = [("x-signature", signature.as_str()), ("x-request-id", ctx.meta("request").unwrap_or_default())];
    network.post(contact.webhook_url.expose(), &headers, &event).await
}

/// The email inherits the request id from this task, which inherits it from the failed webhook.
#[dtq::implement(report_failure)]
async fn email_customer(failed: FailedTask<send_webhook>) -> Result<(), TaskError> {
    let subject = format!("{} was not delivered: {}", failed.args.event, failed.error.message);
    send_email::enqueue(failed.args.contact.email, subject).await?;
    Ok(())
}
