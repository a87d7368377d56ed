//! Resolves column names at compile time. `rusqlite` looks up a column or parameter name on each use, which the
//! statements that run for every task must avoid.

/// Returns the position of a column in the list of a `SELECT`. A column's name is its last word, so `"size"` has
/// position 1 in `"seq, max(a, b) AS size"`.
///
/// Call this in a `const` block, where an unknown name is a compile error.
pub(crate) const fn position_in(columns: &str, name: &str) -> usize {
    let text = columns.as_bytes();
    let mut position = 0;
    let mut open_parentheses = 0;
    let mut word_start = 0;
    let mut index = 0;
    loop {
        assert!(index <= text.len(), "the list has no such column");
        let byte = if index < text.len() { text[index] } else { b',' };
        match byte {
            b'(' => open_parentheses += 1,
            b')' => open_parentheses -= 1,
            b' ' => word_start = index + 1,
            b',' if open_parentheses == 0 => {
                let (before_comma, _) = text.split_at(index);
                let (_, word) = before_comma.split_at(word_start);
                if word.eq_ignore_ascii_case(name.as_bytes()) {
                    return position;
                }
                position += 1;
            }
            _ => {}
        }
        index += 1;
    }
}

/// Inserts a row: `insert_row!(conn, "INSERT INTO log", { task: 7, text: line })`. An `ON CONFLICT` clause may follow
/// as a fourth argument.
macro_rules! insert_row {
    (
        $conn:expr, $insert_into:literal,
        { $first:ident: $first_value:expr $(, $column:ident: $value:expr)* $(,)? } $(, $on_conflict:literal)?
    ) => {
        // SQLite numbers named parameters in the order of their appearance, so they can be bound by position.
        $conn.execute(
            concat!(
                $insert_into, " (", stringify!($first), $(", ", stringify!($column),)*
                ") VALUES (:", stringify!($first), $(", :", stringify!($column),)* ") " $(, $on_conflict)?
            ),
            ::rusqlite::params![$first_value $(, $value)*],
        )
    };
}

/// Updates a row by its primary key: `update_row!(conn, "tasks", seq == 7, { attempt: 2, worker: worker })`.
macro_rules! update_row {
    (
        $conn:expr, $table:literal, $key:ident == $id:expr,
        { $first:ident: $first_value:expr $(, $column:ident: $value:expr)* $(,)? }
    ) => {
        $conn.execute(
            concat!(
                "UPDATE ", $table, " SET ", stringify!($first), " = ?", $(", ", stringify!($column), " = ?",)*
                " WHERE ", stringify!($key), " = ?"
            ),
            ::rusqlite::params![$first_value, $($value,)* $id],
        )
    };
}

pub(crate) use {insert_row, update_row};
