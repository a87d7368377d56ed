//! Listings that continue while a node of a cluster is down.

use dtq_core::store::StoreError;
use dtq_core::types::QueueName;

use crate::client::Client;

/// The name of the data that belongs to no queue: the lists of queues and of workers. A queue cannot have this name.
pub const FLEET: &str = "@fleet";

/// The queues that a listing has left out, each with its error. [`FLEET`] means that it may lack others, too.
#[derive(Debug, Default)]
pub struct Unavailable(pub Vec<(String, StoreError)>);

impl Unavailable {
    /// Returns what was read from a queue. If its node is down, records that and returns `None`.
    pub fn skip<T>(
        &mut self,
        client: &Client,
        queue: impl AsRef<str>,
        read: Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        match read {
            Err(error) if client.is_node_outage(&error) => {
                self.0.push((queue.as_ref().to_owned(), error));
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// Returns all queues. If the node with their list is down, records that and returns the queues of the other nodes.
    pub async fn queues(&mut self, client: &Client) -> Result<Vec<QueueName>, StoreError> {
        match self.skip(client, FLEET, client.queues().await)? {
            Some(queues) => Ok(queues),
            None => client.store().reachable_queues().await,
        }
    }

    /// Returns the names of what was left out.
    pub fn names(&self) -> Vec<&str> {
        self.0.iter().map(|(name, _)| name.as_str()).collect()
    }
}

impl Client {
    /// Returns true if an error may concern only one node of a cluster.
    #[doc(hidden)]
    pub fn is_node_outage(&self, error: &StoreError) -> bool {
        error.is_transient() && self.store().location().is_cluster
    }

    /// Returns all queues, or `None` if the node with their list is down. Commands on one queue use it only for checks.
    #[doc(hidden)]
    pub async fn queues_if_available(&self) -> Result<Option<Vec<QueueName>>, StoreError> {
        Unavailable::default().skip(self, FLEET, self.queues().await)
    }

    /// Returns the live workers, or none if the node with their list is down. Listings of tasks use it only for hints.
    #[doc(hidden)]
    pub async fn workers_if_available(&self) -> Result<Vec<dtq_core::types::WorkerInfo>, StoreError> {
        Ok(Unavailable::default().skip(self, FLEET, self.workers().await)?.unwrap_or_default())
    }
}
