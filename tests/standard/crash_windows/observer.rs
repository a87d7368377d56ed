//! Reads all keys of a queue as often as possible while its tasks run, and never finds an incomplete step.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dtq::store::{Claim, Settlement, Store, Transition};
use dtq::types::{Delivery, NewTask};
use dtq_tests::{World, claim_request, failure, promptly, task, worker};
use redis::{FromRedisValue, Value};
use tokio::task::JoinSet;

/// The number of tasks in a round.
pub(super) const TASKS: usize = 200;
/// The minimum number of reads in the middle of a round.
pub(super) const LOOKS: usize = 100;

/// Each task ends by its number: with a result, without one, with a retry, or as a dead letter.
fn transition(delivery: &Delivery) -> Transition {
    let n: usize = std::str::from_utf8(&delivery.payload).unwrap().parse().unwrap();
    match n % 4 {
        0 => Transition::Succeeded { result: Some("1".into()) },
        1 => Transition::Succeeded { result: None },
        2 => Transition::Retry { delay: Duration::from_secs(3600), failure: failure("x") },
        _ => Transition::Failed { failure: failure("x") },
    }
}

/// Enqueues, claims and settles in small steps.
pub(super) async fn traffic(store: Arc<dyn Store>, name: String, tasks: Vec<NewTask>) {
    let step = Claim { queue: tasks[0].queue.clone(), worker: worker(&name), ..claim_request(2) };
    for batch in tasks.chunks(2) {
        store.enqueue(batch.to_vec()).await.unwrap();
        let deliveries = store.claim(step.clone()).await.unwrap().deliveries;
        let settlements =
            deliveries.into_iter().map(|delivery| Settlement { transition: transition(&delivery), delivery });
        store.settle(settlements.collect()).await.unwrap();
    }
}

