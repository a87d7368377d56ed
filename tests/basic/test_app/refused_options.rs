//! An option that a step or a schedule would ignore is refused.

use dtq::prelude::*;
use dtq::{NewSchedule, Recurrence};

#[dtq::task]
async fn never_runs() {}

#[dtq::task]
async fn wants_a_dead_step(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(never_runs::enqueue().dead_letter(true)).await?)
}

#[dtq::test]
async fn a_step_cannot_become_a_dead_letter(t: &TestApp) {
    let workflow = wants_a_dead_step::enqueue().await.unwrap();
    t.run_to_end().await.assert_ran::<never_runs>(0);
    let record = workflow.record().await.unwrap().unwrap();
    assert!(record.last_failure().unwrap().message.contains("remove `.dead_letter(true)`"), "{record:?}");
}

#[dtq::task(timeout = "1h")]
async fn schedules_within_its_time(ctx: &Context) -> Option<String> {
    let daily = Recurrence::cron("0 7 * * *", "UTC").unwrap();
    NewSchedule::new("daily", daily, &never_runs::enqueue().within(ctx)).err().map(|error| error.to_string())
}

#[dtq::test]
async fn a_schedule_has_no_deadline(t: &TestApp) {
    schedules_within_its_time::enqueue().await.unwrap();
    let error = t.drain().await.results::<schedules_within_its_time>().remove(0).unwrap();
    assert!(error.contains("within is invalid"), "{error}");
}
