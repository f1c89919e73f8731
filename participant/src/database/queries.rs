//! A service's functions for SQL transactions, with their types erased.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use serde::de::DeserializeOwned;
use unanimo_core::Vote;

use super::BoxError;
use crate::{Bytes, parse_operation, refusal_reason};

/// A service's function for an SQL transaction: an `async` function or closure that takes the connection, and
/// the operation if there is one.
///
/// Unlike `AsyncFn`, this trait can require that the future, which borrows the connection, is `Send`.
#[diagnostic::on_unimplemented(
    message = "this is not a function for an SQL transaction",
    note = "an operation is `async |sql: &mut CONNECTION, operation: O| -> Result<Vote, BoxError>`, and a method's queries are \
            `async move |sql: &mut CONNECTION| -> Result<T, BoxError>`",
    note = "the connection is `Sql`, or the connection type of the service's driver"
)]
pub trait Queries<'a, C: 'a, A>: Send {
    /// The result of the queries.
    type Read;
    /// The future of a call.
    type Future: Future<Output = Result<Self::Read, BoxError>> + Send + 'a;

    /// Calls the function.
    fn run(self, sql: &'a mut C, arguments: A) -> Self::Future;
}

impl<'a, C, O, T, F, R> Queries<'a, C, (O,)> for F
where
    C: 'a,
    F: FnOnce(&'a mut C, O) -> R + Send,
    R: Future<Output = Result<T, BoxError>> + Send + 'a,
{
    type Read = T;
    type Future = R;

    fn run(self, sql: &'a mut C, (operation,): (O,)) -> R {
        self(sql, operation)
    }
}

impl<'a, C, T, F, R> Queries<'a, C, ()> for F
where
    C: 'a,
    F: FnOnce(&'a mut C) -> R + Send,
    R: Future<Output = Result<T, BoxError>> + Send + 'a,
{
    type Read = T;
    type Future = R;

    fn run(self, sql: &'a mut C, (): ()) -> R {
        self(sql)
    }
}

/// The result of an operation.
pub type VoteResult = Result<Vote, BoxError>;

/// The service's function that executes an operation, given as bytes.
pub type Run<C> = Arc<dyn for<'a> Fn(&'a mut C, Bytes) -> BoxFuture<'a, VoteResult> + Send + Sync>;

/// The queries of one call in an interactive transaction.
pub type BoxedQueries<C> = Box<dyn for<'a> FnOnce(&'a mut C) -> BoxFuture<'a, VoteResult> + Send>;

/// Wraps a function whose operations are JSON.
pub fn json<C, O, F>(run: F) -> Run<C>
where
    C: Send + 'static,
    O: DeserializeOwned,
    F: for<'a> Queries<'a, C, (O,), Read = Vote> + Clone + Sync + 'static,
{
    Arc::new(move |sql, operation| match parse_operation(&operation) {
        Ok(operation) => run.clone().run(sql, (operation,)).boxed(),
        Err(error) => ready(Ok(refusal_reason(&error).into())).boxed(),
    })
}

/// Wraps a function that takes its operations as raw bytes.
pub fn bytes<C, F>(run: F) -> Run<C>
where
    C: Send + 'static,
    F: for<'a> Queries<'a, C, (Bytes,), Read = Vote> + Clone + Sync + 'static,
{
    Arc::new(move |sql, operation| run.clone().run(sql, (operation,)).boxed())
}
