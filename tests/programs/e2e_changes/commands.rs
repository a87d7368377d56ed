//! The commands of both versions. Most print a JSON object with a value for each change.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "this program is part of a test")]

use std::collections::BTreeMap;
use std::time::Duration;

use dtq::prelude::*;
use dtq::testing::Snapshot;
use dtq::types::ErrorKind;
use dtq::{Worker, WorkerConfig};
use futures_util::future::LocalBoxFuture;
use serde::de::DeserializeOwned;
use serde_json::json;

pub(crate) struct Change {
    pub(crate) name: &'static str,
    pub(crate) verdict: &'static str,
    pub(crate) enqueue: fn() -> LocalBoxFuture<'static, Result<TaskId, EnqueueError>>,
    pub(crate) can_read_result: fn(TaskId) -> LocalBoxFuture<'static, bool>,
    pub(crate) add_example: fn(Snapshot) -> Snapshot,
}

macro_rules! add_example {
    ($type:ident; $value:expr) => {
        |snapshot| snapshot.examples(stringify!($type), [$value])
    };
    (; $($argument:expr),*) => {
        |snapshot| snapshot
    };
}

macro_rules! define_task {
    ($name:ident {
        [$($option:tt)*] $parameters:tt $(-> $result:ty)? { $($body:tt)* }
        $([example of $example:ident])? call($($argument:expr),*) $($type:item)*
    }) => {
        $(#[derive(serde::Serialize, serde::Deserialize)] $type)*

        #[dtq::task($($option)*)]
        async fn $name $parameters $(-> $result)? { $($body)* }

        pub(super) const fn change(verdict: &'static str) -> Change {
            Change {
                name: stringify!($name),
                verdict,
                enqueue: || Box::pin(async { Ok($name::enqueue($($argument),*).await?.id().clone()) }),
                can_read_result: can_read_result::<<$name as dtq::Task>::Output>,
                add_example: add_example!($($example)?; $($argument),*),
            }
        }
    };
}

macro_rules! changes {
    ($($name:ident: $verdict:literal $before:tt $after:tt)*) => {
        use {crate::commands::{Change, can_read_result}, dtq::Secret, std::collections::BTreeMap};

        $(mod $name {
            use super::*;
            version!($name $before $after);
        })*
        pub(crate) const CHANGES: &[Change] = &[$($name::change($verdict)),*];
    };
}

pub(crate) fn can_read_result<T: DeserializeOwned + 'static>(id: TaskId) -> LocalBoxFuture<'static, bool> {
    Box::pin(async move {
        let handle = Client::current().unwrap().handle::<T>(id);
        handle.status().await.unwrap().unwrap().is_terminal() && handle.result(Duration::from_secs(60)).await.is_ok()
    })
}

#[tokio::main]
pub(crate) async fn main() {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match &*arguments[0] {
        "snapshot" => {
            let changes = crate::table::CHANGES.iter();
            changes.fold(Snapshot::new(), |snapshot, change| (change.add_example)(snapshot)).assert(&arguments[1]);
        }
        "work" => {
            let config = WorkerConfig::new().unknown_task_timeout(Duration::ZERO);
            let worker = Worker::new(Client::current().unwrap(), App::new(), config).unwrap().start().await.unwrap();
            worker.idle().await;
            worker.stop().await;
        }
        command => {
            let ids: BTreeMap<String, TaskId> =
                arguments.get(1).map(|ids| serde_json::from_str(ids).unwrap()).unwrap_or_default();
            let mut output = json!({});
            for change in crate::table::CHANGES {
                let id = || ids[change.name].clone();
                let record = async || Client::current().unwrap().get(&id()).await.unwrap().unwrap();
                output[change.name] = match command {
                    "enqueue" => json!((change.enqueue)().await.unwrap()),
                    "can-read-results" => json!((change.can_read_result)(id()).await),
                    "have-keys" => json!(record().await.unique_key.or(record().await.idempotency_key).is_some()),
                    "have-panicked" => {
                        json!(record().await.last_failure().is_some_and(|failure| failure.kind == ErrorKind::Panic))
                    }
                    _ => json!(change.verdict),
                };
            }
            println!("{output}");
        }
    }
}
