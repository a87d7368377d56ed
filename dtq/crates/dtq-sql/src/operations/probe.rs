//! `probe`: checks whether the store is usable, and warns of dangerous settings.

use dtq_core::store::{Result, StoreInfo, StoreWarning};

use crate::engine::reader::View;
use crate::errors::JobResult;
use crate::options::Synchronous;
use crate::{SqliteStore, schema};

const DURABILITY_WARNING: &str = "synchronous is NORMAL: a power loss or a crash of the machine can lose the most \
     recent acknowledged writes; choose Synchronous::Full to keep them";

impl SqliteStore {
    /// Checks the version of the schema and the settings. It cannot detect network file systems, whose locks may not
    /// work.
    pub(super) async fn check_settings(&self) -> Result<Vec<StoreWarning>> {
        self.read("probe", |view| schema::check(view.conn)).await?;
        let file = self.inner.reader.is_some();
        let risky = file && self.inner.options.synchronous == Synchronous::Normal;
        Ok(risky.then(|| StoreWarning::new(DURABILITY_WARNING)).into_iter().collect())
    }

    /// Returns SQLite's version, the store's time and the settings of the file.
    pub(super) async fn describe_settings(&self) -> Result<StoreInfo> {
        let (now, mut settings) = self.read("describe", |view| Ok((view.now, settings(view)?))).await?;
        let synchronous = match self.inner.options.synchronous {
            Synchronous::Normal => "normal",
            Synchronous::Full => "full",
        };
        settings.push(("synchronous", synchronous.into()));
        Ok(StoreInfo { product: "SQLite", version: rusqlite::version().into(), now, settings })
    }
}

/// Returns the settings of the file.
fn settings(view: &View<'_>) -> JobResult<Vec<(&'static str, String)>> {
    let text = |name| view.conn.pragma_query_value(None, name, |row| row.get::<_, String>(0));
    let number = |name| view.conn.pragma_query_value(None, name, |row| row.get::<_, i64>(0));
    let size = number("page_count")?.saturating_mul(number("page_size")?);
    Ok(vec![
        ("journal_mode", text("journal_mode")?),
        ("user_version", number("user_version")?.to_string()),
        ("size_bytes", size.to_string()),
    ])
}
