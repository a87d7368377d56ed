use diesel::r2d2::{ConnectionManager, Pool};
use diesel::{Connection, PgConnection, SqliteConnection};
use dtq::outbox::{InboxKey, first_time_blocking};

use crate::common::{KEEP, Result, later, note, print_first_note, run_in_own_database, sqlite_path, variable};

/// Like a column of a table, which must not disturb the macro.
#[allow(dead_code, non_camel_case_types)]
struct sql;

dtq::driver!(diesel::Postgres);
dtq::driver!(diesel::Sqlite);

macro_rules! run {
    ($connection:ty, $url:expr, $name:literal) => {
        let pool = Pool::new(ConnectionManager::<$connection>::new($url))?;
        let for_relay = pool.clone();
        let produce = move || -> Result {
            let rolled_back: Result = <$connection>::establish(&$url)?.transaction(|conn| {
                note::enqueue("rolled back".into()).via_outbox_blocking(conn)?;
                Err("on purpose".into())
            });
            assert_eq!(rolled_back.unwrap_err().to_string(), "on purpose");

            let error = first_time_blocking(&mut pool.get()?, InboxKey::shared($name), KEEP).unwrap_err();
            assert!(error.to_string().contains("not in a transaction"), "{error}");

            pool.get()?.transaction(|conn| {
                assert!(first_time_blocking(&mut *conn, InboxKey::shared($name), KEEP)?);
                assert!(!first_time_blocking(&mut *conn, InboxKey::shared($name), KEEP)?);
                Ok(note::enqueue($name.into()).via_outbox_blocking(&mut *conn)?)
            })
        };
        // Outside of any runtime.
        std::thread::spawn(produce).join().unwrap()?;
        print_first_note(for_relay).await?;
    };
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
    run!(PgConnection, variable("POSTGRES"), "diesel::Postgres");
    run!(SqliteConnection, sqlite_path(), "diesel::Sqlite");
    Ok(())
}
