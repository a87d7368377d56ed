//! The option `tasks --check`: lists stored tasks that this program cannot run.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::admin::Tasks;
use crate::admin::views::IncompatibleTasksView;
use crate::cli::failure::{Done, Failure, exit};
use crate::cli::output::{Table, note, number, prose, word};
use crate::cli::session::Session;
use crate::client::Client;
use crate::handler;
use crate::registry::Registry;
use crate::store::StoreError;
use crate::types::{QueueName, Status, TaskId, TaskSummary};

/// Tasks listed at once.
const PAGE: usize = 512;

/// Payloads read at once.
const READS: usize = 16;

/// The statuses of unfinished tasks, in the order in which most tasks pass through them. A task whose status changes
/// during the check is then found.
const UNFINISHED: [Status; 5] = [Status::Retrying, Status::Delayed, Status::Waiting, Status::Queued, Status::Running];

/// Tasks with the same name that cannot run for the same reason.
type Misfits = BTreeMap<(QueueName, String, String), (u64, TaskId)>;

/// Lists the tasks that `registry` cannot run. The exit code is 1 when there are some. Without `queues`, it checks the
/// queues of the program's tasks.
pub(in crate::cli) async fn run(session: &mut Session, registry: &Registry, queues: &[QueueName], json: bool) -> Done {
    let queues = match queues {
        [] => {
            let own = registry.queues();
            let (own, others): (Vec<_>, Vec<_>) =
                session.client.queues().await?.into_iter().partition(|queue| own.contains(queue));
            note_unchecked(&session.client, &others).await?;
            own
        }
        named => session.queues(named).await?,
    };
    let mut misfits = Misfits::new();
    for queue in &queues {
        check_queue(&session.client, registry, queue, &mut misfits).await?;
    }
    print(session, &misfits, json)?;
    if misfits.is_empty() { Ok(()) } else { Err(Failure::silent(exit::FAILURE)) }
}

/// Names the queues that hold unfinished tasks and are not checked. Another program may read them, or this one did
/// before.
async fn note_unchecked(client: &Client, queues: &[QueueName]) -> Result<(), StoreError> {
    for queue in queues {
        let unfinished = client.queue(queue).stats().await?.unfinished();
        if unfinished > 0 {
            note(&format!(
                "not checked: queue {queue:?} (unfinished tasks: {unfinished}), because no task of this program uses it; \
                 `--queue {queue}` checks it"
            ));
        }
    }
    Ok(())
}

async fn check_queue(
    client: &Client,
    registry: &Registry,
    queue: &QueueName,
    misfits: &mut Misfits,
) -> Result<(), StoreError> {
    let unfinished = UNFINISHED.into_iter().fold(client.queue(queue).tasks(), Tasks::status);
    let mut after = None;
    loop {
        let page = unfinished.page(after.as_deref(), PAGE).await?;
        let reasons = stream::iter(page.tasks).map(|task| async move {
            let reason = undecodable_message(client, registry, &task).await?;
            Ok::<_, StoreError>(reason.map(|reason| (task, reason)))
        });
        let found: Vec<_> = reasons.buffered(READS).try_collect().await?;
        for (task, reason) in found.into_iter().flatten() {
            misfits.entry((queue.clone(), task.task, reason)).or_insert((0, task.id)).0 += 1;
        }
        after = page.next;
        if after.is_none() {
            return Ok(());
        }
    }
}

/// Returns why the program cannot run a task; `None` when it can.
async fn undecodable_message(
    client: &Client,
    registry: &Registry,
    task: &TaskSummary,
) -> Result<Option<String>, StoreError> {
    let Some(registration) = registry.get(&task.task) else {
        return Ok(Some(
            "this program has no task of this name; if it was renamed, add the old name to its `aliases`".into(),
        ));
    };
    if registration.def.arguments.is_empty() {
        return Ok(None);
    }
    let record = client.get(&task.id).await?;
    Ok(record
        .and_then(|record| (registration.keys)(&record.payload).err())
        .map(|error| handler::undecodable_message(&error)))
}

fn print(session: &mut Session, misfits: &Misfits, json: bool) -> Done {
    if json {
        return misfits.iter().try_for_each(|((queue, task, reason), (count, example))| {
            session.out.json(&IncompatibleTasksView { queue, task, count: *count, reason, example })
        });
    }
    let mut table = Table::new(&[word("queue"), word("task"), number("count"), word("example"), prose("reason")]);
    for ((queue, task, reason), (count, example)) in misfits {
        table.row([queue.into(), task.into(), (*count).into(), example.into(), reason.into()]);
    }
    session.out.table(&table, "this program can run every task of the checked queues")
}
