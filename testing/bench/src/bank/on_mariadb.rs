//! The bank on MariaDB or MySQL. It makes a change as a reservation, in an XA transaction, or with a plain
//! statement.

use std::sync::Arc;

use reference_bank::Operation;
use tonic::{Request, Response, Status};
use unanimo_core::TransactionId;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{Conn, Error, Opts, OptsBuilder};
use unanimo_mariadb::{
    BoxError, ConnectError, Escrow, MariaDb, MariaDbOptions, Reservation, Reservations, Sql, Vote, Xa,
};
use unanimo_participant::{Enlistment, ParticipantOptions};

use super::plain_sql::{PlainConnection, PlainConnections, REFUSED, failed, not_interactive};
use super::work::Work;
use super::{account_and_amount, decode_change, escrow, to_operation, to_result};
use crate::databases::AdapterSettings;
use crate::wire::{self, bank_server};

const SCHEMA: &str = "
    create table if not exists accounts (account int unsigned primary key, balance bigint not null check (balance >= 0));
    create table if not exists changes (id binary(16) primary key, account int unsigned not null, amount bigint not null);
    create table if not exists postings like changes";
/// Replaces the accounts of [`SCHEMA`], so that only an escrow pays for its further columns.
const ESCROW_ACCOUNTS: &str = "
    create table if not exists accounts (
        account int unsigned primary key, balance bigint not null check (balance >= 0),
        pending_debits bigint not null default 0, pending_credits bigint not null default 0,
        check (balance - pending_debits >= 0))";
/// These servers cannot update and insert in one statement, except through a trigger. It is on a table of its
/// own, because a reservation inserts into `changes` and updates the account in separate steps.
const TRIGGER: &str = "
    create trigger post before insert on postings for each row begin
        update accounts set balance = balance + new.amount where account = new.account and balance + new.amount >= 0;
        if row_count() = 0 then signal sqlstate '45000'; end if;
    end";
/// The SQLSTATE with which [`TRIGGER`] refuses a change.
const TRIGGER_REFUSED: &str = "45000";
const POST: &str = "insert into postings values (?, ?, ?)";
const UPDATE: &str = "update accounts set balance = balance + ? where account = ? and balance + ? >= 0";
const INSERT: &str = "insert into changes values (?, ?, ?)";
/// Inserts no row if the account does not exist.
const INSERT_CREDIT: &str = "insert into changes select ?, account, ? from accounts where account = ?";
const DELETE: &str = "delete from changes where id = ?";

/// A bank whose accounts are in MariaDB. Clones share their state.
#[derive(Clone)]
pub(crate) struct MariaDbBank {
    /// The resource manager, if it takes part in interactive transactions.
    xa: Option<Xa>,
    plain: Arc<PlainConnections<Conn>>,
    work: Work,
}

/// Runs the operation of a branch as a reservation. A debit changes the balance when it is reserved, and a
/// credit when it is confirmed, so that no transaction can spend money from an undecided transaction. Either
/// kind runs one `update` and one `insert` in total, like a plain change.
pub(crate) struct AccountReservation(Work);

impl Reservation for AccountReservation {
    type Operation = Vec<u8>;

    fn read(operation: &[u8]) -> Result<Vec<u8>, BoxError> {
        Ok(operation.to_vec())
    }

