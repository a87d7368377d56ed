//! Reads columns leniently. The conversions of `rusqlite` reject damaged text and negative counts.

use std::fmt::Display;

use bytes::Bytes;
use rusqlite::RowIndex;
use rusqlite::types::ValueRef;

use crate::errors::{JobError, JobResult};

/// The position or the name of a column. A name costs a search, so frequent statements use `columns.rs` instead.
pub(crate) trait Column: RowIndex + Display + Copy {}

impl Column for usize {}
impl Column for &str {}

/// A row that a query has returned.
pub(crate) struct Row<'a>(pub(crate) &'a rusqlite::Row<'a>);

impl Row<'_> {
    pub(crate) fn get<T: FromColumn>(&self, column: impl Column) -> JobResult<T> {
        T::from_column(self.0.get_ref(column)?).ok_or_else(|| unexpected(column))
    }

    /// Returns true if a column has text that is not UTF-8.
    pub(crate) fn is_invalid_text(&self, column: impl Column) -> bool {
        matches!(self.0.get_ref(column), Ok(ValueRef::Text(bytes)) if str::from_utf8(bytes).is_err())
    }
}

#[cold]
fn unexpected(column: impl Column) -> JobError {
    JobError::Data(format!("column {column} has an unexpected type, or its value is out of range"))
}

/// A type that can be read from a column.
pub(crate) trait FromColumn: Sized {
    /// Returns `None` if the value has another type, or is out of range.
    fn from_column(value: ValueRef<'_>) -> Option<Self>;
}

impl FromColumn for i64 {
    fn from_column(value: ValueRef<'_>) -> Option<Self> {
        if let ValueRef::Integer(number) = value { Some(number) } else { None }
    }
}

impl FromColumn for u32 {
    fn from_column(value: ValueRef<'_>) -> Option<Self> {
        i64::from_column(value)?.try_into().ok()
    }
}

/// A count. A negative one is read as zero.
impl FromColumn for u64 {
    fn from_column(value: ValueRef<'_>) -> Option<Self> {
        Some(i64::from_column(value)?.try_into().unwrap_or(0))
    }
}

impl FromColumn for usize {
    fn from_column(value: ValueRef<'_>) -> Option<Self> {
        i64::from_column(value)?.try_into().ok()
    }
}

impl FromColumn for bool {
    fn from_column(value: ValueRef<'_>) -> Option<Self> {
        Some(i64::from_column(value)? != 0)
    }
}

/// Bytes that are not UTF-8 are replaced, so that one damaged row does not fail a call for the others.
impl FromColumn for String {
    fn from_column(value: ValueRef<'_>) -> Option<Self> {
        if let ValueRef::Text(bytes) = value { Some(Self::from_utf8_lossy(bytes).into_owned()) } else { None }
    }
}

impl FromColumn for Bytes {
    fn from_column(value: ValueRef<'_>) -> Option<Self> {
        if let ValueRef::Blob(bytes) = value { Some(Self::copy_from_slice(bytes)) } else { None }
    }
}

impl<T: FromColumn> FromColumn for Option<T> {
    fn from_column(value: ValueRef<'_>) -> Option<Self> {
        if let ValueRef::Null = value { Some(None) } else { T::from_column(value).map(Some) }
    }
}
