//! What dtq needs from a database driver, and the macro that provides it for the common ones.

use std::future::Future;
use std::pin::Pin;

use dtq_core::types::task_error::BoxError;

use super::Dialect;

/// The result of a statement. The error is that of the driver.
pub type DatabaseFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, BoxError>> + Send + 'a>>;

/// An open transaction of the application's database, or a connection that may be in one.
///
/// [`driver!`](crate::driver) implements this trait for the common drivers. For another one, implement it for a
/// reference to the driver's transaction. `M` is any public type of your crate, which satisfies the orphan rule.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a database transaction that dtq supports",
    label = "expected a reference to an open transaction",
    note = "declare the driver once in the program, for example with `dtq::driver!(sqlx::Postgres);`",
    note = "a pool is not a transaction: call `pool.begin()`, and pass `&mut tx` for sqlx, or `&tx` for SeaORM and \
            tokio-postgres",
    note = "if `tx` is already a reference, as in a helper function, pass `&mut *tx` or `tx`",
    note = "with Diesel or rusqlite, call the function whose name ends in `_blocking`"
)]
pub trait Transaction<M>: Send {
    /// Returns the kind of the database.
    fn dialect(&self) -> Dialect;

    /// Returns true if a transaction is open, and false if each statement commits by itself.
    fn is_open(&mut self) -> bool;

    /// Runs a statement with one text parameter, and returns the only column of its rows, which is text.
    fn query(&mut self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>>;
}

/// A [`Transaction`] of a synchronous driver, such as Diesel.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a synchronous database connection that dtq supports",
    label = "expected the connection of an open transaction, such as `&mut *conn`, or `&tx` for rusqlite",
    note = "declare the driver once in the program, for example with `dtq::driver!(diesel::Postgres);`",
    note = "with an async driver, call the function without `_blocking`"
)]
pub trait BlockingTransaction<M> {
    /// Returns the kind of the database.
    fn dialect(&self) -> Dialect;

    /// Returns true if a transaction is open, and false if each statement commits by itself.
    fn is_open(&mut self) -> bool;

    /// Runs a statement with one text parameter, and returns the only column of its rows, which is text.
    ///
    /// # Errors
    /// Returns the error of the driver.
    fn query(&mut self, sql: &'static str, parameter: String) -> Result<Vec<String>, BoxError>;
}

/// A connection pool of the application's database, for a [`Relay`](crate::outbox::Relay).
///
/// [`driver!`](crate::driver) implements this trait for the common drivers. `M` is as in [`Transaction`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a connection pool that dtq supports",
    label = "expected the pool of a driver declared with `dtq::driver!`, passed by value",
    note = "declare the driver once in the program, for example with `dtq::driver!(sqlx::Postgres);`"
)]
pub trait Database<M>: Send + Sync + 'static {
    /// Returns the kind of the database.
    fn dialect(&self) -> Dialect;

    /// Runs a statement with one text parameter, and returns the only column of its rows, which is text.
    ///
    /// The statement may write, and must commit by itself. It can run on any connection. A relay makes several calls at
    /// the same time. It drops the future of a call after a minute.
    fn query(&self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>>;
}

/// Returns the dialect for the name of a database or the scheme of its URL.
pub fn dialect_named(name: &str) -> Dialect {
    if name.eq_ignore_ascii_case("sqlite") { Dialect::Sqlite } else { Dialect::Postgres }
}

/// Runs the call of a synchronous driver on a thread where it may block.
pub fn unblock<T: Send + 'static>(
    call: impl FnOnce() -> Result<T, BoxError> + Send + 'static,
) -> DatabaseFuture<'static, T> {
    Box::pin(async { tokio::task::spawn_blocking(call).await? })
}

