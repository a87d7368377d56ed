//! Replaces `subscriptions/` if the `subscribers` feature is disabled.

use std::sync::{Arc, Mutex};

use dtq_core::store::StoreError;

use super::errors::WorkerError;
use super::health::readiness::LoopMonitor;
use super::health::subscriber_stats::SubscriberStats;
use super::state::WorkerState;
use crate::client::Client;
use crate::context::shared_state::States;
use crate::environment::worker_config::WorkerConfig;

#[derive(Debug, Default)]
pub(crate) struct Subscribers;

impl Subscribers {
    pub(crate) fn resolve(&self, _with_linked: bool) -> Self {
        Self
    }

    pub(crate) fn is_empty(&self) -> bool {
        true
    }
}

#[derive(Debug)]
pub(crate) struct Subscriptions;

impl Subscriptions {
    pub(crate) fn new(_: Subscribers, _: &States, _: &Client, _: &WorkerConfig) -> Result<Self, WorkerError> {
        Ok(Self)
    }

    pub(crate) fn is_empty(&self) -> bool {
        true
    }

    pub(crate) async fn probe(&self) -> Result<(), StoreError> {
        Ok(())
    }

    pub(crate) fn launch(&self, _: &Arc<WorkerState>, _: &LoopMonitor) -> std::io::Result<Running> {
        Ok(Running)
    }
}

#[derive(Debug)]
pub(crate) struct Running;

impl Running {
    pub(crate) async fn deregistered(&mut self) {}

    pub(crate) fn counters(&self) -> Vec<Arc<Mutex<SubscriberStats>>> {
        Vec::new()
    }
}
