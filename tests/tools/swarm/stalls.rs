//! Records pauses of the machine itself as faults, because a busy disk or processor can also end leases.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use dtq::Client;
use dtq::types::{Priority, QueueName, TaskId};
use tokio::time::{sleep, timeout};

use crate::ledger::{Ledger, Micros, now};
use crate::plan::Kind;

/// A quarter of a short lease.
const STALL: Duration = Duration::from_millis(500);
const INTERVAL: Duration = Duration::from_millis(100);

/// Repeats a probe on a thread until the process ends. A slow probe or a late wake-up is a stall of the processes whose
/// names begin with `reach`.
pub(crate) fn watch(folder: &Path, reach: &str, mut probe: impl FnMut() + Send + 'static) -> std::io::Result<()> {
    let ledger = Ledger::open(folder, reach)?;
    let repeat = move || {
        let mut from = now();
        loop {
            probe();
            std::thread::sleep(INTERVAL);
            from = record_if_late(&ledger, from);
        }
    };
    std::thread::Builder::new().spawn(repeat).map(drop)
}

/// Records when the Tokio runtime of this process wakes a task late, which a probe on its own thread does not notice.
pub(crate) fn watch_runtime(folder: &Path, reach: &str) -> std::io::Result<()> {
    let ledger = Ledger::open(folder, reach)?;
    let mut from = now();
    tokio::spawn(async move {
        loop {
            sleep(INTERVAL).await;
            from = record_if_late(&ledger, from);
        }
    });
    Ok(())
}

/// Records a stall if the probe that began at `from` took too long. Returns the current time.
fn record_if_late(ledger: &Ledger, from: Micros) -> Micros {
    let to = now();
    if Duration::from_micros(to - from) > STALL {
        ledger.fault(Kind::Stall, &ledger.process, from);
    }
    to
}

pub(crate) fn watch_disk(folder: &Path) -> std::io::Result<()> {
    let mut file = File::create(folder.join("probe"))?;
    watch(folder, "", move || drop(file.write_all(b"x").and_then(|()| file.sync_data())))
}

/// Records when a worker waits long for the lock that protects a queue, which other processes can take again and again.
pub(crate) async fn watch_lock(client: Client, queue: QueueName, ledger: Ledger) {
    let unknown = TaskId::new(queue, Priority::default(), 0, 1);
    loop {
        let from = now();
        let mut write = Box::pin(client.cancel(&unknown, "probe"));
        // The worker may be killed before the write ends.
        while timeout(STALL, &mut write).await.is_err() {
            ledger.fault(Kind::Stall, &ledger.process, from);
        }
        sleep(STALL).await;
    }
}
