//! The bank on PostgreSQL. It makes a change in a prepared transaction, as a reservation, or with a plain
//! statement.

use std::sync::Arc;

use bytes::Bytes;
use reference_bank::Operation;
use tonic::{Request, Response, Status};
use unanimo_core::TransactionId;
use unanimo_participant::{Enlistment, ParticipantOptions};
use unanimo_postgres::tokio_postgres::{Client, Error, NoTls, Statement, connect};
use unanimo_postgres::{
    BoxError, ConnectError, Escrow, Postgres, PostgresOptions, Reservation, Reservations, Sql, Vote,
};

use super::plain_sql::{PlainConnection, PlainConnections, REFUSED, failed, not_interactive};
use super::work::Work;
use super::{account_and_amount, decode_change, escrow, to_operation, to_result};
use crate::databases::{AdapterSettings, BankKind};
use crate::wire::{self, bank_server};

const SCHEMA: &str = "
    create table if not exists accounts (account int primary key, balance bigint not null check (balance >= 0));
    create table if not exists changes (id uuid primary key, account int not null, amount bigint not null)";
/// Replaces the accounts of [`SCHEMA`], so that only an escrow pays for its further columns.
const ESCROW_ACCOUNTS: &str = "
    create table if not exists accounts (
        account int primary key, balance bigint not null check (balance >= 0),
        pending_debits bigint not null default 0, pending_credits bigint not null default 0,
        check (balance - pending_debits >= 0))";
const UPDATE: &str = "update accounts set balance = balance + $2 where account = $1 and balance + $2 >= 0";
const INSERT: &str = "insert into changes values ($1::text::uuid, $2, $3)";
/// Inserts no row if the account does not exist.
const INSERT_CREDIT: &str =
    "insert into changes select $1::text::uuid, account, $3 from accounts where account = $2";
const DELETE: &str = "delete from changes where id = $1::text::uuid";
/// [`UPDATE`] and [`INSERT`] in one statement.
const CHANGE: &str = "
    with changed as (
        update accounts set balance = balance + $3 where account = $2 and balance + $3 >= 0 returning account)
    insert into changes select $1::text::uuid, account, $3 from changed";

/// A bank whose accounts are in PostgreSQL. Clones share their state.
#[derive(Clone)]
pub(crate) struct PostgresBank {
    pub(crate) postgres: Postgres,
    plain: Arc<PlainConnections<PlainPostgres>>,
    settings: AdapterSettings,
    work: Work,
}

impl PostgresBank {
    /// Connects the resource manager of this participant.
    pub(crate) async fn connect(
        url: &str,
        participant: &ParticipantOptions,
        adapter: AdapterSettings,
    ) -> Result<Self, ConnectError> {
        let mut options = PostgresOptions::new(url, participant);
        adapter.set_pool_sizes(&mut options.connections, &mut options.finishing_connections);
        let connections = options.connections + options.finishing_connections;
        let work = Work::new(adapter);
        let shared = work.clone();
        let run = async move |sql: &mut Sql, operation: Bytes| {
            apply_change(sql, decode_change(&operation)?, &shared, adapter.one_statement).await
        };
        Ok(Self {
            postgres: Postgres::connect_with(options).await?.operation_bytes(run),
            plain: Arc::new(PlainConnections::new(url, connections)),
            settings: adapter,
            work,
        })
    }

    /// The resource manager of a bank that makes a reservation for each change.
    pub(crate) fn reservations(&self) -> Reservations<AccountReservation> {
        self.postgres
            .clone()
            .reservation(AccountReservation(self.work.clone()))
    }

    /// The resource manager of a bank whose accounts are an escrow. Creates the tables, which it checks.
    pub(crate) async fn escrow(&self) -> Result<Reservations<Escrow>, BoxError> {
        let client = client(&self.plain.url).await?;
        client
            .batch_execute(&format!("{ESCROW_ACCOUNTS}; {SCHEMA}"))
            .await?;
        Ok(self.postgres.clone().escrow(escrow()).await?)
    }

    /// Creates the tables, and opens accounts with this balance.
    pub(crate) async fn open_accounts(&self, accounts: u32, balance: u64) -> Result<(), Error> {
        let client = client(&self.plain.url).await?;
        client.batch_execute(SCHEMA).await?;
        let insert = format!(
            "insert into accounts select account, {balance} from generate_series(0, {accounts} - 1) account"
        );
        client.batch_execute(&insert).await
    }
}

