use sqlx::AnyPool;

#[dtq::task]
pub(super) async fn send_welcome(email: String) {
    tracing::info!(email, "welcome sent");
}

pub(super) async fn sign_up(db: &AnyPool, email: &str) -> anyhow::Result<()> {
    let mut tx = db.begin().await?;
    sqlx::query("INSERT INTO users (email) VALUES ($1)").bind(email).execute(&mut *tx).await?;
    let call = send_welcome::enqueue(email.into());
    if tx.backend_name() == "PostgreSQL" {
        call.in_transaction(&mut tx).await?;
    } else {
        call.via_outbox(&mut tx).await?;
    }
    Ok(tx.commit().await?)
}
