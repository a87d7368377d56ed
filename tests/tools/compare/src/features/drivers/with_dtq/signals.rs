//! Sends signals through each interface.

use anyhow::Result;

use super::Dtq;
use super::tasks::GO;
use crate::features::drivers::{Signals, call_each, until};
use crate::features::feature::Interface;

impl Signals for Dtq {
    async fn await_waiting(&self) -> Result<()> {
        until(async || Ok(self.stats().await?.waiting == self.case.items as u64)).await
    }

    async fn signal_all(&self) -> Result<()> {
        let ids = self.ids.lock().await;
        call_each(0..ids.len(), self.callers(), async |number| {
            let (id, name) = (&ids[number], GO.name().to_owned());
            match self.case.interface {
                Interface::Rust => self.client.signal(id, GO, number).await?,
                Interface::Transaction => {
                    let mut tx = self.pool()?.begin().await?;
                    self.client.signal(id, GO, number).in_transaction(&mut tx).await?;
                    tx.commit().await?;
                }
                Interface::Sql => {
                    let query = sqlx::query("SELECT dtq.signal($1, $2::jsonb, id => $3)");
                    query.bind(name).bind(number.to_string()).bind(id.to_string()).execute(self.pool()?).await?;
                }
                Interface::Http => {
                    drop(self.http()?.post(&format!("/tasks/{id}/signals/{name}"), number.into()).await?)
                }
                Interface::Cli => {
                    self.command_line().run(&["signal", "send", &id.to_string(), &name, &number.to_string()]).await?;
                }
            }
            Ok(())
        })
        .await
    }
}
