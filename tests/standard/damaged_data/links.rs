//! Damage to the data that connects one task to another.

use dtq::store::{HistoryCursor, TaskAction};
use dtq::types::{OnDeadLetter, Status};
use dtq_tests::{World, task};

use super::overwrite::{ROOT, place};
use super::run_to_the_end;
use super::scenes::waiting_for_step;

const DAMAGED: [&str; 4] = ["{", "7", "[7]", r#"{"queue":7}"#];

#[tokio::test]
async fn a_link_on_sqlite_cannot_become_unreadable() {
    let w = &World::sqlite().await;
    let (workflow, _) = waiting_for_step(w, task("workflow"), task("step")).await;
    for column in ["number", "part"] {
        for value in [-1, i64::MAX] {
            w.tables().execute(&format!("UPDATE OR IGNORE steps SET {column} = {value}"));
        }
    }
    assert_eq!(run_to_the_end(w).await.deliveries_of(&workflow), 1);
}

#[tokio::test]
async fn a_damaged_link_fails_only_its_step() {
    let w = &World::redis().await;
    for text in DAMAGED {
        let (workflow, _) = waiting_for_step(w, task("workflow"), task("step").queue("other")).await;
        w.server().command::<()>(&["HSET", &format!("{ROOT}steps:{}", place(&workflow)), "0", text, text, text]);
        assert!(w.store().unfinished_steps(&workflow).await.unwrap().is_empty());
        assert_eq!(run_to_the_end(w).await.deliveries_of(&workflow), 1);
        let history = w.store().history(&workflow, &HistoryCursor::default()).await.unwrap();
        assert!(format!("{history:?}").contains("the link to its task is damaged"), "{history:?}");
    }
}

#[tokio::test]
async fn a_workflow_finishes_despite_a_damaged_waiter_and_damaged_orphans() {
    let w = &World::redis().await;
    for (n, text) in DAMAGED.into_iter().enumerate() {
        let step = || task("step").key(n.to_string().as_str());
        waiting_for_step(w, task("creator"), step()).await;
        let (workflow, shared) = waiting_for_step(w, task("waiter"), step()).await;
        let waiters = format!("{ROOT}waiters:{}", place(&shared));
        assert_eq!(w.server().command::<u32>(&["DEL", &waiters]), 1);
        w.server().command::<()>(&["SADD", &waiters, text]);
        w.server().command::<()>(&["HSET", &format!("{ROOT}flow:{}", place(&workflow)), "orphans", text]);
        assert_eq!(run_to_the_end(w).await.deliveries_of(&workflow), 1);
    }
}

#[tokio::test]
async fn a_group_with_a_damaged_hold_continues_after_a_discard() {
    let w = &World::redis().await;
    for text in DAMAGED {
        let hook = || task("hook").ordered("tenant", OnDeadLetter::Hold);
        let letter = w.create_as(Status::DeadLettered, hook()).await.id;
        let next = w.enqueue(hook()).await;
        w.server().command::<()>(&["HSET", &format!("{ROOT}holds"), &place(&letter), text]);
        assert_eq!(w.limits().await.held_groups[0].dead_letter, letter);
        w.act_on(&letter, TaskAction::Discard).await;
        assert_eq!(run_to_the_end(w).await.deliveries_of(&next), 1);
    }
}
