//! `run-now`.

use dtq::types::Status;
use dtq_tests::task;

use super::*;

async fn a_task_is_run_now_by_its_key(w: &World) {
    let id = w.create_as(Status::Retrying, task("charge").key("order-17")).await.id;
    assert_eq!(ProgramFixture::new(w).stdout(&["run-now", "--key", "order-17"]), format!("{id}: queued\n"));
    assert_eq!(w.status(&id).await, Status::Queued);
}

async fn any_filter_is_enough_after_a_confirmation(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.create_as(Status::Retrying, task("charge")).await.id;
    for (arguments, remedy) in
        [(&["run-now", "--yes"][..], "with a filter"), (&["run-now", "--status", "retrying"], "--yes")]
    {
        let ended = fixture.dtq(arguments);
        assert!(ended.code == Some(2) && ended.err.contains(remedy), "{ended:?}");
    }
    assert_eq!(fixture.stdout(&["run-now", "--status", "retrying", "--yes"]), "1 queued\n");
    assert_eq!(w.status(&id).await, Status::Queued);
}

on_all_stores! {
    any_filter_is_enough_after_a_confirmation,
    a_task_is_run_now_by_its_key,
}
