//! The instructions that the Redis server executes for a task, counted with callgrind. They decide how far one queue scales, and
//! hardly depend on the load of the machine. Explain a higher limit in the commit message.

use std::path::Path;
use std::time::Duration;

use dtq::store::redis::{RedisOptions, RedisStore};
use dtq::store::{Claim, Settlement, TaskStore, Transition};
use dtq::types::NewTask;
use dtq_tests::{RedisServer, ServerConfig, claim_request, eventually, failure, task};

const TASKS: usize = 4096;
const ENQUEUE_SIZE: usize = 128;
const CLAIM_SIZE: usize = 64;
const PAYLOAD_SIZE: usize = 183;

/// Returns the instructions for one task: the difference between a short and a long run, which both include the server's start.
async fn per_task(run: impl AsyncFn(&RedisServer, usize)) -> u64 {
    let count = async |tasks| {
        let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("extended/instructions/callgrind.sh");
        let server = ServerConfig::default().program(program).start().unwrap();
        run(&server, tasks).await;
        // The server exits without a reply.
        let _ = server.try_command::<()>(&["SHUTDOWN", "NOSAVE"]);
        eventually("callgrind has written its count", || async {
            let report = std::fs::read_to_string(server.dir().join("callgrind.out")).ok()?;
            report.strip_suffix('\n')?.rsplit_once("\ntotals: ")?.1.parse::<u64>().ok()
        })
        .await
    };
    (count(ENQUEUE_SIZE + TASKS).await - count(ENQUEUE_SIZE).await) / TASKS as u64
}

/// Enqueues, claims and settles tasks. `new_task` and `transition` get the number of the task.
async fn with_dtq(new_task: fn(usize) -> NewTask, transition: fn(usize) -> Transition) -> u64 {
    per_task(async |server, tasks| {
        let options = RedisOptions::default().response_timeout(Duration::from_secs(120));
        let store = RedisStore::connect(&server.url(), options).unwrap();
        for first in (0..tasks).step_by(ENQUEUE_SIZE) {
            store.enqueue((first..first + ENQUEUE_SIZE).map(new_task).collect()).await.unwrap();
        }
        for first in (0..tasks).step_by(CLAIM_SIZE) {
            // The search for lost tasks runs twice a second, so its share would depend on the speed of the machine.
            let claim = Claim { reclaim_until: None, ..claim_request(CLAIM_SIZE) };
            let deliveries = store.claim(claim).await.unwrap().deliveries;
            assert_eq!(deliveries.len(), CLAIM_SIZE);
            let settlement = |(delivery, number)| Settlement { delivery, transition: transition(number) };
            store.settle(deliveries.into_iter().zip(first..).map(settlement).collect()).await.unwrap();
        }
    })
    .await
}

/// Adds, reads, acknowledges and deletes stream entries. The limits are multiples of this, so that they apply to any build of
/// the server.
async fn with_bare_commands() -> u64 {
    type Entries = Vec<(String, redis::Value)>;
    per_task(async |server, tasks| {
        let mut connection = server.connection().unwrap();
        server.command::<()>(&["XGROUP", "CREATE", "s", "g", "0", "MKSTREAM"]);
        for _ in 0..tasks / ENQUEUE_SIZE {
            let mut batch = redis::pipe();
            for _ in 0..ENQUEUE_SIZE {
                batch.cmd("XADD").arg(&["s", "*", "charge", &payload()]);
            }
            batch.exec(&mut connection).unwrap();
        }
        for _ in 0..tasks / CLAIM_SIZE {
            let mut read = redis::cmd("XREADGROUP");
            read.arg(&["GROUP", "g", "c", "COUNT", &CLAIM_SIZE.to_string(), "STREAMS", "s", ">"]);
            let ((_, entries),): ((String, Entries),) = read.query(&mut connection).unwrap();
            let ids: Vec<_> = entries.into_iter().map(|(id, _)| id).collect();
            redis::pipe()
                .cmd("XACK")
                .arg(&["s", "g"])
                .arg(&ids)
                .cmd("XDEL")
                .arg("s")
                .arg(&ids)
                .exec(&mut connection)
                .unwrap();
        }
    })
    .await
}

fn payload() -> String {
    "7".repeat(PAYLOAD_SIZE)
}

/// The task in the README.
fn charge(_: usize) -> NewTask {
    task("charge").timeout(Duration::from_secs(30)).payload(payload()).build()
}

/// Tasks with three names, each with its own trace context.
fn mixed(number: usize) -> NewTask {
    let mut task = charge(number);
    task.task = ["charge", "ship", "notify"][number % 3].into();
    task.metadata.insert("traceparent", format!("00-{number:032x}-{number:016x}-01"));
    task
}

/// Results, and two failures in each claim.
fn mostly_results(number: usize) -> Transition {
    match number % 32 {
        7 => Transition::Retry { delay: Duration::from_secs(3600), failure: failure("the gateway is busy") },
        _ => Transition::Succeeded { result: Some(number.to_string().into()) },
    }
}

#[tokio::test]
async fn a_task_takes_few_more_instructions_than_bare_stream_commands() {
    let bare = with_bare_commands().await;
    let workloads = [
        ("the task in the README", with_dtq(charge, |_| Transition::Succeeded { result: None }).await, 2.85),
        ("mixed tasks", with_dtq(mixed, mostly_results).await, 4.2),
    ];
    let ratio = |instructions| instructions as f64 / bare as f64;
    for (name, instructions, _) in workloads {
        eprintln!(
            "{name}: {instructions} instructions, {:.2} times the {bare} of bare stream commands",
            ratio(instructions)
        );
    }
    for (name, instructions, limit) in workloads {
        assert!(
            ratio(instructions) <= limit,
            "{name}: the limit is {limit} times the instructions of bare stream commands"
        );
    }
}
