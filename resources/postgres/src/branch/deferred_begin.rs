//! A `begin` that is sent as a [prelude](crate::connections::prelude) of the operation's first statement, which saves a round trip.
//!
//! The operation then starts before the branch has its lock, but the server runs none of its SQL unless the `begin` and the lock have
//! succeeded. Its vote counts only after the server has confirmed both.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use unanimo_core::Vote;

use super::operation::VoteResult;
use crate::connections::driver::Driver;
use crate::connections::prelude::PreludeResult;
use crate::journal::early_records::EarlyRecord;

/// A `begin` whose result is outstanding.
pub(super) struct DeferredBegin(pub(super) oneshot::Receiver<PreludeResult>);

/// Why an operation's vote does not count.
#[derive(Debug, PartialEq)]
pub(crate) enum BeginFailure {
    /// The server has failed the `begin`, the lock or the early record, and has run no SQL of the operation.
    Refused(SqlState),
    /// The connection is lost or busy. The server may be running the operation's first statement.
    Unconfirmed,
}

impl DeferredBegin {
    /// Runs the operation, and cancels it if the `begin` fails. A refusal waits at most `grace` for an abandoned first statement.
    pub(super) async fn run<D: Driver>(
        mut self,
        connection: &mut D::Connection,
        record: Option<&mut EarlyRecord>,
        grace: Duration,
        operation: impl for<'a> FnOnce(&'a mut D::Connection) -> BoxFuture<'a, VoteResult>,
    ) -> Result<VoteResult, BeginFailure> {
        let mut running = operation(connection);
        let vote = tokio::select! {
            // Prefers the result, so that the operation seldom sees the error of the `begin` as that of its first statement.
            biased;
            result = &mut self.0 => {
                confirm(result.ok(), record)?;
                return Ok(running.await);
            }
            vote = &mut running => vote,
        };
        drop(running);
        // The operation has run no statement, or has abandoned its first one, so an empty query fetches the result.
        let fetching = async {
            tokio::select! {
                biased;
                result = &mut self.0 => result.ok(),
                _ = D::run(connection, "") => self.0.try_recv().ok(),
            }
        };
        let result = match vote {
            // The changes of an abandoned statement commit with a Yes. Any other vote ends that statement.
            Ok(Vote::Yes) => fetching.await,
            _ => timeout(grace, fetching).await.ok().flatten(),
        };
        confirm(result, record)?;
        Ok(vote)
    }
}

fn confirm(result: Option<PreludeResult>, record: Option<&mut EarlyRecord>) -> Result<(), BeginFailure> {
    let position = result
        .ok_or(BeginFailure::Unconfirmed)?
        .map_err(BeginFailure::Refused)?;
    if let Some(record) = record {
        record.note_reply(position.as_deref());
    }
    Ok(())
}
