//! The names of one task. Cooldowns, starts and overrides are written under all of them, and count under any, so that they outlast the
//! addition and the removal of an alias.

use std::collections::BTreeMap;

use dtq_core::types::LimitChanges;
use rusqlite::params;

use crate::errors::JobResult;
use crate::transaction::QueueTxn;

impl QueueTxn<'_> {
    /// Computes the column `aliases` after a declaration has changed `counted_as`.
    pub(crate) fn link_aliases(&self) -> JobResult<()> {
        let sql = "SELECT name, counted_as FROM limits WHERE queue = ?1 AND coalesce(counted_as, aliases) IS NOT NULL ORDER BY name";
        let names: Vec<(String, Option<String>)> =
            self.conn.query_all(sql, [self.queue.id], |row| Ok((row.get(0)?, row.get(1)?)))?;
        for (name, counted_as) in &names {
            let others =
                names.iter().filter(|(other, counted)| other != name && counted.is_some() && counted == counted_as);
            let aliases: Vec<_> = others.map(|(other, _)| other.as_str()).collect();
            let stored = if counted_as.is_some() { Some(aliases.join(" ")) } else { None };
            if self.set_limit(name, "aliases", &stored)? {
                aliases.iter().try_for_each(|alias| self.inherit(name, alias))?;
                self.begin_rescoring(name)?;
            }
        }
        Ok(())
    }

    /// Copies an alias's overrides to a name that lacks them, and keeps the longer cooldown.
    fn inherit(&self, name: &str, alias: &str) -> JobResult<()> {
        let sql = "SELECT setting, rate, cooldown_until, cooldown_ms FROM limits WHERE queue = ?1 AND name = ?2";
        let (setting, rate, cooldown_until, cooldown_ms): (Option<i64>, Option<String>, i64, i64) =
            self.conn.query_one(sql, params![self.queue.id, alias], |row| {
                Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?))
            })?;
        let sql = "UPDATE limits SET setting = coalesce(setting, ?3), rate = coalesce(rate, ?4), cooldown_until = max(cooldown_until, ?5),
                       cooldown_ms = max(cooldown_ms, ?6) WHERE queue = ?1 AND name = ?2";
        self.conn.execute(sql, params![self.queue.id, name, setting, rate, cooldown_until, cooldown_ms])
    }

    /// Returns an operator's changes, extended to the aliases of their tasks. An alias keeps a change of its own.
    pub(crate) fn for_all_names(&self, changes: &LimitChanges) -> JobResult<LimitChanges> {
        let mut all = changes.clone();
        self.copy_to_aliases(&mut all.overrides_mut().tasks)?;
        self.copy_to_aliases(&mut all.overrides_mut().rates)?;
        Ok(all)
    }

    fn copy_to_aliases<T: Copy>(&self, limits: &mut BTreeMap<String, T>) -> JobResult<()> {
        for (name, limit) in limits.clone() {
            for alias in self.rules(&name)?.aliases {
                limits.entry(alias).or_insert(limit);
            }
        }
        Ok(())
    }
}
