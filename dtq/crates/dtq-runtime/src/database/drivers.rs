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
    note = "with Diesel, call the function whose name ends in `_blocking`"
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
    label = "expected the connection of an open transaction, such as `&mut *conn`",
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
/// | `sea_orm::Postgres` (2) | `.in_transaction(&tx).await` | `DatabaseConnection` |
/// | `tokio_postgres` (0.7.19 or later) | `.in_transaction(&tx).await` | nothing: it has no pool |
/// | `deadpool_postgres` | `.in_transaction(&tx).await` | `Pool` |
/// | `diesel::Postgres` (2, with the `r2d2` feature) | `.in_transaction_blocking(&mut *conn)` | `r2d2::Pool` |
/// | `diesel_async::deadpool`, `diesel_async::bb8` (0.10, Postgres) | `.in_transaction(&mut *conn).await` | `Pool` |
///
/// Each also accepts a connection in place of a transaction, so a helper function needs only one version.
///
/// The driver's crate must be a direct dependency and must not be renamed. `sqlx::Any` supports Postgres and SQLite.
#[macro_export]
macro_rules! driver {
    (sqlx::Postgres) => {
        $crate::driver!(@sqlx Postgres, PgConnection, |_connection| "postgres", |_pool| "postgres");
    };
    (sqlx::Sqlite) => {
        $crate::driver!(@sqlx Sqlite, SqliteConnection, |_connection| "sqlite", |_pool| "sqlite");
    };
    (sqlx::Any) => {
        $crate::driver!(
            @sqlx Any, AnyConnection,
            |connection| connection.backend_name(),
            |pool| pool.connect_options().database_url.scheme()
        );
    };
    (sea_orm::Postgres) => {
        $crate::driver!(@scope {
            use ::sea_orm::{
                ConnectionTrait, DatabaseConnection, DatabaseExecutor, DatabaseTransaction, DbBackend, Statement,
            };

            async fn texts(
                connection: &impl ConnectionTrait,
                sql: &'static str,
                parameter: String,
            ) -> Result<Vec<String>, $crate::BoxError> {
                let rows = connection
                    .query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, [parameter.into()]))
                    .await?;
                rows.iter().map(|row| Ok(row.try_get_by_index(0)?)).collect()
            }

            $crate::driver!(@transaction &DatabaseTransaction, texts, |_own| "postgres", /* is_open */ true);
            $crate::driver!(@transaction &DatabaseConnection, texts, |_own| "postgres", /* is_open */ false);
            $crate::driver!(
                @transaction &DatabaseExecutor<'_>, texts, |_own| "postgres",
                !::std::matches!(_own, DatabaseExecutor::Connection(_))
            );

            impl Database<Driver> for DatabaseConnection {
                fn dialect(&self) -> Dialect {
                    Dialect::Postgres
                }

                fn query(&self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
                    Box::pin(texts(self, sql, parameter))
                }
            }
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

            impl Database<Driver> for ::deadpool_postgres::Pool {
                fn dialect(&self) -> Dialect {
                    Dialect::Postgres
                }

                fn query(&self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
                    Box::pin(async move { Transaction::<Driver>::query(&mut &self.get().await?, sql, parameter).await })
                }
            }
        });
    };
    (diesel::Postgres) => {
        $crate::driver!(@scope {
            use ::diesel::connection::{AnsiTransactionManager, TransactionManager};
            use ::diesel::r2d2::{ConnectionManager, Pool, PooledConnection};
            use ::diesel::sql_types::Text;
            use ::diesel::{PgConnection, RunQueryDsl};
            use $crate::database::BlockingTransaction;

            fn texts(
                connection: &mut PgConnection,
                sql: &'static str,
                parameter: String,
            ) -> Result<Vec<String>, $crate::BoxError> {
                let lines = ::diesel::sql_query(sql).bind::<Text, _>(parameter).load::<Line>(connection)?;
                Ok(lines.into_iter().map(|line| line.0).collect())
            }

            $crate::driver!(@diesel_is_open PgConnection);
            $crate::driver!(@diesel_transaction PgConnection);
            $crate::driver!(@diesel_transaction PooledConnection<ConnectionManager<PgConnection>>);
            $crate::driver!(@diesel_line);

            impl Database<Driver> for Pool<ConnectionManager<PgConnection>> {
                fn dialect(&self) -> Dialect {
                    Dialect::Postgres
                }

                fn query(&self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
                    let pool = self.clone();
                    $crate::__private::unblock(move || texts(&mut *pool.get()?, sql, parameter))
                }
            }
        });
    };
    (diesel_async::$pool:ident) => {
        $crate::driver!(@scope {
            use ::diesel::sql_types::Text;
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

            $crate::driver!(@diesel_is_open AsyncPgConnection);
            $crate::driver!(@transaction &mut AsyncPgConnection, texts, |_own| "postgres", is_open(_own));
            $crate::driver!(
                @transaction &mut $crate::driver!(@diesel_async_connection $pool),
                texts, |_own| "postgres", is_open(_own)
            );
            $crate::driver!(@diesel_line);

            impl Database<Driver> for Pool<AsyncPgConnection> {
                fn dialect(&self) -> Dialect {
                    Dialect::Postgres
                }

                fn query(&self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
                    Box::pin(async move { texts(&mut *self.get().await?, sql, parameter).await })
                }
            }
        });
    };

    // The rules that start with `@` are internal. Each driver defines a `texts` function, which runs a statement and
    // returns its only column, and implements the traits with it.
    (@diesel_async_connection deadpool) => { ::diesel_async::pooled_connection::deadpool::Object<AsyncPgConnection> };
    (@diesel_async_connection bb8) => {
        ::diesel_async::pooled_connection::bb8::PooledConnection<'_, AsyncPgConnection>
    };
    (@diesel_is_open $connection:ty) => {
        fn is_open(connection: &mut $connection) -> bool {
            AnsiTransactionManager::transaction_manager_status_mut(connection)
                .transaction_depth()
                .is_ok_and(|depth| depth.is_some())
        }
    };
    (@diesel_transaction $connection:ty) => {
        impl BlockingTransaction<Driver> for &mut $connection {
            fn dialect(&self) -> Dialect {
                Dialect::Postgres
            }

            fn is_open(&mut self) -> bool {
                is_open(self)
            }

            fn query(&mut self, sql: &'static str, parameter: String) -> Result<Vec<String>, $crate::BoxError> {
                texts(self, sql, parameter)
            }
        }
    };
    (@diesel_line) => {
        struct Line(String);

        impl ::diesel::QueryableByName<::diesel::pg::Pg> for Line {
            fn build<'a>(
                row: &impl ::diesel::row::NamedRow<'a, ::diesel::pg::Pg>,
            ) -> ::diesel::deserialize::Result<Self> {
                let field = ::diesel::row::Row::get(row, 0_usize).ok_or("a row has no column")?;
                let text = ::diesel::deserialize::FromSql::<Text, ::diesel::pg::Pg>::from_nullable_sql;
                text(::diesel::row::Field::value(&field)).map(Self)
            }
        }
    };
    // The closures return the name of the database.
    (
        @sqlx $database:ident,
        $connection_type:ident,
        |$connection:ident| $of_connection:expr,
        |$pool:ident| $of_pool:expr
    ) => {
        $crate::driver!(@scope {
            async fn texts(
                connection: &mut ::sqlx::$connection_type,
                sql: &'static str,
                parameter: String,
            ) -> Result<Vec<String>, $crate::BoxError> {
                Ok(::sqlx::query_scalar(sql).bind(parameter).fetch_all(connection).await?)
            }

            fn is_open(connection: &::sqlx::$connection_type) -> bool {
                ::sqlx::Connection::is_in_transaction(connection)
            }

            $crate::driver!(
                @transaction &mut ::sqlx::$connection_type, texts, |$connection| $of_connection, is_open($connection)
            );
            $crate::driver!(
                @transaction &mut ::sqlx::Transaction<'_, ::sqlx::$database>,
                texts, |$connection| $of_connection, is_open($connection)
            );
            $crate::driver!(
                @transaction &mut ::sqlx::pool::PoolConnection<::sqlx::$database>,
                texts, |$connection| $of_connection, is_open($connection)
            );

            impl Database<Driver> for ::sqlx::Pool<::sqlx::$database> {
                fn dialect(&self) -> Dialect {
                    let $pool = self;
                    $crate::__private::dialect_named($of_pool)
                }

                fn query(&self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
                    Box::pin(async move { Ok(::sqlx::query_scalar(sql).bind(parameter).fetch_all(self).await?) })
                }
            }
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

            $crate::driver!(@transaction &$connection, texts, |_own| "postgres", $is_open);
        };
    };
    // Implements `Transaction`. `$database` is the database's name, and `$is_open` is true inside a transaction.
    // Both expressions can refer to the connection as `$own`.
    (@transaction $connection:ty, $query:ident, |$own:ident| $database:expr, $is_open:expr) => {
        impl Transaction<Driver> for $connection {
            fn dialect(&self) -> Dialect {
                let $own = self;
                $crate::__private::dialect_named($database)
            }

            fn is_open(&mut self) -> bool {
                let $own = self;
                $is_open
            }

            fn query(&mut self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
                Box::pin($query(*self, sql, parameter))
            }
        }
    };
    // The imports hide items of the calling module, such as its own `Result`.
    (@scope { $($item:tt)* }) => {
        #[allow(unused_imports, unused_qualifications, unreachable_pub, missing_docs, missing_debug_implementations)]
        const _: () = {
            use ::std::prelude::rust_2021::{Box, Ok, Result, String, Vec};
            use $crate::database::{Database, DatabaseFuture, Dialect, Transaction};

            pub struct Driver;

            $($item)*
        };
    };
    ($($other:tt)*) => {
        ::std::compile_error!(
            "dtq has no driver with this name: choose `sqlx::Postgres`, `sqlx::Sqlite`, `sqlx::Any`, \
             `sea_orm::Postgres`, `tokio_postgres`, `deadpool_postgres`, `diesel::Postgres`, `diesel_async::deadpool` \
             or `diesel_async::bb8`, or implement the traits in `dtq::database` yourself"
        );
    };
}
