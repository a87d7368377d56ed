//! Several processes on one SQLite file, some of which are killed during a write.

use std::collections::HashSet;
use std::time::Duration;

use dtq_tests::{ProgramFixture, Role, StoreClient, TIMEOUT, World, assert_sound, eventually, lasting, sized};

use super::troubles;

/// Several worker processes, a producer that enqueues all the time, and a reader.
async fn share(processes: usize) {
    let w = World::sqlite().await;
    let fixture = ProgramFixture::new(&w);
    let mut workers = Vec::new();
    for _ in 0..processes {
        workers.push(fixture.worker(&["--concurrency", "8"]).await);
    }
    let tasks = sized(800, 2000);
    let done = tokio::sync::Notify::new();
    let looks = async {
        let mut looks = 0;
        while tokio::time::timeout(Duration::from_millis(20), done.notified()).await.is_err() {
            fixture.client.queue("default").stats().await.unwrap();
            looks += 1;
        }
        looks
    };
    let produce = async {
        let mut handles = Vec::new();
        for step in 0..tasks as u64 / 10 {
            handles.extend(fixture.naps(step * 10, 10, 0).await);
        }
        for handle in &handles {
            handle.result(TIMEOUT).await.unwrap();
        }
        done.notify_one();
    };
    // Each call has its own time limit. The total time depends on how busy the machine is.
    let (looks, ()) = tokio::join!(looks, produce);
    assert!(looks > tasks / 200);
    let reports = fixture.reports();
    assert_eq!((reports.len(), reports.iter().collect::<HashSet<_>>().len()), (tasks, tasks), "each once");
    for program in &workers {
        assert_eq!(troubles(program), [""; 0]);
    }
    assert_eq!(fixture.client.queue("default").stats().await.unwrap().unfinished(), 0);
    assert!(std::fs::metadata(w.file().with_file_name("dtq.db-wal")).unwrap().len() < 32 << 20, "the log is bounded");
    assert_sound(&w.file());
}

#[tokio::test(flavor = "multi_thread")]
async fn two_processes_run_each_task_once() {
    share(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn eight_processes_run_each_task_once() {
    share(8).await;
}

/// Producers and workers that are killed repeatedly while they write.
#[tokio::test(flavor = "multi_thread")]
async fn processes_killed_in_the_midst_of_writes_leave_a_sound_file_with_every_accepted_task() {
    let w = World::sqlite().await;
    let fixture = ProgramFixture::new(&w);
    let mut accepted = Vec::new();
    let mut random = 1_u64;
    for _ in 0..sized(4, 12) {
        let worker = fixture.worker(&["--lease", "500ms"]).await;
        let naps = fixture.naps(0, 30, 1).await;
        let mut producer = StoreClient::start(&w, Role::Produce);
        accepted.extend((0..5).map(|_| producer.next_report().expect("another task")));
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        lasting(Duration::from_micros(random >> 48)).await;
        worker.kill();
        accepted.extend(producer.kill());
        accepted.extend(naps.iter().map(|handle| handle.id().to_string()));
        assert_sound(&w.file());
    }
    for id in &accepted {
        assert!(fixture.client.get(&id.parse().unwrap()).await.unwrap().is_some(), "{id} was accepted");
    }
    let _last = fixture.worker(&["--lease", "500ms"]).await;
    eventually("nothing is left", || async {
        (fixture.client.queue("default").stats().await.unwrap().unfinished() == 0).then_some(())
    })
    .await;
    assert_sound(&w.file());
}
