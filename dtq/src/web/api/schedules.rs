//! Routes of schedules.

use axum::Extension;
use axum::extract::State;
use serde::Deserialize;

use super::lists::{chosen, page};
use crate::client::objects;
use crate::web::extract::{Params, Reply, Shared};
use crate::web::{Access, Role};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ScheduleParams {
    queue: Option<String>,
}

pub(super) async fn list(
    State(site): Shared,
    Extension(access): Extension<Access>,
    Params(it): Params<ScheduleParams>,
) -> Reply {
    let mut found = Vec::new();
    for queue in chosen(&site.client, it.queue.as_ref()).await? {
        found.extend(site.client.queue(&queue).schedules().await?);
    }
    if access.role() == Role::Read {
        found.iter_mut().for_each(|info| info.schedule.spec.payload = "null".into());
    }
    Ok(page(&found.iter().map(objects::schedule).collect::<Vec<_>>(), None))
}
