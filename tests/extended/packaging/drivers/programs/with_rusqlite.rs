use std::sync::{Arc, Mutex};

use dtq::outbox::{Database, InboxKey, first_time_blocking};
use rusqlite::Connection;

use crate::common::{KEEP, Result, note, print_first_note, sqlite_path};

dtq::driver!(rusqlite);

fn produce() -> Result {
    let mut conn = Connection::open(sqlite_path())?;
    let error = note::enqueue("no transaction".into()).via_outbox_blocking(&conn).unwrap_err();
    assert!(error.to_string().contains("not in a transaction"), "{error}");

    let tx = conn.transaction()?;
    note::enqueue("rolled back".into()).via_outbox_blocking(&tx)?;
    tx.rollback()?;

    let mut tx = conn.transaction()?;
    note::enqueue("rolled back to a savepoint".into()).via_outbox_blocking(&tx.savepoint()?)?;
    assert!(first_time_blocking(&tx, InboxKey::shared("rusqlite"), KEEP)?);
    assert!(!first_time_blocking(&*tx, InboxKey::shared("rusqlite"), KEEP)?);
    note::enqueue("rusqlite".into()).via_outbox_blocking(&tx)?;
    Ok(tx.commit()?)
}

pub async fn via_outbox() -> Result {
    std::thread::spawn(produce).join().unwrap()?;

    let for_relay = Arc::new(Mutex::new(Connection::open(sqlite_path())?));
    for_relay.lock().unwrap().execute_batch("BEGIN")?;
    let error = for_relay.query("SELECT ?1", String::new()).await.unwrap_err();
    assert!(error.to_string().contains("give the relay its own"), "{error}");
    for_relay.lock().unwrap().execute_batch("ROLLBACK")?;
    print_first_note(for_relay).await
}
