//! Reads a history without keeping its results and signals, for code that needs few of them or none.
//!
//! These values are nearly all of a large history. They are part of its entries, so the store sends them, but they are
//! dropped a page at a time.

use std::collections::BTreeSet;

use dtq_core::store::{History, HistoryCursor, HistoryEntry, Store, StoreError};
use dtq_core::types::{Status, TaskId};
use serde_json::value::{RawValue, to_raw_value};

use super::entries::Entry;
use super::inline::events::InlineEvent;

/// The size up to which a value is kept, in bytes.
const MAX_KEPT: usize = 256;

/// An omitted value becomes an object with this field, which contains the index of its page.
const OMITTED: &str = r#"{"$page":"#;

/// A history whose large values are omitted, except in its last page. Errors are never omitted.
pub(super) struct Outline {
    pub(super) history: History,
    /// Where each page begins.
    pages: Vec<HistoryCursor>,
}

impl Outline {
    pub(super) async fn read(store: &dyn Store, workflow: &TaskId) -> Result<Self, StoreError> {
        let (mut history, mut pages) = (History::default(), Vec::new());
        loop {
            let (mut page, has_more) = store.history_page(workflow, &history.end).await?;
            if has_more {
                page.entries.iter_mut().for_each(|(_, entry)| omit_values(entry, pages.len()));
            }
            pages.push(if page.start() > 0 { history.end.clone() } else { HistoryCursor::default() });
            history.extend(page);
            if !has_more {
                return Ok(Self { history, pages });
            }
        }
    }

    /// Returns true if it may have omitted a value.
    pub(super) fn has_many_pages(&self) -> bool {
        self.pages.len() > 1
    }

    /// Returns the history with the originals of some of its values, for which it reads their pages again.
    pub(super) async fn restore(
        mut self,
        store: &dyn Store,
        workflow: &TaskId,
        values: Vec<String>,
    ) -> Result<History, StoreError> {
        let page_of = |value: &String| value.strip_prefix(OMITTED)?.strip_suffix('}')?.parse::<usize>().ok();
        for index in BTreeSet::from_iter(values.iter().filter_map(page_of)) {
            let Some([start, end, ..]) = self.pages.get(index..) else { continue };
            let (page, _) = store.history_page(workflow, start).await?;
            if page.end != *end {
                // The history was replaced, so it is short now.
                return store.history(workflow, &HistoryCursor::default()).await;
            }
            let entries = self.history.entries.iter_mut().skip(start.position);
            entries.zip(page.entries).for_each(|(entry, original)| *entry = original);
        }
        Ok(self.history)
    }
}

fn omit_values(entry: &mut HistoryEntry, page: usize) {
    let omit = |value: &mut Box<RawValue>| {
        if value.get().len() > MAX_KEPT {
            *value = RawValue::from_string(format!("{OMITTED}{page}}}")).unwrap_or_default();
        }
    };
    match entry {
        HistoryEntry::Step(end) if end.status == Status::Succeeded => omit(&mut end.value),
        HistoryEntry::Signal { value, .. } => omit(value),
        HistoryEntry::Worker(json) => {
            let Ok(Entry::Progress(mut progress)) = serde_json::from_str(json.get()) else { return };
            for entry in &mut progress.inline {
                if let InlineEvent::Succeeded(result) = &mut entry.event {
                    omit(result);
                }
            }
            *json = to_raw_value(&Entry::Progress(progress)).unwrap_or_default();
        }
        _ => {}
    }
}
