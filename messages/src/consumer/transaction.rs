//! Runs a message's handler in an SQL transaction that the consumer begins, marks and commits.

use std::time::Duration;

use unanimo_sql::loan::{Isolation, Lender, LoanError};
use unanimo_sql::redact::redacted_chain;
use unanimo_sql::{BoxError, Database, Dialect, with_default_timeout};

use super::work::{PARTLY_COMMITTED, PermanentError, guard};
use crate::inbox::{Inbox, Mark};
use crate::message::Message;

/// The time for the consumer's own statements, in addition to the handler's.
pub(super) const MARGIN: Duration = Duration::from_secs(30);

/// The handler of [`Consumer::run_in_transaction`](super::Consumer::run_in_transaction): an `async` function
/// or closure that takes the connection and the message.
///
/// Unlike `AsyncFn`, this trait can require that the future, which borrows the connection, is `Send`.
#[diagnostic::on_unimplemented(
    message = "this is not a handler of messages",
    note = "a handler is `async |sql: &mut CONNECTION, message: Message| -> Result<(), BoxError>`"
)]
pub trait MessageHandler<'a, C: 'a>: Send {
    /// The future that the function returns.
    type Future: Future<Output = Result<(), BoxError>> + Send + 'a;

    /// Calls the function.
    fn handle(self, sql: &'a mut C, message: Message) -> Self::Future;
}

impl<'a, C: 'a, F, R> MessageHandler<'a, C> for F
where
    F: FnOnce(&'a mut C, Message) -> R + Send,
    R: Future<Output = Result<(), BoxError>> + Send + 'a,
{
    type Future = R;

    fn handle(self, sql: &'a mut C, message: Message) -> R {
        self(sql, message)
    }
}

/// The transactions of one consumer.
pub(super) struct Transactions<D: Database> {
    pub(super) lender: Lender<D>,
    pub(super) inbox: Inbox,
    pub(super) handler_timeout: Duration,
}

impl<D: Database> Transactions<D> {
    /// Commits the effects of a message with its mark, unless it is a duplicate.
    pub(super) async fn handle<H>(&self, handler: H, message: Message) -> Result<(), BoxError>
    where
        H: for<'a> MessageHandler<'a, D::Connection>,
    {
        let mark = Mark::from(&message);
        let mut loan = self.lender.begin(Isolation::Default).await?;
        if self.inbox.once(loan.connection(), mark.clone()).await? {
            let running = async {
                handler.handle(loan.lend(), message).await?;
                loan.take_back().await
            };
            if let Err(error) = guard("the handler", self.handler_timeout, running).await {
                // A statement may still be running. Closing the connection rolls back without waiting for it.
                let may_have_committed = loan.dialect() == Dialect::MariaDb;
                drop(loan);
                // The server cannot refuse a handler's commit. A retry would find the mark, and acknowledge
                // half of the effects.
                let has_ended = matches!(error.downcast_ref(), Some(LoanError::Ended));
                if may_have_committed
                    && with_default_timeout(self.is_marked(&mark))
                        .await
                        .unwrap_or(has_ended)
                {
                    return Err(
                        PermanentError(format!("{PARTLY_COMMITTED}: {}", redacted_chain(&*error))).into(),
                    );
                }
                return Err(error);
            }
        }
        loan.commit().await
    }

    async fn is_marked(&self, mark: &Mark) -> Result<bool, BoxError> {
        let mut loan = self.lender.begin(Isolation::Default).await?;
        let is_new = self.inbox.mark(loan.connection(), mark).await?;
        loan.roll_back().await;
        Ok(!is_new)
    }
}
