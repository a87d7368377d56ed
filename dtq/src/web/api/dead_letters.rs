//! Routes that read dead letters.

use std::cmp::Reverse;

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use serde_json::json;

use super::fields::Fields;
use super::filters;
use super::lists::{Paging, Position, chosen, of_list, page_at};
use crate::client::objects;
use crate::web::extract::{Reply, Shared};

pub(super) async fn list(State(site): Shared, params: Fields) -> Reply {
    let (paging, filter) = params.read(|it| Ok((Paging::read(it)?, filters::dead_letters(it)?)))?;
    let Some(at) = Position::find(&site.client, &paging).await? else {
        return Ok(page_at(&[], None, site.client.store().describe().await?.now));
    };
    let letters = site.client.queue(&at.queue).dead_letters().matching(filter).newest_first();
    let found =
        letters.page(at.within.clone(), paging.limit).await.map_err(|error| of_list(error, at.within.as_ref()))?;
    Ok(page_at(&found.letters.iter().map(objects::dead_letter).collect::<Vec<_>>(), at.after(found.next), found.now))
}

/// Counts all matching dead letters by their error. The group with the latest one is first.
pub(super) async fn groups(State(site): Shared, params: Fields) -> Reply {
    let (queue, filter) = params.read(|it| Ok((it.take::<String>("queue")?, filters::dead_letters(it)?)))?;
    let _alone = site.reads_much.lock().await;
    let (mut groups, mut others, now) = (Vec::new(), 0, site.client.store().describe().await?.now);
    for queue in chosen(&site.client, queue.as_ref()).await? {
        let found = site.client.queue(&queue).dead_letters().matching(filter.clone()).groups().await?;
        groups.extend(found.groups.into_iter().map(|group| (queue.clone(), group)));
        others += found.others;
    }
    groups.sort_by_key(|(_, group)| Reverse(group.last_at));
    let items: Vec<_> = groups.iter().map(|(queue, group)| objects::error_group(queue, group)).collect();
    Ok(Json(json!({ "items": items, "next": null, "now": now, "others": others })).into_response())
}
