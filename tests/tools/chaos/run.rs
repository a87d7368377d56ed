//! A whole run: start, inject faults, let the workers finish, check.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use dtq::Client;
use dtq::types::{QueueName, Record};
use dtq_tests::AppDatabase;
use tempfile::TempDir;

use crate::args::{Options, Persistence};
use crate::explain::Explainer;
use crate::faults::faults;
use crate::fleet::Fleet;
use crate::history::{Histories, History};
use crate::inject::{Diary, Injector};
use crate::ledger::{Micros, SECOND};
use crate::limits::Limited;
use crate::place::Place;
use crate::plan::{Design, Planned, QUEUES, submissions};
use crate::reconcile::{Balance, Case};
use crate::report::{Findings, Report};
use crate::starts::Starts;
use crate::tail::{Observed, Tail};
use crate::tasks::step_key;
use crate::workflows::{self, Checker};
use crate::{hooks, leftovers, outbox, recovery, stalls};

/// The number of problems that are printed in full. The ledgers have all of them.
const SHOWN: usize = 20;

/// Runs, prints the report, and returns the exit code.
pub(crate) async fn run(options: &Options) -> anyhow::Result<u8> {
    let folder = Folder::make(options)?;
    let outcome = Box::pin(run_in(options, folder.path())).await;
    let code = *outcome.as_ref().unwrap_or(&1);
    if !matches!(code, 0 | 3) {
        folder.keep();
    }
    outcome
}

async fn run_in(options: &Options, folder: &Path) -> anyhow::Result<u8> {
    let began = Instant::now();
    let queues = QUEUES.iter().map(|name| QueueName::new(name)).collect::<Result<Vec<_>, _>>()?;
    let place = Place::open(options, folder)?;
    let client = place.client()?;
    let diary = Arc::new(Mutex::new(Diary::default()));
    stalls::watch(&place, folder, &diary)?;
    let tail = Tail::start(client.clone(), queues.clone());
    let database = AppDatabase::sqlite_in(folder).await;
    let fleet = Arc::new(Fleet::start(options, &place, folder).await?);
    let injector = Injector { fleet: fleet.clone(), place: place.clone(), diary: diary.clone() };
    let scenarios = workflows::run_during(injector.run(faults(options)), &client, options);
    let commits = outbox::commit_all(&database, &client, options);
    let (scenarios, (), committed) = tokio::try_join!(scenarios, hooks::enqueue_all(&client, options), commits)?;

    let drained = fleet.producer_ends(options.drain()).await?
        && outbox::deliver_again(&database, options.drain()).await
        && leftovers::drained(&client, &queues, options.drain()).await;
    let mut problems: Vec<_> =
        fleet.stop().await?.into_iter().map(|name| format!("{name} did not take its leave in order")).collect();
    let observed = tail.finish().await?;
    if drained {
        problems.extend(leftovers::left(&client, &place, &queues).await?);
    }
    let mut diary = std::mem::take(&mut *diary.lock().unwrap_or_else(PoisonError::into_inner));
    problems.append(&mut diary.problems);

    let mut histories = Histories::read(folder, forgets(options).is_some())?;
    diary.add_pauses(std::mem::take(&mut histories.pauses));
    let explainer = Explainer { windows: diary.windows.clone(), forgets: forgets(options) };
    let mut balance = reconcile(options, &client, &histories.tasks, &observed, &explainer).await?;
    problems.append(&mut balance.problems);
    let checker =
        Checker { options, client: &client, ledgers: &histories.tasks, observed: &observed, explainer: &explainer };
    let workflows = checker.check(&scenarios, &mut problems).await;
    let hooks = hooks::check(&client, options, &mut problems).await?;
    problems.extend(outbox::check(&database, &client, &committed).await?);
    problems.iter().take(SHOWN).for_each(|problem| eprintln!("PROBLEM {problem}"));
    let report = Report::of(&Findings {
        options,
        seconds: began.elapsed().as_secs_f64(),
        balance: &balance,
        observed: &observed,
        diary: &diary,
        workflows: &workflows,
        hooks,
        commits: committed.len(),
        drained,
        tasks: recovery::of_tasks(&histories.tasks, &diary.windows),
        server: recovery::of_server(&histories.tasks, &diary.windows),
        problems: problems.len(),
    });
    report.print()?;
    Ok(report.exit_code())
}

