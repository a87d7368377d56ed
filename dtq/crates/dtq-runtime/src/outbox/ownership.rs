//! An outbox belongs to one store, because that store has its receipts and the workers for its tasks.
//!
//! The first relay records the store's random id and its location in the database. A store that loses its data also
//! loses its id. A relay gives the id back if it has been running since before the loss, or if the store is on the
//! relay's own host, at the recorded location. The address of another host proves nothing, because a name such as
//! `redis` means different servers in different networks. A Postgres store is created with an id, so it never takes
//! an old one.

use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::ids::unique_id;
use dtq_core::store::{self, Store};
use dtq_core::types::{DatabaseError, DatabaseProblem};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::status::{Activity, RETRY_PAUSE, RelayStatus};
use super::table::{Outbox, Owner};

/// The time between two checks of a running relay.
const INTERVAL: Duration = Duration::from_secs(10);

/// How long a check waits for the store, and how long a starting worker waits for its check.
const TIMEOUT: Duration = Duration::from_secs(2);

/// To whom an outbox belongs, as one relay sees it.
enum Ownership {
    /// The relay's store owns it, under this id.
    Own(String),
    Foreign(DatabaseProblem),
    /// The store does not reply.
    Unknown,
}

impl Outbox {
    /// Returns the problem if the outbox belongs to another store. Returns `None` during an outage, because the relay
    /// checks again before it sends a row.
    pub(crate) async fn find_other_owner(&self, store: &dyn Store) -> Option<DatabaseProblem> {
        match timeout(TIMEOUT, check(self, store, None)).await {
            Ok(Ok(Ownership::Foreign(problem))) => Some(problem),
            _ => None,
        }
    }
}

/// Keeps `is_owner` up to date, and reports another owner as a problem. Never returns.
pub(super) async fn keep_checking(
    outbox: &Outbox,
    store: &dyn Store,
    status: &RelayStatus,
    is_owner: watch::Sender<bool>,
) {
    let mut own_id = None;
    loop {
        match status.observe(Activity::Ownership, check(outbox, store, own_id.as_deref())).await {
            Some(Ownership::Own(id)) => {
                own_id = Some(id);
                status.set_other_owner(None);
                is_owner.send_replace(true);
                sleep(INTERVAL - RETRY_PAUSE).await;
            }
            Some(Ownership::Foreign(problem)) => {
                own_id = None;
                status.set_other_owner(Some(problem));
                is_owner.send_replace(false);
            }
            Some(Ownership::Unknown) | None => {}
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Finds the owner of an outbox, and makes this store the owner if there is none.
///
/// `own_id` is the id that the store had at an earlier check.
async fn check(outbox: &Outbox, store: &dyn Store, own_id: Option<&str>) -> Result<Ownership, DatabaseError> {
    let location = location(store);
    let owner = outbox.owner().await?;
    let proposed = match (own_id, &owner) {
        (Some(id), _) => Some(id.to_owned()),
        (None, None) => Some(unique_id().simple().to_string()),
        (None, Some(owner)) if owner.location == location && store.location().is_local => Some(owner.store.clone()),
        // The store may have lost its data. A new id would keep a running relay from restoring the old one.
        (None, Some(_)) => None,
    };
    let id = if let Ok(Ok(id)) = timeout(TIMEOUT, identify(store, proposed.as_deref(), owner.as_ref())).await {
        id
    } else if own_id.is_some() {
        // On a cluster, only the node with the id may be down, while the others still accept rows. Only an id that the
        // store has confirmed is assumed, because another store may have taken the recorded location.
        proposed
    } else {
        return Ok(Ownership::Unknown);
    };

    let owner = match (owner, &id) {
        (Some(owner), _) => owner,
        (None, Some(id)) => {
            outbox.get_or_insert_owner(&Owner { store: id.clone(), location: location.clone() }).await?
        }
        (None, None) => return Ok(Ownership::Unknown),
    };
    if id.as_ref() == Some(&owner.store) {
        Ok(Ownership::Own(owner.store))
    } else {
        Ok(Ownership::Foreign(describe_other_owner(&owner, &location, id.is_none())))
    }
}

/// Returns the id of a store. It adopts the proposed one if it has none.
async fn identify(store: &dyn Store, proposed: Option<&str>, owner: Option<&Owner>) -> store::Result<Option<String>> {
    let id = store.identity(None).await?;
    if id.is_some() || proposed.is_none() {
        return Ok(id);
    }
    if owner.is_some_and(|owner| proposed == Some(&owner.store)) {
        tracing::error!(
            store = store.location().address.as_str(),
            "the store has lost its data: its waiting tasks are gone, except those that are still in the outbox; to \
             get them back, stop the workers and restore a backup of the store"
        );
    }
    store.identity(proposed).await
}

fn describe_other_owner(owner: &Owner, own_location: &str, is_new: bool) -> DatabaseProblem {
    let message = if owner.location == own_location {
        format!(
            "the outbox belongs to another store with the same address ({own_location}), or this one has lost its data"
        )
    } else {
        format!("the outbox belongs to another store ({}), not to this one ({own_location})", owner.location)
    };
    let replacement = if is_new {
        format!(
            "if this store replaces that one, restore its backup, or the tasks that were waiting there are lost; to \
             continue without them, run `store adopt-outbox {}`",
            owner.store
        )
    } else {
        "if the other store is retired or has lost its data, stop its relays, then run `DELETE FROM dtq_outbox_owner`"
            .to_owned()
    };
    let remedy = format!("give each store its own outbox, in another database or schema; {replacement}");
    build!(DatabaseProblem { message, remedy })
}

/// Returns the location of a store in ASCII, with the name of this host if it is local.
fn location(store: &dyn Store) -> String {
    let mut location = store.location().unique_name.clone();
    if store.location().is_local {
        location += &format!(" on {}", hostname::get().unwrap_or_default().to_string_lossy());
    }
    location.escape_default().to_string()
}
