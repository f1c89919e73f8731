//! The bank on MariaDB. It makes a change either as a reservation within a Unanimo transaction, or in a plain
//! SQL transaction.

use std::sync::Arc;
use std::time::Duration;

use reference_bank::Operation;
use tonic::{Request, Response, Status};
use unanimo_core::TransactionId;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{Conn, Error, Opts, OptsBuilder};
use unanimo_mariadb::{
    BoxError, ConnectError, MariaDb, MariaDbOptions, Reservation, Reservations, Sql, Vote,
};
use unanimo_participant::ParticipantOptions;

use super::plain_sql::{Commit, PlainConnection, PlainConnections, REFUSED, failed};
use super::{account_and_amount, decode_change};
use crate::databases::AdapterSettings;
use crate::wire::{self, bank_server};

const SCHEMA: &str = "
    create table accounts (account int unsigned primary key, balance bigint not null check (balance >= 0));
    create table changes (id binary(16) primary key, account int unsigned not null, amount bigint not null)";
const UPDATE: &str = "update accounts set balance = balance + ? where account = ? and balance + ? >= 0";
const INSERT: &str = "insert into changes values (?, ?, ?)";
/// Inserts no row if the account does not exist.
const INSERT_CREDIT: &str = "insert into changes select ?, account, ? from accounts where account = ?";
const DELETE: &str = "delete from changes where id = ?";

const CONFIRM_LINGER_MS: u16 = 10;

/// A bank whose accounts are in MariaDB. Clones share their state.
#[derive(Clone)]
pub(crate) struct MariaDbBank {
    pub(crate) accounts: Reservations<AccountReservation>,
    plain: Arc<PlainConnections<Conn>>,
}

/// Runs the operation of a branch as a reservation. A debit changes the balance when it is reserved, and a
/// credit when it is confirmed, so that no transaction can spend money from an undecided transaction. Either
/// kind runs one `update` and one `insert` in total, like a plain change.
pub(crate) struct AccountReservation {
    confirm_linger: Option<Duration>,
}

impl Reservation for AccountReservation {
    type Operation = Vec<u8>;

    fn read(operation: &[u8]) -> Result<Vec<u8>, BoxError> {
        Ok(operation.to_vec())
    }

