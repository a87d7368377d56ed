//! The instructions that the Redis server executes for a task, counted with callgrind. They decide how far one queue
//! scales, and hardly depend on the load of the machine. Explain a higher limit in the commit message.

use std::path::Path;
use std::time::Duration;

use dtq::store::redis::{RedisOptions, RedisStore};
use dtq::store::{
    Claim, Declaration, DeclaredLimits, ManifestPart, QueueManifest, Settlement, TaskStore, Transition, WorkerStore,
};
use dtq::types::limits::{GroupLimits, Rate};
use dtq::types::{Delivery, OnDeadLetter};
use dtq_tests::{DEFAULT, RedisServer, ServerConfig, TaskBuilder, claim_request, eventually, failure, queue, task};

const TASKS: usize = 2048;
const ENQUEUE_SIZE: usize = 128;
const CLAIM_SIZE: usize = 64;
const PAYLOAD_SIZE: usize = 183;
const SUCCESS: Transition = Transition::Succeeded { result: None };

/// Returns the instructions for one task: the difference between a short and a long run, which both include the
/// server's start.
async fn per_task(run: impl AsyncFn(&RedisServer, usize)) -> u64 {
    let count = async |tasks| {
        let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("extended/instructions/callgrind.sh");
        let server = ServerConfig::default().args(&["--appendonly", "no"]).program(program).start().unwrap();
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

/// Tasks of one kind. The functions get the number of the task or of the attempt.
struct Workload {
    name: &'static str,
    /// The multiple of bare stream commands that a task may take.
    limit: f64,
    new_task: fn(usize) -> TaskBuilder,
    transition: fn(usize, &Delivery) -> Transition,
    attempts: usize,
    /// The queue has other task names with groups and limits.
    is_shared: bool,
}

impl Workload {
    fn new(name: &'static str, limit: f64, new_task: fn(usize) -> TaskBuilder) -> Self {
        Self { name, limit, new_task, transition: |_, _| SUCCESS, attempts: 1, is_shared: true }
    }

    /// Enqueues, claims and settles tasks.
    async fn run(&self, server: &RedisServer, tasks: usize) {
        let options = RedisOptions::default().response_timeout(Duration::from_secs(120));
        let store = RedisStore::connect(&server.url(), options).unwrap();
        if self.is_shared {
            let limits = DeclaredLimits {
                concurrency: Some(8),
                rate: Some(Rate::per_second(100)),
                groups: Some(GroupLimits::default()),
                ..DeclaredLimits::default()
            };
            let manifest =
                QueueManifest { limits: vec![("export".into(), limits)], ..QueueManifest::new(queue(DEFAULT)) };
            store
                .declare(Declaration { manifest: "costs".into(), part: ManifestPart::Queue(manifest), stamp: None })
                .await
                .unwrap();
        }
        for first in (0..tasks).step_by(ENQUEUE_SIZE) {
            store
                .enqueue((first..first + ENQUEUE_SIZE).map(|number| (self.new_task)(number).build()).collect())
                .await
                .unwrap();
        }
        for first in (0..tasks * self.attempts).step_by(CLAIM_SIZE) {
            // The search for lost tasks runs twice a second, so its share would depend on the speed of the machine.
            let claim = Claim { reclaim_until: None, ..claim_request(CLAIM_SIZE) };
            let deliveries = store.claim(claim).await.unwrap().deliveries;
            assert_eq!(deliveries.len(), CLAIM_SIZE);
            let settlement =
                |(delivery, number)| Settlement { transition: (self.transition)(number, &delivery), delivery };
            store.settle(deliveries.into_iter().zip(first..).map(settlement).collect()).await.unwrap();
        }
    }
}

/// Adds, reads, acknowledges and deletes stream entries. The limits are multiples of this, so that they apply to any
/// build of the server.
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

/// The task in the README, with any name.
fn named(name: &str) -> TaskBuilder {
    task(name).timeout(Duration::from_secs(30)).payload(payload())
}

/// Tasks with three names, each with its own trace context.
fn traced(number: usize) -> TaskBuilder {
    named(["charge", "ship", "notify"][number % 3]).meta("traceparent", &format!("00-{number:032x}-{number:016x}-01"))
}

fn retry(delay: Duration) -> Transition {
    Transition::Retry { delay, failure: failure("the gateway is busy") }
}

/// Results, and two failures in each claim.
fn mostly_results(number: usize, _: &Delivery) -> Transition {
    match number % 32 {
        7 => retry(Duration::from_secs(3600)),
        _ => Transition::Succeeded { result: Some(number.to_string().into()) },
    }
}

fn third_succeeds(_: usize, delivery: &Delivery) -> Transition {
    if delivery.lease.attempt < 3 { retry(Duration::ZERO) } else { SUCCESS }
}

#[tokio::test]
async fn each_kind_of_task_stays_within_its_multiple_of_bare_stream_commands() {
    let workloads = [
        Workload { is_shared: false, ..Workload::new("plain, alone", 2.85, |_| named("charge")) },
        Workload::new("plain", 2.9, |_| named("charge")),
        Workload { transition: mostly_results, ..Workload::new("traced", 4.2, traced) },
        Workload::new("unique", 9.2, |number| named("charge").latest(number.to_string())),
        Workload::new("groups", 7.6, |number| named("charge").group((number % 256).to_string())),
        Workload::new("ordered", 24.3, |number| {
            named("charge").ordered(&(number % 128).to_string(), OnDeadLetter::Release)
        }),
        Workload::new("delayed", 11.0, |_| named("charge").delay(Duration::from_millis(1))),
        Workload { transition: third_succeeds, attempts: 3, ..Workload::new("failing", 34.0, |_| named("charge")) },
    ];
    let bare = with_bare_commands().await;
    let mut exceeded = Vec::new();
    for workload @ Workload { name, limit, .. } in &workloads {
        let instructions = per_task(async |server, tasks| workload.run(server, tasks).await).await;
        let ratio = instructions as f64 / bare as f64;
        eprintln!("{name}: {instructions} instructions, {ratio:.2} times the {bare} of bare commands (limit: {limit})");
        if ratio > *limit {
            exceeded.push(name);
        }
    }
    assert!(exceeded.is_empty(), "too many instructions: {exceeded:?}");
}
