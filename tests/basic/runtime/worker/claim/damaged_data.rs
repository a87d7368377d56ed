//! A queue or an entry that cannot be read stops no other task.

#[cfg(feature = "standard")]
mod redis_only {
    use dtq_tests::{TIMEOUT, WorkerFixture, World, queue, task};

    use crate::handler::functions::gives_seven;

    #[tokio::test(flavor = "multi_thread")]
    async fn one_queue_that_cannot_be_read_holds_up_no_other() {
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        let _: () = w.server().command(&["MSET", "dtq:{broken}:priorities", "5", "dtq:{broken}:p5", "not a stream"]);
        let worker = fixture.worker_with(WorkerFixture::config().queues([queue("broken"), queue("default")])).await;
        assert_eq!(gives_seven::enqueue().on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap(), 7);
        worker.stop().await;
    }

    #[tokio::test]
    async fn one_unreadable_entry_does_not_spoil_a_claim() {
        let w = World::redis().await;
        w.enqueue(task("first")).await;
        let _: String = w.server().command(&["XADD", "dtq:{default}:p5", "*", "a", "{}", "options", "garbage"]);
        w.enqueue_many(5, || task("good")).await;
        assert_eq!(w.claim(10).await.len(), 6);
    }
}
