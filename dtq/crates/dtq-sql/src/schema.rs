//! The tables that the engines share.

/// Increment this with each change of the tables.
pub(crate) const VERSION: i64 = 11;

/// The statements that create them, in the dialect of SQLite.
pub(crate) const TABLES: &str = include_str!("schema.sql");

#[cfg(feature = "postgres")]
pub(crate) fn table_names() -> impl Iterator<Item = &'static str> {
    static NAMES: std::sync::LazyLock<Vec<&str>> = std::sync::LazyLock::new(|| {
        TABLES.lines().filter_map(|line| line.strip_prefix("CREATE TABLE ")?.split(' ').next()).collect()
    });
    NAMES.iter().copied()
}
