//! `define`, `definitions`: the definitions of tasks.

use std::collections::BTreeMap;

use rusqlite::params_from_iter;

use crate::engine::reader::View;
use crate::engine::transaction::Txn;
use crate::errors::JobResult;

pub(super) fn define(txn: &Txn<'_>, definitions: &BTreeMap<String, String>) -> JobResult<()> {
    let sql = "INSERT INTO definitions (name, json) VALUES (?1, ?2)
               ON CONFLICT (name) DO UPDATE SET json = ?2 WHERE json != ?2";
    let mut insert = txn.conn.prepare_cached(sql)?;
    for definition in definitions {
        insert.execute(definition)?;
    }
    Ok(())
}

pub(super) fn read(view: &View<'_>, name: Option<&str>) -> JobResult<BTreeMap<String, String>> {
    let mut select = view.conn.prepare_cached(match name {
        Some(_) => "SELECT name, json FROM definitions WHERE name = ?1",
        None => "SELECT name, json FROM definitions",
    })?;
    let rows = select.query_map(params_from_iter(name), |row| Ok((row.get(0)?, row.get(1)?)))?;
    Ok(rows.collect::<rusqlite::Result<_>>()?)
}