    async fn reserve(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<Vote, BoxError> {
        let (id, change) = (sql.transaction(), decode_change(operation)?);
        self.0.perform().await;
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

/// Makes a change in the XA transaction of a branch.
async fn apply_change(mut sql: Sql, change: Operation, work: Work) -> Result<Vote, BoxError> {
    work.perform().await;
    let id = sql.transaction();
    let is_applied = PlainConnection::change(&mut *sql, id, change).await?;
    Ok(if is_applied { Vote::Yes } else { Vote::no(REFUSED) })
}

impl MariaDbBank {
    /// Connects a bank that makes a reservation for each change, and returns its resource manager, too.
    pub(crate) async fn with_reservations(
        url: &str,
        participant: &ParticipantOptions,
        adapter: AdapterSettings,
    ) -> Result<(Self, Reservations<AccountReservation>), ConnectError> {
        let (bank, server) = Self::connect(url, participant, adapter).await?;
        let reservation = AccountReservation(bank.work.clone());
        Ok((bank, server.reservation(reservation)))
    }

    /// Connects a bank whose accounts are an escrow, and returns its resource manager, too. Creates the
    /// tables, which the escrow checks.
    pub(crate) async fn with_escrow(
        url: &str,
        participant: &ParticipantOptions,
        adapter: AdapterSettings,
    ) -> Result<(Self, Reservations<Escrow>), BoxError> {
        let mut sql = Conn::connect(url).await?;
        sql.query_drop(format!("{ESCROW_ACCOUNTS}; {SCHEMA}")).await?;
        sql.disconnect().await?;
        let (bank, server) = Self::connect(url, participant, adapter).await?;
        Ok((bank, server.escrow(escrow()).await?))
    }

    /// Connects a bank that makes each change in an XA transaction, and returns its resource manager, too.
    pub(crate) async fn with_xa(
        url: &str,
        participant: &ParticipantOptions,
        adapter: AdapterSettings,
    ) -> Result<(Self, Xa), ConnectError> {
        let (mut bank, server) = Self::connect(url, participant, adapter).await?;
        let work = bank.work.clone();
        let xa = server.xa().await?.operation_bytes(move |sql, operation| {
            let work = work.clone();
            async move { apply_change(sql, decode_change(&operation)?, work).await }
        });
        bank.xa = Some(xa.clone());
        Ok((bank, xa))
    }

    async fn connect(
        url: &str,
        participant: &ParticipantOptions,
        adapter: AdapterSettings,
    ) -> Result<(Self, MariaDb), ConnectError> {
        let mut options = MariaDbOptions::new(url, participant);
        adapter.set_pool_sizes(&mut options.connections, &mut options.finishing_connections);
        let connections = options.connections + options.finishing_connections;
        let bank = Self {
            xa: None,
            plain: Arc::new(PlainConnections::new(url, connections)),
            work: Work::new(adapter),
        };
        Ok((bank, MariaDb::connect_with(options).await?))
    }

    /// Creates the tables, and opens accounts with this balance.
    pub(crate) async fn open_accounts(&self, accounts: u32, balance: u64) -> Result<(), Error> {
        let mut sql = Conn::connect(&self.plain.url).await?;
        sql.query_drop(SCHEMA).await?;
        sql.query_drop(TRIGGER).await?;
        let rows: Vec<_> = (0..accounts)
            .map(|account| format!("({account}, {balance})"))
            .collect();
        let insert = format!(
            "insert into accounts (account, balance) values {}",
            rows.join(", ")
        );
        sql.query_drop(insert).await?;
        sql.disconnect().await
    }

    async fn totals(&self) -> Result<(u64, u64), Error> {
        let mut sql = Conn::connect(&self.plain.url).await?;
        let query = "
            select cast(sum(balance) as unsigned), (select count(*) from changes) + (select count(*) from postings)
            from accounts";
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

    async fn change(&mut self, id: TransactionId, change: Operation) -> Result<bool, Error> {
        let (id, (account, amount)) = (id.as_u128().to_be_bytes(), account_and_amount(change));
        match self.exec_drop(POST, (&id[..], account, amount)).await {
            Err(Error::Server(error)) if error.state == TRIGGER_REFUSED => Ok(false),
            posted => posted.map(|()| true),
        }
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

    async fn get_totals(
        &self,
        _: Request<wire::GetTotalsRequest>,
    ) -> Result<Response<wire::GetTotalsReply>, Status> {
        let (balance, changes) = self.totals().await.map_err(failed)?;
        Ok(Response::new(wire::GetTotalsReply { balance, changes }))
    }
}