/// Reads the records of finished tasks by id, from hashes and from keys of their own.
const FINISHED: &str = "local all = {}
    for _, key in ipairs(redis.call('KEYS', ARGV[1] .. '*')) do
      if redis.call('TYPE', key).ok == 'hash' then
        for _, it in ipairs(redis.call('HGETALL', key)) do all[#all + 1] = it end
      else
        all[#all + 1] = string.sub(key, #ARGV[1] + 1)
        all[#all + 1] = redis.call('GET', key)
      end
    end
    return all";

/// One consistent view of the queue.
struct Snapshot {
    /// The ids of ready and running tasks.
    entries: HashSet<String>,
    /// The ids of running tasks.
    pending: Vec<String>,
    /// The records of retrying and of finished tasks, by id.
    records: HashMap<String, Record>,
    scheduled: usize,
    letters: usize,
    counters: HashMap<String, usize>,
    /// The number of tasks in the event log, by kind.
    events: HashMap<String, usize>,
}

/// The parts of a record that the tests read.
struct Record {
    status: String,
    has_result: bool,
    /// The number in the payload.
    number: usize,
}

impl Record {
    fn read(text: &str) -> Self {
        let (head, body) = text.split_once('\n').unwrap();
        let head: serde_json::Value = serde_json::from_str(head).unwrap();
        let result = head["result"].as_u64().map_or(0, |size| usize::try_from(size).unwrap());
        Self {
            status: head["status"].as_str().unwrap_or("succeeded").to_owned(),
            has_result: head["result"].is_u64(),
            number: body[..body.len() - result].parse().unwrap(),
        }
    }
}

/// The keys of one queue.
struct Place {
    queue: String,
}

impl Place {
    fn key(&self, name: &str) -> String {
        format!("dtq:{{{}}}:{name}", self.queue)
    }

    fn look(&self, connection: &mut redis::Connection) -> Snapshot {
        let stream = self.key("p5");
        let mut step = redis::pipe();
        step.atomic();
        step.cmd("XRANGE").arg(&stream).arg(&["-", "+"]);
        step.cmd("XPENDING").arg(&stream).arg(&["workers", "-", "+"]).arg(TASKS);
        step.cmd("HGETALL").arg(self.key("tasks")).cmd("EVAL").arg(FINISHED).arg(0).arg(self.key("done:"));
        step.cmd("ZCARD").arg(self.key("due:retrying")).cmd("XLEN").arg(self.key("dead"));
        step.cmd("HGETALL").arg(self.key("counters")).cmd("XRANGE").arg(self.key("events")).arg(&["-", "+"]);
        let mut values = step.query::<Vec<Value>>(connection).unwrap().into_iter();
        let mut next = || values.next().unwrap();
        let id = |entry: String| format!("5-{entry}");
        let entries = read::<Vec<(String, Value)>>(next()).into_iter().map(|entry| id(entry.0)).collect();
        let pending =
            read::<Vec<Vec<Value>>>(next()).into_iter().map(|mut entry| id(read(entry.swap_remove(0)))).collect();
        let records = [next(), next()].into_iter().flat_map(read::<HashMap<String, String>>);
        Snapshot {
            entries,
            pending,
            records: records.map(|(id, text)| (id, Record::read(&text))).collect(),
            scheduled: read(next()),
            letters: read(next()),
            counters: read(next()),
            events: count_events(&read::<Vec<(String, Vec<String>)>>(next())),
        }
    }
}

fn read<T: FromRedisValue>(value: Value) -> T {
    T::from_redis_value(value).unwrap_or_else(|error| panic!("{error}"))
}

/// Counts the tasks of these entries by kind. The fields of an entry are kinds, each with ids.
fn count_events(entries: &[(String, Vec<String>)]) -> HashMap<String, usize> {
    let mut counts = HashMap::new();
    for event in entries.iter().flat_map(|(_, fields)| fields.chunks(2)) {
        *counts.entry(event[0].clone()).or_default() += event[1].split(' ').count();
    }
    counts
}

impl Snapshot {
    fn events_of(&self, kind: &str) -> usize {
        self.events.get(kind).copied().unwrap_or_default()
    }

    fn counted(&self, status: &str) -> usize {
        self.counters.get(status).copied().unwrap_or_default()
    }

    fn in_status(&self, status: &str) -> usize {
        self.records.values().filter(|record| record.status == status).count()
    }

    /// Asserts that all traces of one step agree.
    fn assert_whole(&self) {
        let ended = self.records.len();
        assert!(self.records.keys().all(|id| !self.entries.contains(id)), "a task has an entry or such a record");
        assert!(self.pending.iter().all(|id| self.entries.contains(id)), "what runs has its entry");
        assert_eq!(self.events_of("queued"), self.entries.len() + ended, "each accepted task has an event");
        assert_eq!(self.events_of("started"), self.pending.len() + ended, "what was started is held or ended");
        let [succeeded, retrying, dead] =
            ["succeeded", "retrying", "dead_lettered"].map(|status| self.in_status(status));
        assert_eq!(succeeded + retrying + dead, ended);
        assert_eq!((self.counted("succeeded"), self.events_of("succeeded")), (succeeded, succeeded));
        assert_eq!(self.events_of("retry_scheduled"), retrying);
        assert_eq!((self.counted("dead_lettered"), self.events_of("dead_lettered")), (dead, dead));
        assert_eq!((self.scheduled, self.letters), (retrying, dead));
        for (id, record) in &self.records {
            let has_result = record.status == "succeeded" && record.number.is_multiple_of(4);
            assert_eq!(record.has_result, has_result, "{id}");
        }
    }
}

/// Runs tasks in a queue of their own. Returns the number of reads in the middle of it.
async fn round(w: &World, name: &str) -> usize {
    let place = Place { queue: name.to_owned() };
    // The queue has its stream before the first read.
    let first = w.running(task("a").queue(name).payload("0")).await;
    w.succeed(&first).await;
    let tasks: Vec<_> = (0..TASKS).map(|n| task("a").queue(name).payload(n.to_string()).build()).collect();
    let mut connection = redis::Client::open(w.server().url()).unwrap().get_connection().unwrap();
    let done = Arc::new(AtomicBool::new(false));
    let stop = done.clone();
    let observer = std::thread::spawn(move || {
        let mut halfway = 0;
        while !stop.load(Ordering::Acquire) {
            let snapshot = place.look(&mut connection);
            snapshot.assert_whole();
            halfway += usize::from((2..=TASKS / 2).contains(&snapshot.counted("succeeded")));
        }
        (halfway, place.look(&mut connection))
    });
    let mut workers = JoinSet::new();
    for (n, tasks) in tasks.chunks(TASKS / 4).enumerate() {
        workers.spawn(traffic(w.store(), format!("w{n}"), tasks.to_vec()));
    }
    promptly("the tasks go their ways", workers.join_all()).await;
    done.store(true, Ordering::Release);
    let (halfway, last) = observer.join().unwrap();
    last.assert_whole();
    let ended = (last.counted("succeeded"), last.scheduled, last.letters, last.entries.len());
    assert_eq!(ended, (TASKS / 2 + 1, TASKS / 4, TASKS / 4, 0));
    halfway
}

pub(super) async fn within_enqueue_claim_and_settle_nothing_can_be_seen(w: &World) {
    // A busy machine may need several rounds.
    let mut looks = 0;
    for n in 0.. {
        looks += round(w, &format!("round-{n}")).await;
        if looks >= LOOKS {
            return;
        }
        assert!(n < 200, "it looked only {looks} times in the midst of {n} rounds");
    }
}
