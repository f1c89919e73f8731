//! The bank on MariaDB or MySQL makes a change as a reservation, in an XA transaction, or with a plain
//! statement.

use bank_transfer::banks::sql::Statements as _;
use reference_bank::Operation;
use tonic::{Request, Response, Status};
use unanimo_core::TransactionId;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{Conn, Error, Opts, OptsBuilder};
use unanimo_mariadb::{BoxError, MariaDb, MariaDbOptions, Reservation, Sql, Vote, Xa};
use unanimo_participant::{Enlistment, Participant, ParticipantOptions, Parts};

use super::operations::{account_and_amount, decode_change, to_operation, to_result};
use super::plain_sql::{PlainConnection, PlainConnections, not_interactive, vote};
use super::settings::{AdapterSettings, BankKind};
use super::tables::{POSTING_REFUSED, escrow};
use super::work::Work;
use crate::wire::{self, bank_server};

/// Changes a balance, too, through the table's trigger.
const POST: &str = "insert into postings values (?, null, ?, ?)";
/// Records a credit without changing the balance. Inserts no row if the account does not exist.
const RECORD_CREDIT: &str = "insert into ledger select ?, null, account, ? from accounts where account = ?";
const ERASE: &str = "delete from ledger where transaction = ?";

/// A bank whose accounts are in MariaDB.
pub(super) struct MariaDbBank {
    /// The resource manager, if it takes part in interactive transactions.
    xa: Option<Xa>,
    plain: PlainConnections<Conn>,
    work: Work,
}

impl MariaDbBank {
    /// Connects the bank, and starts its participant with the resource manager of the bank's kind.
    pub(super) async fn start(
        url: &str,
        participant: ParticipantOptions,
        parts: Parts,
        settings: AdapterSettings,
    ) -> Result<(Self, Participant), BoxError> {
        let mut options = MariaDbOptions::new(url, &participant);
        settings.set_pool_sizes(&mut options.connections, &mut options.finishing_connections);
        let mut bank = Self {
            xa: None,
            plain: PlainConnections::new(url, options.connections + options.finishing_connections),
            work: Work::new(settings),
        };
        let (server, work) = (MariaDb::connect_with(options).await?, bank.work.clone());
        let participant = match settings.kind.unwrap_or(BankKind::Reservations) {
            BankKind::Prepared => {
                let xa = server.xa().await?.operation_bytes(move |sql, operation| {
                    let work = work.clone();
                    async move { apply_change(sql, decode_change(&operation)?, work).await }
                });
                bank.xa = Some(xa.clone());
                Participant::start_with(participant, parts, xa).await?
            }
            BankKind::Reservations => {
                Participant::start_with(participant, parts, server.reservation(AccountReservation(work)))
                    .await?
            }
            BankKind::Escrow => {
                Participant::start_with(participant, parts, server.escrow(escrow()).await?).await?
            }
        };
        Ok((bank, participant))
    }
}

/// Makes a change in the XA transaction of a branch.
async fn apply_change(mut sql: Sql, change: Operation, work: Work) -> Result<Vote, BoxError> {
    work.perform().await;
    let id = sql.transaction();
    Ok(vote(PlainConnection::change(&mut *sql, id, change).await?))
}

/// Runs the operation of a branch as a reservation. A debit changes the balance when it is reserved, and a
/// credit when it is confirmed, so that no transaction can spend money from an undecided transaction. Either
/// kind runs one `update` and one `insert` in total, like a plain change.
#[derive(Default)]
pub(crate) struct AccountReservation(Work);

impl Reservation for AccountReservation {
    type Operation = Vec<u8>;

    fn read(operation: &[u8]) -> Result<Vec<u8>, BoxError> {
        Ok(operation.to_vec())
    }

    async fn reserve(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<Vote, BoxError> {
        let (id, change) = (sql.transaction(), decode_change(operation)?);
        self.0.perform().await;
        Ok(vote(match account_and_amount(change) {
            (account, debit @ ..0) => sql.add(account, debit).await?,
            (account, credit) => {
                sql.exec_drop(RECORD_CREDIT, (id.to_string(), credit, account.to_string()))
                    .await?;
                sql.affected_rows() == 1
            }
        }))
    }

    async fn confirm(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<(), BoxError> {
        let change = decode_change(operation)?;
        match account_and_amount(change) {
            (_, ..0) => sql.record(change).await,
            (account, credit) => sql.add(account, credit).await.map(drop),
        }
    }

    async fn cancel(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<(), BoxError> {
        let id = sql.transaction();
        match account_and_amount(decode_change(operation)?) {
            (account, debit @ ..0) => sql.add(account, -debit).await.map(drop),
            _ => Ok(sql.exec_drop(ERASE, (id.to_string(),)).await?),
        }
    }
}

impl PlainConnection for Conn {
    type Error = Error;

    async fn connect(url: &str) -> Result<Self, Error> {
        // Connects over TCP, like the resource manager. By default the driver would switch to the server's
        // Unix socket.
        let opts = OptsBuilder::from_opts(Opts::from_url(url)?).prefer_socket(false);
        Self::new(opts).await
    }

    async fn change(&mut self, id: TransactionId, change: Operation) -> Result<bool, Error> {
        let (account, amount) = account_and_amount(change);
        match self
            .exec_drop(POST, (id.to_string(), account.to_string(), amount))
            .await
        {
            Err(Error::Server(error)) if error.state == POSTING_REFUSED => Ok(false),
            posted => posted.map(|()| true),
        }
    }
}

#[tonic::async_trait]
impl bank_server::Bank for MariaDbBank {
    async fn change_plainly(
        &self,
        request: Request<wire::ChangePlainlyRequest>,
    ) -> Result<Response<wire::ChangePlainlyReply>, Status> {
        self.plain.change(request).await
    }

    async fn change_within(
        &self,
        request: Request<wire::ChangeWithinRequest>,
    ) -> Result<Response<wire::ChangeWithinReply>, Status> {
        let xa = self.xa.as_ref().ok_or_else(not_interactive)?;
        let enlistment = Enlistment::of(&request)?.clone();
        let wire::ChangeWithinRequest { account, amount } = request.into_inner();
        let (change, work) = (to_operation(account, amount)?, self.work.clone());
        let queries = async move |sql| to_result(apply_change(sql, change, work).await?);
        xa.join(&enlistment, queries).await?;
        Ok(Response::new(wire::ChangeWithinReply {}))
    }
}
