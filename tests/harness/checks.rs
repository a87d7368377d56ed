//! Runs the same check on each store.

use futures_util::future::LocalBoxFuture;

use crate::World;

/// Turns each `async fn check(w: &World)` into the tests `sqlite::check` and, from the standard tier on,
/// `postgres::check` and `redis::check`.
///
/// The compiler reports a check that is missing from the list as dead code.
#[macro_export]
macro_rules! on_all_stores {
    ($($check:ident),+ $(,)?) => {
        mod sqlite {
            $(#[test]
            fn $check() {
                $crate::run_on_sqlite(|w| Box::pin(super::$check(w)));
            })+
        }

        #[cfg(feature = "standard")]
        mod postgres {
            $(#[test]
            fn $check() {
                $crate::run_on_postgres(|w| Box::pin(super::$check(w)));
            })+
        }

        #[cfg(feature = "standard")]
        mod redis {
            $(#[test]
            fn $check() {
                $crate::run_on_redis(|w| Box::pin(super::$check(w)));
            })+
        }
    };
}

/// A function pointer, so that thousands of tests share one runner. That compiles faster than `#[tokio::test]`.
pub(crate) type Check = fn(&World) -> LocalBoxFuture<'_, ()>;

/// Runs a check on an empty SQLite store.
pub fn run_on_sqlite(check: Check) {
    run(World::sqlite(), check);
}

/// Runs a check on an empty Postgres store. Checks reuse stores, except after one that has asked for the schema.
#[cfg(feature = "standard")]
pub fn run_on_postgres(check: Check) {
    // Linux gives each server process as much processor time as this whole program, so many busy ones would starve all
    // its checks.
    static TURNS: std::sync::LazyLock<tokio::sync::Semaphore> = std::sync::LazyLock::new(|| {
        tokio::sync::Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from) + 2)
    });
    static IDLE: std::sync::Mutex<Vec<World>> = std::sync::Mutex::new(Vec::new());
    let mut turn = None;
    let world = async {
        turn = TURNS.acquire().await.ok();
        let idle = IDLE.lock().unwrap().pop();
        if let Some(world) = idle { world } else { World::postgres().await }
    };
    let reusable = run(world, check).into_reusable_postgres();
    IDLE.lock().unwrap().extend(reusable);
}

/// Runs a check on an empty Redis store. `DTQ_TEST_TOPOLOGY` selects `single` (the default), `sentinel` or `cluster`.
///
/// Checks reuse servers. A check that calls [`World::server`] is the last one to use its servers.
#[cfg(feature = "standard")]
pub fn run_on_redis(check: Check) {
    use crate::servers::pool;

    let world = async {
        if let Some(servers) = pool::take() {
            return World::on(servers).await;
        }
        match std::env::var("DTQ_TEST_TOPOLOGY").as_deref().unwrap_or("single") {
            "single" => World::redis().await,
            "sentinel" => World::sentinel().await,
            "cluster" => World::cluster().await,
            other => panic!("DTQ_TEST_TOPOLOGY is {other:?}: use single, sentinel or cluster"),
        }
    };
    if let Some(servers) = run(world, check).into_reusable_servers() {
        pool::put(servers);
    }
}

/// Returns the world after all tasks of the check have been dropped.
fn run(world: impl Future<Output = World>, check: Check) -> World {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let world = world.await;
        check(&world).await;
        world
    })
}

/// Returns a value with some fields replaced: `with!(info("w1"), running = 3)`. Struct update syntax does not work for
/// `non_exhaustive` types.
#[macro_export]
macro_rules! with {
    ($base:expr, $($field:ident = $value:expr),+ $(,)?) => {{
        let mut changed = $base;
        $({ changed.$field = $value; })+
        changed
    }};
}
