struct PgPool;

#[dtq::task]
async fn charge(db: PgPool, order: u64) {
    let _ = (db, order);
}

fn main() {}
