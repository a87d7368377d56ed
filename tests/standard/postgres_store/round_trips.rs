//! The round trips of a call do not grow with the number of its tasks. Once a second, a claim or an enqueue takes one more, for
//! the cleanup of its queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dtq::PostgresOptions;
use dtq::store::{
    ActionOutcome, BATCH, CancelMode, CancelStepsRequest, Claim, EnqueueOutcome, RequeueFrom, Settlement, TaskAction,
    TaskQuery, Transition,
};
use dtq::types::{Delivery, Lease, NewTask, OnDeadLetter, Status, WorkflowStep};
use dtq_tests::{LEASE, TaskBuilder, World, claim_request, failure, queue, task};

use super::{KINDS, Kind};
use crate::workflow_requests::first_advance;

struct Counted {
    w: World,
    round_trips: Arc<AtomicUsize>,
}

impl Counted {
    /// The queues and the worker exist already, because creating them takes further round trips.
    async fn new() -> Self {
        let (w, round_trips) = (World::postgres().await, Arc::<AtomicUsize>::default());
        let url = w.place();
        let w = w.through(&url, PostgresOptions::default().count_round_trips(round_trips.clone()));
        for name in ["default", "other"] {
            w.enqueue(task("first").queue(name)).await;
            w.succeed(&w.claim_one_of(name).await).await;
        }
        Self { w, round_trips }
    }

    async fn at_most<T>(&self, limit: usize, what: &str, call: impl Future<Output = T>) -> T {
        self.round_trips.store(0, Ordering::Relaxed);
        let output = call.await;
        let count = self.round_trips.load(Ordering::Relaxed);
        assert!((1..=limit).contains(&count), "{what} took {count} round trips; the limit is {limit}");
        output
    }

    async fn enqueue(&self, limit: usize, like: impl Fn(usize) -> TaskBuilder) {
        self.at_most(limit, "enqueue", self.w.enqueue_all((0..BATCH).map(|n| like(n).build()).collect())).await;
    }

    async fn claim(&self, limit: usize) -> Vec<Delivery> {
        let deliveries = self.at_most(limit, "claim", self.w.claim(BATCH)).await;
        assert_eq!(deliveries.len(), BATCH);
        deliveries
    }

    async fn settle(&self, limit: usize, deliveries: Vec<Delivery>, transition: Transition) {
        let settlements =
            deliveries.into_iter().map(|delivery| Settlement { delivery, transition: transition.clone() });
        self.at_most(limit, "settle", self.w.store().settle(settlements.collect())).await.unwrap();
    }

    async fn run(&self, claim: usize, settle: usize) {
        self.settle(settle, self.claim(claim).await, Transition::Succeeded { result: None }).await;
    }

    /// Starts a workflow in a queue, with steps in the default queue.
    async fn fan_out(&self, name: &str) -> Lease {
        let id = self.w.enqueue(task("flow").workflow().queue(name)).await;
        let lease = self.w.claim_one_of(name).await.lease;
        let step = |part| NewTask {
            step: Some(WorkflowStep { part: Some(part), ..WorkflowStep::new(id.clone(), 0) }),
            ..task("a").build()
        };
        let advance = first_advance(&lease, (0..).take(BATCH).map(step).collect());
        assert!(self.at_most(3, "advance", self.w.store().advance(advance)).await.unwrap());
        lease
    }
}

#[tokio::test]
async fn plain_tasks() {
    let counted = Counted::new().await;
    counted.enqueue(2, |_| task("a")).await;
    counted.run(3, 2).await;
}

#[tokio::test]
async fn tasks_with_keys() {
    let counted = Counted::new().await;
    let keyed = |n: usize| task("a").key(n.to_string()).unique(n.to_string());
    counted.enqueue(3, keyed).await;
    counted.enqueue(5, keyed).await;
    counted.run(3, 2).await;
}

#[tokio::test]
async fn grouped_tasks() {
    for groups in [1, 7, BATCH] {
        let counted = Counted::new().await;
        counted.enqueue(6, |n| task("a").group((n % groups).to_string())).await;
        counted.run(6, 2).await;
    }
}

#[tokio::test]
async fn ordered_tasks() {
    let counted = Counted::new().await;
    for _ in 0..2 {
        counted.enqueue(6, |n| task("a").ordered(&n.to_string(), OnDeadLetter::Hold)).await;
    }
    counted.run(7, 7).await;
    counted.enqueue(5, |_| task("a").ordered("one", OnDeadLetter::Hold)).await;
}

#[tokio::test]
async fn merged_calls() {
    let counted = Counted::new().await;
    for _ in 0..2 {
        counted.enqueue(5, |n| task("a").latest(n.to_string())).await;
    }
    counted.run(3, 6).await;
}

