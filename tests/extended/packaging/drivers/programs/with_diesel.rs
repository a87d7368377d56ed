use diesel::r2d2::{ConnectionManager, Pool};
use diesel::{Connection, PgConnection};
use dtq::outbox::{InboxKey, first_time_blocking};

use crate::common::{KEEP, Result, later, note, print_first_note, run_in_own_database, variable};

dtq::driver!(diesel::Postgres);

fn produce(pool: &Pool<ConnectionManager<PgConnection>>) -> Result {
    let rolled_back: Result = PgConnection::establish(&variable("POSTGRES"))?.transaction(|conn| {
        note::enqueue("rolled back".into()).via_outbox_blocking(conn)?;
        Err("on purpose".into())
    });
    assert_eq!(rolled_back.unwrap_err().to_string(), "on purpose");

    let error = first_time_blocking(&mut pool.get()?, InboxKey::shared("diesel"), KEEP).unwrap_err();
    assert!(error.to_string().contains("not in a transaction"), "{error}");

    pool.get()?.transaction(|conn| {
        assert!(first_time_blocking(&mut *conn, InboxKey::shared("diesel"), KEEP)?);
        assert!(!first_time_blocking(&mut *conn, InboxKey::shared("diesel"), KEEP)?);
        Ok(note::enqueue("diesel".into()).via_outbox_blocking(&mut *conn)?)
    })
}

#[dtq::task]
fn on_diesel(ctx: &dtq::Context) -> Result<dtq::types::TaskId> {
    let mut conn = PgConnection::establish(&variable("POSTGRES"))?;
    let task = later().in_transaction_blocking(&mut conn)?;
    conn.transaction(|conn| {
        task.cancel("").in_transaction_blocking(&mut *conn)?;
        Ok(ctx.complete_in_blocking(conn, task.id().clone())?)
    })
}

pub async fn in_transaction() -> Result {
    run_in_own_database(on_diesel::enqueue()).await
}

pub async fn via_outbox() -> Result {
    let pool = Pool::new(ConnectionManager::new(variable("POSTGRES")))?;
    let for_relay = pool.clone();
    // Outside of any runtime.
    std::thread::spawn(move || produce(&pool)).join().unwrap()?;
    print_first_note(for_relay).await
}
