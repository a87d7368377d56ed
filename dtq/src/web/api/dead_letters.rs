//! Routes that read dead letters.

use std::cmp::Reverse;

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use serde::Serialize;
use utoipa::ToSchema;

use super::fields::Fields;
use super::filters;
use super::lists::{Page, Paging, Position, of_list, page_at, to_list};
use crate::admin::unavailable::Unavailable;
use crate::admin::views::{DeadLetterView, ErrorGroupView};
use crate::web::extract::{Reply, Shared};

/// Lists dead letters by queue, newest first.
#[utoipa::path(
    get,
    path = "/dead-letters",
    operation_id = "listDeadLetters",
    params(Paging),
    responses((status = 200, body = Page<DeadLetterView>))
)]
pub(super) async fn list(State(site): Shared, params: Fields) -> Reply {
    let (paging, filter) = params.read(|it| Ok((Paging::read(it)?, filters::dead_letters(it)?)))?;
    let (client, mut unavailable) = (&site.client, Unavailable::default());
    let mut next = None;
    if let Some(at) = Position::find(client, &paging, &mut unavailable).await? {
        let letters = client.queue(&at.queue).dead_letters().matching(filter).newest_first();
        let found = letters.page(at.within.clone(), paging.limit).await;
        match unavailable.skip(client, &at.queue, found).map_err(|error| of_list(error, at.within.as_ref()))? {
            Some(found) => {
                let items: Vec<_> = found.letters.iter().map(DeadLetterView::new).collect();
                return Ok(page_at(items, at.after(found.next), found.now, &unavailable));
            }
            None => next = at.after(None),
        }
    }
    Ok(page_at::<DeadLetterView>([], next, client.store().now().await?, &unavailable))
}

/// Counts dead letters by their error. The group with the latest one is first.
#[utoipa::path(
    get,
    path = "/dead-letters/groups",
    operation_id = "groupDeadLetters",
    responses((status = 200, body = ErrorGroupPage))
)]
pub(super) async fn groups(State(site): Shared, params: Fields) -> Reply {
    let (queue, filter) = params.read(|it| Ok((it.take::<String>("queue")?, filters::dead_letters(it)?)))?;
    let _alone = site.reads_much.lock().await;
    let (mut groups, mut others, now) = (Vec::new(), 0, site.client.store().now().await?);
    let mut unavailable = Unavailable::default();
    for queue in to_list(&site.client, queue.as_ref(), &mut unavailable).await? {
        let found = site.client.queue(&queue).dead_letters().matching(filter.clone()).groups().await;
        let Some(found) = unavailable.skip(&site.client, &queue, found)? else { continue };
        groups.extend(found.groups.into_iter().map(|group| (queue.clone(), group)));
        others += found.others;
    }
    groups.sort_by_key(|(_, group)| Reverse(group.last_at));
    let items: Vec<_> = groups.iter().map(|(queue, group)| ErrorGroupView::new(queue, group)).collect();
    Ok(Json(ErrorGroupPage { page: Page::new(items).at(None, now).without(&unavailable), others }).into_response())
}

#[derive(Serialize, ToSchema)]
struct ErrorGroupPage {
    #[serde(flatten)]
    page: Page<ErrorGroupView>,
    /// The number of dead letters that are in none of these groups.
    others: u64,
}