/// Lets dtq use the transactions and the pool of a database driver. See [`database`](crate::database).
///
/// dtq depends on no driver. This macro implements [`Transaction`] and [`Database`] for the version that your crate
/// uses. Call it once for each driver in a program, outside of any function. In a workspace, call it in a crate that
/// all programs share.
///
/// | `driver!(..)` | Enqueue with | [`App::outbox`](crate::App::outbox) takes |
/// |---|---|---|
/// | `sqlx::Postgres`, `sqlx::Sqlite`, `sqlx::Any` (0.8.6 and 0.9) | `.in_transaction(&mut tx).await` | `Pool` |
/// | `sea_orm` (1.1 and 2) | `.in_transaction(&tx).await` | `DatabaseConnection` |
/// | `tokio_postgres` (0.7.19 or later) | `.in_transaction(&tx).await` | nothing: it has no pool |
/// | `deadpool_postgres` | `.in_transaction(&tx).await` | `Pool` |
/// | `diesel::Postgres` (2.0.4 or later, with `r2d2`) | `.in_transaction_blocking(&mut *conn)` | `r2d2::Pool` |
/// | `diesel::Sqlite` (the same) | `.via_outbox_blocking(&mut *conn)` | `r2d2::Pool` |
/// | `diesel_async::deadpool`, `diesel_async::bb8` (0.7 to 0.10) | `.in_transaction(&mut *conn).await` | `Pool` |
/// | `rusqlite` (0.32.1 to 0.44) | `.via_outbox_blocking(&tx)` | `Arc<Mutex<Connection>>` |
///
/// `in_transaction` also accepts a connection, so a helper function needs only one version. `via_outbox` needs an open
/// transaction that was begun through the driver. In a helper function that takes `tx: &mut PgConnection`, pass
/// `&mut *tx`.
///
/// The driver's crate must be a direct dependency and must not be renamed. `sqlx::Any` and `sea_orm` support Postgres
/// and SQLite, and `diesel_async` only Postgres. On SQLite, call `via_outbox` in place of `in_transaction`.
///
/// With tokio-postgres, give the relay a deadpool pool. With rusqlite, give it a connection that nothing else uses.
/// Some old driver versions, such as Diesel 2.0, conflict with dtq's `sqlite` feature: the "SQLite" chapter of the dtq
/// book lists them. To support another driver, implement the two traits yourself.
#[macro_export]
macro_rules! driver {
    (sqlx::Postgres) => {
        $crate::driver!(@sqlx Postgres, PgConnection, |own| Dialect::Postgres, |_| Dialect::Postgres);
    };
    (sqlx::Sqlite) => {
        $crate::driver!(@sqlx Sqlite, SqliteConnection, |own| Dialect::Sqlite, |_| Dialect::Sqlite);
    };
    (sqlx::Any) => {
        $crate::driver!(
            @sqlx Any, AnyConnection,
            |own| dialect_named(own.backend_name()),
            |pool| dialect_named(pool.connect_options().database_url.scheme())
        );
    };
    (sea_orm) => {
        $crate::driver!(@scope {
            use ::sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, FromQueryResult, QueryResult};

            // The connection's own methods for raw statements differ between SeaORM 1 and 2.
            struct Line(String);

            impl FromQueryResult for Line {
                fn from_query_result(row: &QueryResult, _: &str) -> Result<Self, DbErr> {
                    row.try_get_by_index(0).map(Self)
                }
            }

            async fn texts(
                connection: &impl ConnectionTrait,
                sql: &'static str,
                parameter: String,
            ) -> Result<Vec<String>, $crate::BoxError> {
                let backend = connection.get_database_backend();
                if backend == DbBackend::MySql {
                    return Result::Err("dtq cannot use MySQL: enqueue the task after the commit instead".into());
                }
                let statement = ::sea_orm::Statement::from_sql_and_values(backend, sql, [parameter.into()]);
                Ok(Line::find_by_statement(statement).all(connection).await?.into_iter().map(|line| line.0).collect())
            }

            fn dialect(connection: &impl ConnectionTrait) -> Dialect {
                if connection.get_database_backend() == DbBackend::Sqlite { Dialect::Sqlite } else { Dialect::Postgres }
            }

            $crate::driver!(@transaction &::sea_orm::DatabaseTransaction, |own| dialect(*own), /* is_open */ true);
            $crate::driver!(@transaction &DatabaseConnection, |own| dialect(*own), /* is_open */ false);
            $crate::driver!(@pool DatabaseConnection, dialect, |pool, sql, text| Box::pin(texts(pool, sql, text)));

            // Only SeaORM 2 has this type, and there the glob import hides the stand-in.
            #[allow(dead_code)]
            pub enum DatabaseExecutor<'a> {
                Connection(&'a ()),
            }
            const _: () = {
                use ::sea_orm::*;

                $crate::driver!(
                    @transaction &DatabaseExecutor<'_>,
                    |own| dialect(*own), !::std::matches!(own, DatabaseExecutor::Connection(_)),
                    where for<'a> DatabaseExecutor<'a>: ConnectionTrait
                );
            };
        });
    };
    (tokio_postgres) => {
        $crate::driver!(@scope {
            use ::tokio_postgres::types::Type;

            $crate::driver!(@tokio_postgres ::tokio_postgres::Transaction<'_>, /* is_open */ true);
            $crate::driver!(@tokio_postgres ::tokio_postgres::Client, /* is_open */ false);
        });
    };
    (deadpool_postgres) => {
        $crate::driver!(@scope {
            use ::deadpool_postgres::tokio_postgres::types::Type;

            $crate::driver!(@tokio_postgres ::deadpool_postgres::Transaction<'_>, /* is_open */ true);
            $crate::driver!(@tokio_postgres ::deadpool_postgres::Client, /* is_open */ false);

            $crate::driver!(@pool ::deadpool_postgres::Pool, |_| Dialect::Postgres, |pool, sql, text| {
                Box::pin(async move { Transaction::<Driver>::query(&mut &pool.get().await?, sql, text).await })
            });
        });
    };
    (diesel::Postgres) => {
        $crate::driver!(@diesel Postgres, ::diesel::PgConnection, ::diesel::pg::Pg);
    };
    (diesel::Sqlite) => {
        $crate::driver!(@diesel Sqlite, ::diesel::SqliteConnection, ::diesel::sqlite::Sqlite);
    };
    (diesel_async::$pool:ident) => {
        $crate::driver!(@scope {
            use ::diesel_async::pooled_connection::$pool::Pool;
            use ::diesel_async::{AnsiTransactionManager, AsyncPgConnection, TransactionManager};

            async fn texts(
                connection: &mut AsyncPgConnection,
                sql: &'static str,
                parameter: String,
            ) -> Result<Vec<String>, $crate::BoxError> {
                let query = ::diesel::sql_query(sql).bind::<Text, _>(parameter);
                let lines = ::diesel_async::RunQueryDsl::load::<Line>(query, connection).await?;
                Ok(lines.into_iter().map(|line| line.0).collect())
            }

            $crate::driver!(@diesel_helpers AsyncPgConnection, ::diesel::pg::Pg);
            $crate::driver!(@transaction &mut AsyncPgConnection, |own| Dialect::Postgres, is_open(own));
            $crate::driver!(
                @transaction &mut $crate::driver!(@diesel_async_connection $pool), |own| Dialect::Postgres, is_open(own)
            );
            $crate::driver!(@pool Pool<AsyncPgConnection>, |_| Dialect::Postgres, |pool, sql, text| {
                Box::pin(async move { texts(&mut *pool.get().await?, sql, text).await })
            });
        });
    };
    (rusqlite) => {
        $crate::driver!(@scope {
            use ::rusqlite::Connection;
            use ::std::sync::{Arc, Mutex, PoisonError};

            fn texts(connection: &Connection, sql: &str, parameter: String) -> Result<Vec<String>, $crate::BoxError> {
                Ok(connection.prepare(sql)?.query_map([parameter], |row| row.get(0))?.collect::<Result<_, _>>()?)
            }

            fn is_open(connection: &Connection) -> bool {
                !connection.is_autocommit()
            }

            $crate::driver!(@blocking Sqlite, &Connection, &::rusqlite::Transaction<'_>, &::rusqlite::Savepoint<'_>);
            $crate::driver!(@pool Arc<Mutex<Connection>>, |_| Dialect::Sqlite, |shared, sql, text| {
                let shared = Arc::clone(shared);
                $crate::__private::unblock(move || {
                    let connection = shared.lock().unwrap_or_else(PoisonError::into_inner);
                    // The relay would deliver rows that may still be rolled back.
                    if is_open(&connection) {
                        return Result::Err("the connection is in a transaction: give the relay its own".into());
                    }
                    texts(&connection, sql, text)
                })
            });
        });
    };

    // The rules that start with `@` are internal. Each driver defines a `texts` function, which runs a statement and
    // returns its only column, and implements the traits with it.
    (@diesel $dialect:ident, $connection:ty, $backend:ty) => {
        $crate::driver!(@scope {
            use ::diesel::connection::{AnsiTransactionManager, TransactionManager};
            use ::diesel::r2d2::{ConnectionManager, Pool, PooledConnection};

            type Manager = ConnectionManager<$connection>;

            fn texts(connection: &mut $connection, sql: &str, text: String) -> Result<Vec<String>, $crate::BoxError> {
                let query = ::diesel::sql_query(sql).bind::<Text, _>(text);
                Ok(::diesel::RunQueryDsl::load::<Line>(query, connection)?.into_iter().map(|line| line.0).collect())
            }

            $crate::driver!(@diesel_helpers $connection, $backend);
            $crate::driver!(@blocking $dialect, &mut $connection, &mut PooledConnection<Manager>);
            $crate::driver!(@pool Pool<Manager>, |_| Dialect::$dialect, |pool, sql, text| {
                let pool = pool.clone();
                $crate::__private::unblock(move || texts(&mut *pool.get()?, sql, text))
            });
        });
    };
    (@diesel_async_connection deadpool) => { ::diesel_async::pooled_connection::deadpool::Object<AsyncPgConnection> };
    (@diesel_async_connection bb8) => {
        ::diesel_async::pooled_connection::bb8::PooledConnection<'_, AsyncPgConnection>
    };
    (@diesel_helpers $connection:ty, $backend:ty) => {
        use ::diesel::sql_types::Text;

        fn is_open(connection: &mut $connection) -> bool {
            AnsiTransactionManager::transaction_manager_status_mut(connection)
                .transaction_depth()
                .is_ok_and(|depth| depth.is_some())
        }

        struct Line(String);

        impl ::diesel::QueryableByName<$backend> for Line {
            fn build<'a>(row: &impl ::diesel::row::NamedRow<'a, $backend>) -> ::diesel::deserialize::Result<Self> {
                let field = ::diesel::row::Row::get(row, 0_usize).ok_or("a row has no column")?;
                let text = ::diesel::deserialize::FromSql::<Text, $backend>::from_nullable_sql;
                text(::diesel::row::Field::value(&field)).map(Self)
            }
        }
    };
    (@sqlx $database:ident, $connection:ident, |$own:ident| $dialect:expr, $of_pool:expr) => {
        $crate::driver!(@scope {
            use ::sqlx::pool::PoolConnection;
            use $crate::__private::dialect_named;

            async fn texts(
                connection: &mut ::sqlx::$connection,
                sql: &'static str,
                parameter: String,
            ) -> Result<Vec<String>, $crate::BoxError> {
                Ok(::sqlx::query_scalar(sql).bind(parameter).fetch_all(connection).await?)
            }

            fn is_open(connection: &::sqlx::$connection) -> bool {
                ::sqlx::Connection::is_in_transaction(connection)
            }

            $crate::driver!(@transaction &mut ::sqlx::$connection, |$own| $dialect, is_open($own));
            $crate::driver!(
                @transaction &mut ::sqlx::Transaction<'_, ::sqlx::$database>, |$own| $dialect, is_open($own)
            );
            $crate::driver!(@transaction &mut PoolConnection<::sqlx::$database>, |$own| $dialect, is_open($own));
            $crate::driver!(@pool ::sqlx::Pool<::sqlx::$database>, $of_pool, |pool, sql, text| {
                Box::pin(async move { Ok(::sqlx::query_scalar(sql).bind(text).fetch_all(pool).await?) })
            });
        });
    };
    // Typed statements need no preparation, so they work behind any connection pooler.
    (@tokio_postgres $connection:ty, $is_open:expr) => {
        const _: () = {
            async fn texts(
                connection: &$connection,
                sql: &'static str,
                parameter: String,
            ) -> Result<Vec<String>, $crate::BoxError> {
                let rows = connection.query_typed(sql, &[(&parameter, Type::TEXT)]).await?;
                rows.iter().map(|row| Ok(row.try_get(0)?)).collect()
            }

            $crate::driver!(@transaction &$connection, |own| Dialect::Postgres, $is_open);
        };
    };
    // Implements `Transaction`. Both expressions can refer to the connection as `$own`.
    (@transaction $connection:ty, |$own:ident| $dialect:expr, $is_open:expr $(, where $($bound:tt)*)?) => {
        #[allow(unused_variables)]
        impl $crate::database::Transaction<Driver> for $connection $(where $($bound)*)? {
            fn dialect(&self) -> Dialect {
                let $own = self;
                $dialect
            }

            fn is_open(&mut self) -> bool {
                let $own = self;
                $is_open
            }

            fn query(&mut self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
                Box::pin(texts(*self, sql, parameter))
            }
        }
    };
    (@blocking $dialect:ident, $($connection:ty),*) => {$(
        impl $crate::database::BlockingTransaction<Driver> for $connection {
            fn dialect(&self) -> Dialect {
                Dialect::$dialect
            }

            fn is_open(&mut self) -> bool {
                is_open(self)
            }

            fn query(&mut self, sql: &'static str, parameter: String) -> Result<Vec<String>, $crate::BoxError> {
                texts(self, sql, parameter)
            }
        }
    )*};
    (@pool $pool:ty, $dialect:expr, |$own:ident, $sql:ident, $parameter:ident| $query:expr) => {
        impl $crate::database::Database<Driver> for $pool {
            fn dialect(&self) -> Dialect {
                let dialect: fn(&Self) -> Dialect = $dialect;
                dialect(self)
            }

            fn query(&self, $sql: &'static str, $parameter: String) -> DatabaseFuture<'_, Vec<String>> {
                let $own = self;
                $query
            }
        }
    };
    // The imports hide items of the calling module, such as its own `Result`.
    // The module hides the caller's names. A column of Diesel called `text` would turn that binding into a pattern.
    (@scope { $($item:tt)* }) => {
        #[allow(unused_imports, unused_qualifications, unreachable_pub, missing_docs, missing_debug_implementations)]
        const _: () = { mod glue {
            use $crate::database::{DatabaseFuture, Dialect, Transaction};

            pub struct Driver;

            $($item)*
        }};
    };
    ($($other:tt)*) => {
        ::std::compile_error!(
            "dtq has no driver with this name: choose `sqlx::Postgres`, `sqlx::Sqlite`, `sqlx::Any`, `sea_orm`, \
             `tokio_postgres`, `deadpool_postgres`, `diesel::Postgres`, `diesel::Sqlite`, `diesel_async::deadpool`, \
             `diesel_async::bb8` or `rusqlite`, or implement the traits in `dtq::database` yourself"
        );
    };
}
