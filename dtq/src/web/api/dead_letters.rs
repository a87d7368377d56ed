//! Routes that read dead letters.

use axum::extract::State;
use serde::Deserialize;
use serde_json::Value;

use super::lists::{Position, limit, of_list, page};
use crate::client::objects;
use crate::internal::times::duration;
use crate::types::DeadLetterFilter;
use crate::web::extract::{Params, Reply, Shared, parsed};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeadLetterParams {
    queue: Option<String>,
    task: Option<String>,
    kind: Option<String>,
    saying: Option<String>,
    pattern: Option<String>,
    older_than: Option<String>,
    newer_than: Option<String>,
    after: Option<String>,
    limit: Option<usize>,
}

pub(super) async fn list(State(site): Shared, Params(it): Params<DeadLetterParams>) -> Reply {
    let (client, limit) = (&site.client, limit(it.limit)?);
    let filter = DeadLetterFilter {
        kind: parsed("kind", it.kind.as_ref(), str::parse)?,
        older_than: parsed("older_than", it.older_than.as_ref(), duration)?,
        newer_than: parsed("newer_than", it.newer_than.as_ref(), duration)?,
        task: it.task,
        text: it.saying,
        pattern: it.pattern,
    };
    let Some(at) = Position::find(client, it.queue.as_ref(), it.after.as_ref()).await? else {
        return Ok(page(&[] as &[Value], None));
    };
    let letters = client.queue(&at.queue).dead_letters().matching(filter);
    let found = letters.page(at.within.clone(), limit).await.map_err(|error| of_list(error, at.within.as_ref()))?;
    Ok(page(&found.letters.iter().map(objects::dead_letter).collect::<Vec<_>>(), at.after(found.next)))
}