    async fn reserve(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<Vote, BoxError> {
        let (id, change) = (sql.transaction(), decode_change(operation)?);
        let is_possible = match change.debited().is_some() {
            true => update(sql, change).await?,
            false => insert_credit(sql, id, change).await?,
        };
        Ok(if is_possible { Vote::Yes } else { Vote::no(REFUSED) })
    }

    async fn confirm(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<(), BoxError> {
        let (id, change) = (sql.transaction(), decode_change(operation)?);
        if change.debited().is_some() {
            return Ok(insert(sql, id, change).await?);
        }
        update(sql, change).await?;
        Ok(())
    }

    async fn cancel(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<(), BoxError> {
        if let Operation::Debit { account, amount } = decode_change(operation)? {
            update(sql, Operation::Credit { account, amount }).await?;
            return Ok(());
        }
        let id = sql.transaction().as_u128().to_be_bytes();
        Ok(sql.exec_drop(DELETE, (&id[..],)).await?)
    }

    fn confirm_linger(&self) -> Option<Duration> {
        self.confirm_linger
    }
}

/// Changes the balance. False if there is no such account, or too little money.
async fn update(sql: &mut Conn, change: Operation) -> Result<bool, Error> {
    let (account, amount) = account_and_amount(change);
    sql.exec_drop(UPDATE, (amount, account, amount)).await?;
    Ok(sql.affected_rows() == 1)
}

async fn insert(sql: &mut Conn, id: TransactionId, change: Operation) -> Result<(), Error> {
    let (account, amount) = account_and_amount(change);
    let id = id.as_u128().to_be_bytes();
    sql.exec_drop(INSERT, (&id[..], account, amount)).await
}

/// Records a credit without changing the balance. False if there is no such account.
async fn insert_credit(sql: &mut Conn, id: TransactionId, change: Operation) -> Result<bool, Error> {
    let (account, amount) = account_and_amount(change);
    let id = id.as_u128().to_be_bytes();
    sql.exec_drop(INSERT_CREDIT, (&id[..], amount, account)).await?;
    Ok(sql.affected_rows() == 1)
}

impl MariaDbBank {
    /// Connects the resource manager of this participant.
    pub(crate) async fn connect(
        url: &str,
        participant: &ParticipantOptions,
        adapter: AdapterSettings,
    ) -> Result<Self, ConnectError> {
        let mut options = MariaDbOptions::new(url, participant);
        adapter.set_pool_sizes(&mut options.connections, &mut options.finishing_connections);
        let connections = options.connections + options.finishing_connections;
        let linger_ms = adapter.confirm_linger_ms.unwrap_or(CONFIRM_LINGER_MS);
        let confirm_linger = (linger_ms > 0).then(|| Duration::from_millis(linger_ms.into()));
        Ok(Self {
            accounts: MariaDb::connect_with(options)
                .await?
                .reservation(AccountReservation { confirm_linger }),
            plain: Arc::new(PlainConnections::new(url, connections)),
        })
    }

    /// Creates the tables, and opens accounts with this balance.
    pub(crate) async fn open_accounts(&self, accounts: u32, balance: u64) -> Result<(), Error> {
        let mut sql = Conn::connect(&self.plain.url).await?;
        sql.query_drop(SCHEMA).await?;
        let last = accounts.saturating_sub(1);
        let insert = format!("insert into accounts select seq, {balance} from seq_0_to_{last}");
        sql.query_drop(insert).await?;
        sql.disconnect().await
    }

    async fn totals(&self) -> Result<(u64, u64), Error> {
        let mut sql = Conn::connect(&self.plain.url).await?;
        let query = "select cast(sum(balance) as unsigned), (select count(*) from changes) from accounts";
        let totals = sql.query_first(query).await?;
        sql.disconnect().await?;
        Ok(totals.unwrap_or_default())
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

    async fn change(&mut self, id: TransactionId, change: Operation, commit: Commit) -> Result<bool, Error> {
        let (begin, roll_back) = match commit {
            Commit::OnePhase => ("start transaction".to_owned(), "rollback".to_owned()),
            Commit::TwoPhase => (
                format!("xa start '{id}'"),
                format!("xa end '{id}'; xa rollback '{id}'"),
            ),
        };
        self.query_drop(begin).await?;
        if !update(self, change).await? {
            self.query_drop(roll_back).await?;
            return Ok(false);
        }
        insert(self, id, change).await?;
        match commit {
            Commit::OnePhase => self.query_drop("commit").await?,
            Commit::TwoPhase => {
                self.query_drop(format!("xa end '{id}'; xa prepare '{id}'"))
                    .await?;
                // Uses the connection that ran `xa prepare`, without a reset in between. Otherwise the server
                // would lose the commit.
                self.query_drop(format!("xa commit '{id}'")).await?;
            }
        }
        Ok(true)
    }
}

#[tonic::async_trait]
impl bank_server::Bank for MariaDbBank {
    async fn open_accounts(
        &self,
        request: Request<wire::OpenAccountsRequest>,
    ) -> Result<Response<wire::OpenAccountsReply>, Status> {
        let wire::OpenAccountsRequest { accounts, balance } = request.into_inner();
        self.open_accounts(accounts, balance).await.map_err(failed)?;
        Ok(Response::new(wire::OpenAccountsReply {}))
    }

    async fn change_plainly(
        &self,
        request: Request<wire::ChangePlainlyRequest>,
    ) -> Result<Response<wire::ChangePlainlyReply>, Status> {
        self.plain.change(request, Commit::OnePhase).await
    }

    async fn change_in_two_phases(
        &self,
        request: Request<wire::ChangePlainlyRequest>,
    ) -> Result<Response<wire::ChangePlainlyReply>, Status> {
        self.plain.change(request, Commit::TwoPhase).await
    }

    async fn change_within(
        &self,
        _: Request<wire::ChangeWithinRequest>,
    ) -> Result<Response<wire::ChangeWithinReply>, Status> {
        Err(Status::unimplemented(
            "banks in MariaDB do not support interactive transactions; choose another storage with --bank",
        ))
    }

    async fn get_totals(
        &self,
        _: Request<wire::GetTotalsRequest>,
    ) -> Result<Response<wire::GetTotalsReply>, Status> {
        let (balance, changes) = self.totals().await.map_err(failed)?;
        Ok(Response::new(wire::GetTotalsReply { balance, changes }))
    }
}