#[tokio::test]
async fn steps() {
    // The end of a step in another queue is repeated with both locks.
    for (name, settle) in [("default", 4), ("other", 6)] {
        let counted = Counted::new().await;
        counted.fan_out(name).await;
        counted.run(3, settle).await;
        let cancel = CancelStepsRequest {
            lease: counted.fan_out(name).await,
            numbers: None,
            reason: String::new(),
            mode: CancelMode::Normal,
        };
        counted.at_most(8, "cancel steps", counted.w.store().cancel_steps(cancel)).await.unwrap();
    }
}

#[tokio::test]
async fn retries_renewals_reclaims_and_actions() {
    let counted = Counted::new().await;
    let w = &counted.w;
    counted.enqueue(2, |_| task("a").max_attempts(9)).await;
    counted
        .settle(3, counted.claim(3).await, Transition::Retry { delay: Duration::ZERO, failure: failure("no") })
        .await;
    let deliveries = counted.claim(4).await;
    counted.at_most(2, "renew", w.renew(&deliveries.iter().map(|delivery| &delivery.lease).collect::<Vec<_>>())).await;

    w.advance(LEASE);
    let reclaimed =
        counted.at_most(8, "reclaim", w.claim_with(Claim { sweep: true, ..claim_request(BATCH) })).await.deliveries;
    counted.settle(2, reclaimed, Transition::Failed { failure: failure("no") }).await;
    let query = TaskQuery::new(queue("default"), Status::DeadLettered, BATCH);
    let letters = counted.at_most(4, "list", w.store().list(query)).await.unwrap().tasks;
    assert_eq!(letters.len(), BATCH);
    counted.at_most(3, "get", w.get(&letters[0].id)).await;
    counted
        .at_most(3, "purge", w.act(letters.into_iter().map(|letter| letter.id.into()).collect(), TaskAction::Purge))
        .await;
}

#[tokio::test]
async fn failures_expiry_and_actions_on_every_kind() {
    const LIMIT: usize = 8;
    let one_group: Kind = |_| task("a").ordered("one", OnDeadLetter::Hold);
    for (kind, like) in KINDS.into_iter().chain([("one group", one_group)]) {
        println!("{kind}");
        let counted = Counted::new().await;
        let w = &counted.w;
        let tasks = || (0..BATCH).map(|n| like(n).ttl(10 * LEASE).build()).collect();
        let ids: Vec<_> = w
            .enqueue_all(tasks())
            .await
            .into_iter()
            .map(|outcome| if let EnqueueOutcome::New(id) = outcome { id } else { panic!("{outcome:?}") })
            .collect();
        let act = async |action: TaskAction| {
            let targets = ids.iter().map(|id| id.clone().into()).collect();
            let outcomes = counted.at_most(LIMIT, action.audited_as().as_str(), w.act(targets, action)).await;
            assert!(outcomes.contains(&ActionOutcome::Done), "{outcomes:?}");
        };
        let claim = async |what| {
            counted
                .at_most(2 * LIMIT + 2, what, w.claim_with(Claim { sweep: true, ..claim_request(BATCH) }))
                .await
                .deliveries
        };
        let requeue = |from| TaskAction::requeue(from);
        let failed = || Transition::Failed { failure: failure("no") };

        act(TaskAction::Cancel { statuses: Vec::new(), force: false }).await;
        act(requeue(RequeueFrom::Unsuccessful)).await;
        counted.settle(LIMIT, claim("claim").await, Transition::Retry { delay: LEASE, failure: failure("no") }).await;
        act(TaskAction::RunNow).await;
        claim("claim").await;
        w.advance(LEASE);
        counted.settle(LIMIT, claim("reclaim").await, failed()).await;
        act(requeue(RequeueFrom::DeadLetters)).await;
        counted.settle(LIMIT, claim("claim").await, failed()).await;
        act(TaskAction::Discard).await;

        w.advance(Duration::from_secs(400 * 86_400));
        claim("cleanup").await;
        w.enqueue_all(tasks()).await;
        w.advance(10 * LEASE);
        assert!(claim("expiry").await.is_empty());
    }
}

#[tokio::test]
async fn a_claim_of_large_payloads_leaves_the_rest_for_the_next_one() {
    let counted = Counted::new().await;
    counted.w.enqueue_all(vec![task("a").payload(vec![b'1'; 1 << 20]).build(); 6]).await;
    for (count, more) in [(4, true), (2, false)] {
        let claimed = counted.at_most(4 + count, "claim", counted.w.claim_with(claim_request(BATCH))).await;
        let sizes: Vec<_> = claimed.deliveries.iter().map(|delivery| delivery.payload.len()).collect();
        assert_eq!((sizes, claimed.more), (vec![1 << 20; count], more));
    }
}
