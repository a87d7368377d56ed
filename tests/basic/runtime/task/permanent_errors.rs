//! Permanent errors and `permanent_if`.

use std::fmt;

use dtq::prelude::*;
use dtq::types::{ErrorKind, Status};
use dtq_tests::{WorkerFixture, World, failures, on_all_stores};

/// Why a payment failed.
#[derive(Debug)]
enum Declined {
    Stolen,
    Busy,
}

impl fmt::Display for Declined {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_final() { "the card is stolen" } else { "the bank is busy" })
    }
}

impl std::error::Error for Declined {}

impl Declined {
    fn is_final(&self) -> bool {
        matches!(self, Self::Stolen)
    }
}

#[dtq::task(backoff = fixed("10m"), max_attempts = 3, permanent_if = Declined::is_final)]
async fn charges_by_rule(stolen: bool) -> Result<u8, Declined> {
    Err(if stolen { Declined::Stolen } else { Declined::Busy })
}

/// The rule gets the original error, and takes precedence over the retry that the error requests.
fn is_not_found(error: &TaskError) -> bool {
    error.to_string().contains("not found")
}

#[dtq::task(backoff = fixed("10m"), max_attempts = 3, permanent_if = is_not_found)]
fn looks_up_by_rule(row: String) -> Result<(), TaskError> {
    Err(TaskError::with_backoff(std::time::Duration::from_secs(60), format!("{row} not found")))
}

#[dtq::task(permanent_if = is_not_found)]
fn cancels_despite_the_rule() -> Result<(), TaskError> {
    Err(TaskError::cancel("not found"))
}

#[derive(Debug, thiserror::Error)]
enum ImportError {
    #[error(transparent)]
    Marked(#[from] dtq::ClassifiedError),
}

fn parse_row(row: &str) -> Result<u8, ImportError> {
    Ok(row.parse().permanent()?)
}

#[dtq::task(backoff = fixed("10m"))]
fn imports_through_wrappers(row: String) -> anyhow::Result<u8> {
    anyhow::Context::context(parse_row(&row), "row 7")
}

async fn an_error_of_which_the_rule_says_so_fails_at_once(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = charges_by_rule::enqueue(true).on(&fixture.client).await.unwrap();
    let record = fixture.reaches(&handle, Status::DeadLettered).await;
    assert_eq!(failures(&record), [(1, ErrorKind::Permanent, "the card is stolen")]);
    let handle = looks_up_by_rule::enqueue("row 7".to_owned()).on(&fixture.client).await.unwrap();
    let record = fixture.reaches(&handle, Status::DeadLettered).await;
    assert_eq!(failures(&record), [(1, ErrorKind::Permanent, "row 7 not found")]);
    let handle = cancels_despite_the_rule::enqueue().on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;
    worker.stop().await;
}

async fn a_mark_is_found_inside_other_errors(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = imports_through_wrappers::enqueue("x".into()).on(&fixture.client).await.unwrap();
    let record = fixture.reaches(&handle, Status::DeadLettered).await;
    assert_eq!(failures(&record), [(1, ErrorKind::Permanent, "row 7: invalid digit found in string")]);
    worker.stop().await;
}

async fn any_other_error_is_retried(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = charges_by_rule::enqueue(false).on(&fixture.client).await.unwrap();
    let record = fixture.reaches(&handle, Status::Retrying).await;
    assert_eq!(failures(&record), [(1, ErrorKind::Error, "the bank is busy")]);
    worker.stop().await;
}

on_all_stores! {
    an_error_of_which_the_rule_says_so_fails_at_once,
    a_mark_is_found_inside_other_errors,
    any_other_error_is_retried,
}
