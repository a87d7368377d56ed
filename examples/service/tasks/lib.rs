//! The task declarations and the database that the API and the worker share. The worker implements the tasks.

pub mod database;

use dtq::prelude::*;
use serde::{Deserialize, Serialize};

/// For tasks that call other people's servers. They outlast an outage of a day, and continue within ten minutes after
/// it.
const OUTBOUND: dtq::TaskPolicy = dtq::policy!(max_attempts = 170, backoff = exponential(cap = "10m"), timeout = "10s");

/// How to reach a customer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Contact {
    /// The email address, which is personal data.
    pub email: Secret<String>,
    /// The webhook URL, which may contain a token.
    pub webhook_url: Secret<String>,
    /// The key used to sign webhooks.
    pub signing_key: Secret<String>,
}

/// Gives a new customer trial credits and a welcome email, and sends tips three days later.
#[dtq::task]
pub async fn onboard(customer: i64, email: Secret<String>) -> Result<(), TaskError>;

/// Adds the trial credits to a customer's balance.
#[dtq::task]
pub async fn grant_trial(customer: i64) -> Result<(), TaskError>;

/// Returns a customer's events, one on each line. The result is available for a week.
#[dtq::task(group = "{customer}", group_concurrency = 1, retention = "7d")]
pub async fn export_events(customer: i64) -> Result<String, TaskError>;

/// Sends an email.
#[dtq::task(policy = OUTBOUND)]
pub async fn send_email(to: Secret<String>, subject: String);

/// Posts an event to a customer. Each customer receives its events in order, at most five per second.
#[dtq::task(
    policy = OUTBOUND,
    queue = "webhooks",
    group = "{customer}",
    ordered,
    group_rate = "5/s",
    on_failure = report_failure
)]
pub async fn send_webhook(customer: i64, contact: Contact, event: String) -> Result<(), TaskError>;

/// Notifies a customer that an event could not be delivered.
#[dtq::task(queue = "webhooks")]
pub async fn report_failure(failed: FailedTask<send_webhook>) -> Result<(), TaskError>;