/// How much a restart can lose: the emulation removes one second, and the rest is a tolerance.
fn forgets(options: &Options) -> Option<Micros> {
    if options.fails_over() {
        // The fault begins before the first write that is lost.
        return Some(0);
    }
    options.power_loss.then_some(match options.persistence() {
        Persistence::None => Micros::MAX,
        _ => 2 * SECOND,
    })
}

async fn reconcile(
    options: &Options,
    client: &Client,
    histories: &HashMap<String, History>,
    observed: &Observed,
    explainer: &Explainer,
) -> anyhow::Result<Balance> {
    let mut balance = Balance::default();
    let mut limited = Limited::default();
    let mut of_customers = HashMap::new();
    let replicated = options.is_replicated();
    let never = History::default();
    for submission in submissions(options.seed, options.tasks, options.span())? {
        let records = records(client, &submission.tasks).await?;
        for (planned, record) in submission.tasks.iter().zip(&records) {
            let history = histories.get(&planned.key).unwrap_or(&never);
            let ends = record.as_ref().and_then(|record| observed.ends.get(&record.id)).copied().unwrap_or(0);
            let step = |n| histories.get(&step_key(&planned.key, n)).unwrap_or(&never);
            let steps =
                if let Design::Workflow { steps } = planned.design { (0..steps).map(step).collect() } else { vec![] };
            if let Design::Limited { customer } = planned.design {
                limited.add(customer, history);
            }
            if let Some(record) = record.as_ref().filter(|_| planned.design.customer().is_some()) {
                of_customers.insert(record.id.clone(), planned.clone());
            }
            balance.add(&Case { planned, history, steps, record: record.as_ref(), ends, replicated }, explainer);
        }
    }
    balance.problems.extend(limited.problems(explainer));
    // A power failure or a failover can lose the declared limits, until a worker declares them again.
    if explainer.forgets.is_none() {
        balance.starts = Starts::check(client, of_customers).await?;
        balance.problems.append(&mut balance.starts.problems);
    }
    Ok(balance)
}

async fn records(client: &Client, tasks: &[Planned]) -> anyhow::Result<Vec<Option<Record>>> {
    let looks: Vec<_> = tasks
        .iter()
        .map(|task| {
            let client = client.clone();
            let queue = task.queue.clone();
            let key = task.key.clone();
            tokio::spawn(async move {
                match client.queue(&queue).find_by_key(&key).await?.pop() {
                    Some(id) => client.get(&id).await,
                    None => Ok(None),
                }
            })
        })
        .collect();
    let mut records = Vec::with_capacity(looks.len());
    for look in looks {
        records.push(look.await??);
    }
    Ok(records)
}

/// The folder of ledgers, logs and the SQLite file. It is deleted at the end unless it is needed.
enum Folder {
    Given(PathBuf),
    Own(TempDir),
}

impl Folder {
    fn make(options: &Options) -> anyhow::Result<Self> {
        let Some(path) = &options.keep else { return Ok(Self::Own(tempfile::tempdir()?)) };
        std::fs::create_dir_all(path)?;
        // Ledgers of another run would be mixed with those of this one.
        anyhow::ensure!(std::fs::read_dir(path)?.next().is_none(), "the folder {} is not empty", path.display());
        Ok(Self::Given(path.clone()))
    }

    fn path(&self) -> &Path {
        match self {
            Self::Given(path) => path,
            Self::Own(folder) => folder.path(),
        }
    }

    fn keep(self) {
        let path = match self {
            Self::Given(path) => path,
            Self::Own(folder) => folder.keep(),
        };
        eprintln!("ledgers and logs: {}", path.display());
    }
}
