//! The thread that owns the read connection, so that reads do not wait for writes.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

use super::connection::Connection;
use super::opening::Opening;
use crate::database::job::Job;
use crate::errors::JobResult;
use crate::transaction::{Shared, Txn};

/// Starts the thread. It ends when the last sender is dropped.
pub(super) fn start(opening: Opening, shared: Arc<Shared>) -> std::io::Result<Sender<Job>> {
    let (sender, jobs) = channel::<Job>();
    let serve = move || {
        let Some((conn, first)) = opening.first_call(&jobs, |job, fault| job.answer(Some(fault))) else { return };
        for mut job in std::iter::once(first).chain(jobs) {
            let failure = run_on_snapshot(&mut job, &conn, &shared).err();
            job.answer(failure.as_ref());
        }
    };
    std::thread::Builder::new().name("dtq-sqlite-read".into()).spawn(serve)?;
    Ok(sender)
}

fn run_on_snapshot(job: &mut Job, conn: &Connection, shared: &Shared) -> JobResult<()> {
    let snapshot = conn.raw.unchecked_transaction()?;
    conn.check_format()?;
    job.run(&mut Txn::new(conn, shared.clock.now(), shared))?;
    Ok(snapshot.commit()?)
}
