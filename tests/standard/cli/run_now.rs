//! `run-now`.

use dtq::types::Status;
use dtq_tests::task;

use super::*;

async fn a_task_is_run_now_by_its_key(w: &World) {
    let id = w.create_as(Status::Retrying, task("charge").key("order-17")).await.id;
    assert_eq!(ProgramFixture::new(w).stdout(&["run-now", "--key", "order-17"]), format!("{id}: queued\n"));
    assert_eq!(w.status(&id).await, Status::Queued);
}

on_all_stores! {
    a_task_is_run_now_by_its_key,
}