/// Makes a change in the SQL transaction of a branch.
async fn apply_change(
    sql: &Sql,
    change: Operation,
    work: &Work,
    one_statement: bool,
) -> Result<Vote, BoxError> {
    work.perform().await;
    let is_applied = match one_statement {
        true => record(sql, CHANGE, change).await?,
        false => update(sql, change).await? && record(sql, INSERT, change).await?,
    };
    Ok(if is_applied { Vote::Yes } else { Vote::no(REFUSED) })
}

/// Changes the balance. False if there is no such account, or too little money.
async fn update(sql: &Sql, change: Operation) -> Result<bool, Error> {
    let (account, amount) = account_and_amount(change);
    Ok(sql.execute(UPDATE, &[&account.cast_signed(), &amount]).await? == 1)
}

/// Runs a statement that inserts the change under the id of its transaction. False if it inserts no row.
async fn record(sql: &Sql, statement: &str, change: Operation) -> Result<bool, Error> {
    let (id, (account, amount)) = (sql.transaction().to_string(), account_and_amount(change));
    Ok(sql
        .execute(statement, &[&id, &account.cast_signed(), &amount])
        .await?
        == 1)
}

/// Runs the operation of a branch as a reservation, in the same steps as the bank on MariaDB.
pub(crate) struct AccountReservation(Work);

impl Reservation for AccountReservation {
    type Operation = Vec<u8>;

    fn read(operation: &[u8]) -> Result<Vec<u8>, BoxError> {
        Ok(operation.to_vec())
    }

    async fn reserve(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<Vote, BoxError> {
        let change = decode_change(operation)?;
        self.0.perform().await;
        let is_possible = match change.debited().is_some() {
            true => update(sql, change).await?,
            false => record(sql, INSERT_CREDIT, change).await?,
        };
        Ok(if is_possible { Vote::Yes } else { Vote::no(REFUSED) })
    }

    async fn confirm(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<(), BoxError> {
        let change = decode_change(operation)?;
        match change.debited().is_some() {
            true => record(sql, INSERT, change).await?,
            false => update(sql, change).await?,
        };
        Ok(())
    }

    async fn cancel(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<(), BoxError> {
        if let Operation::Debit { account, amount } = decode_change(operation)? {
            update(sql, Operation::Credit { account, amount }).await?;
            return Ok(());
        }
        sql.execute(DELETE, &[&sql.transaction().to_string()]).await?;
        Ok(())
    }
}

/// A connection for plain changes, with its prepared statement.
struct PlainPostgres {
    client: Client,
    change: Statement,
}

impl PlainConnection for PlainPostgres {
    type Error = Error;

    async fn connect(url: &str) -> Result<Self, Error> {
        let client = client(url).await?;
        let change = client.prepare(CHANGE).await?;
        Ok(Self { client, change })
    }

    async fn change(&mut self, id: TransactionId, change: Operation) -> Result<bool, Error> {
        let (account, amount) = account_and_amount(change);
        let (id, account) = (id.to_string(), account.cast_signed());
        Ok(self
            .client
            .execute(&self.change, &[&id, &account, &amount])
            .await?
            == 1)
    }
}

async fn client(url: &str) -> Result<Client, Error> {
    let (client, connection) = connect(url, NoTls).await?;
    // The task's result is ignored, because connection errors also reach the client. The task ends when the
    // client is dropped.
    tokio::spawn(connection);
    Ok(client)
}

#[tonic::async_trait]
impl bank_server::Bank for PostgresBank {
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
        if self.settings.kind.is_some_and(|kind| kind != BankKind::Prepared) {
            return Err(not_interactive());
        }
        let enlistment = Enlistment::of(&request)?.clone();
        let wire::ChangeWithinRequest { account, amount } = request.into_inner();
        let change = to_operation(account, amount)?;
        let (work, one_statement) = (self.work.clone(), self.settings.one_statement);
        let joined = self.postgres.join(&enlistment, async move |sql: &mut Sql| {
            to_result(apply_change(sql, change, &work, one_statement).await?)
        });
        joined.await?;
        Ok(Response::new(wire::ChangeWithinReply {}))
    }

    async fn get_totals(
        &self,
        _: Request<wire::GetTotalsRequest>,
    ) -> Result<Response<wire::GetTotalsReply>, Status> {
        let totals = async {
            let query = "select (select sum(balance) from accounts)::bigint, (select count(*) from changes)";
            let client = client(&self.plain.url).await?;
            client.query_one(query, &[]).await
        };
        let totals = totals.await.map_err(failed)?;
        let total = |column| totals.try_get::<_, i64>(column).map(i64::cast_unsigned);
        Ok(Response::new(wire::GetTotalsReply {
            balance: total(0).map_err(failed)?,
            changes: total(1).map_err(failed)?,
        }))
    }
}
