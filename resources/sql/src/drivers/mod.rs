//! The supported drivers, each behind a feature.

#[cfg(feature = "mariadb")]
mod mariadb;
#[cfg(feature = "mysql_async")]
mod mysql_async;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(any(feature = "sqlx", feature = "sqlx08"))]
mod sqlx;
#[cfg(feature = "tokio-postgres")]
mod tokio_postgres;

#[cfg(feature = "mariadb")]
pub use self::mariadb::{MariaDbConnection, MariaDbConnector};
#[cfg(feature = "mysql_async")]
pub use self::mysql_async::check_usable;
#[cfg(feature = "postgres")]
pub use self::postgres::{PostgresConnection, PostgresConnector};
#[cfg(feature = "tokio-postgres")]
pub use self::tokio_postgres::{CachingClient, StatementCache};

#[cfg(any(feature = "postgres", feature = "sqlx", feature = "sqlx08"))]
const LAGGING_REPLY: &str = "the driver returned the reply to an earlier statement, such as an unfinished or refused COPY; the outcome is \
                             unknown, drop the connection";

/// A startup option that the server turns into a session setting, whereas a pooler refuses or ignores it.
/// This shows whether the connection leads through a pooler.
#[cfg(any(feature = "postgres", feature = "sqlx", feature = "sqlx08"))]
pub(crate) const REACHES_SERVER: &str = "unanimo.reaches_server";

/// The states with which a pooler refuses a startup option: a protocol violation, or an unsupported feature.
#[cfg(any(feature = "postgres", feature = "sqlx", feature = "sqlx08"))]
pub(crate) const UNSUPPORTED: [&str; 2] = ["08P01", "0A000"];
