//! Changes without a coordinator, in the fastest form that SQL has: one prepared statement in autocommit mode,
//! which takes one round trip.

use std::error::Error;

use parking_lot::Mutex;
use reference_bank::Operation;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};
use unanimo_core::{TransactionId, Vote, error_chain};

use super::operations::read_plain_change;
use crate::wire;

/// Why a change is refused.
const REFUSED: &str = "unknown account, or insufficient funds";

/// The vote on a statement that changes nothing if the change is refused.
pub(super) fn vote(is_applied: bool) -> Vote {
    if is_applied { Vote::Yes } else { Vote::no(REFUSED) }
}

/// The answer to a call within an interactive transaction, from a bank of a kind that has none.
pub(super) fn not_interactive() -> Status {
    Status::unimplemented("only banks with --kind prepared take part in interactive transactions")
}

pub(super) trait PlainConnection: Sized + Send {
    type Error: Error + Send + 'static;

    fn connect(url: &str) -> impl Future<Output = Result<Self, Self::Error>> + Send;

    /// Makes a change in an SQL transaction of its own. False if it is refused.
    fn change(
        &mut self,
        id: TransactionId,
        change: Operation,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send;
}

/// A pool of connections for plain transactions, as large as both pools of the resource manager together. A
/// connection whose transaction fails is closed.
pub(super) struct PlainConnections<C> {
    url: String,
    permits: Semaphore,
    idle: Mutex<Vec<C>>,
}

impl<C: PlainConnection> PlainConnections<C> {
    pub(super) fn new(url: &str, size: usize) -> Self {
        Self {
            url: url.to_owned(),
            permits: Semaphore::new(size),
            idle: Mutex::default(),
        }
    }

    /// Answers a call for a plain change.
    pub(super) async fn change(
        &self,
        request: Request<wire::ChangePlainlyRequest>,
    ) -> Result<Response<wire::ChangePlainlyReply>, Status> {
        let (id, change) = read_plain_change(&request.into_inner())?;
        // The semaphore is never closed.
        let _permit = self.permits.acquire().await;
        let idle = self.idle.lock().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => C::connect(&self.url).await.map_err(failed)?,
        };
        let is_applied = connection.change(id, change).await.map_err(failed)?;
        let mut idle = self.idle.lock();
        idle.push(connection);
        match is_applied {
            true => Ok(Response::new(wire::ChangePlainlyReply {})),
            false => Err(Status::failed_precondition(REFUSED)),
        }
    }
}

pub(super) fn failed(error: impl Error + 'static) -> Status {
    Status::internal(error_chain(&error))
}
