//! The bank on PostgreSQL. It runs the same SQL either within a Unanimo transaction, or in a plain SQL
//! transaction.

use std::sync::Arc;

use bytes::Bytes;
use reference_bank::Operation;
use tonic::{Request, Response, Status};
use unanimo_core::TransactionId;
use unanimo_participant::{Enlistment, ParticipantOptions};
use unanimo_postgres::tokio_postgres::{Client, Error, NoTls, Statement, connect};
use unanimo_postgres::{BoxError, ConnectError, Postgres, PostgresOptions, Sql, Vote};

use super::plain_sql::{Commit, PlainConnection, PlainConnections, REFUSED, failed};
use super::{account_and_amount, decode_change, to_operation};
use crate::databases::AdapterSettings;
use crate::wire::{self, bank_server};

const SCHEMA: &str = "
    create table accounts (account int primary key, balance bigint not null check (balance >= 0));
    create table changes (id uuid primary key, account int not null, amount bigint not null)";
const UPDATE: &str = "update accounts set balance = balance + $2 where account = $1 and balance + $2 >= 0";
const INSERT: &str = "insert into changes values ($1::text::uuid, $2, $3)";

/// A bank whose accounts are in PostgreSQL. Clones share their state.
#[derive(Clone)]
pub(crate) struct PostgresBank {
    pub(crate) postgres: Postgres,
    plain: Arc<PlainConnections<PlainPostgres>>,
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
        Ok(Self {
            postgres: Postgres::connect_with(options).await?.operation_bytes(run),
            plain: Arc::new(PlainConnections::new(url, connections)),
        })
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

/// Runs the operation of a branch in a one-shot transaction.
async fn run(sql: &mut Sql, operation: Bytes) -> Result<Vote, BoxError> {
    apply_change(sql, decode_change(&operation)?).await
}

async fn apply_change(sql: &Sql, change: Operation) -> Result<Vote, BoxError> {
    let (account, amount) = account_and_amount(change);
    let account = account.cast_signed();
    if sql.execute(UPDATE, &[&account, &amount]).await? == 0 {
        return Ok(Vote::no(REFUSED));
    }
    let id = sql.transaction().to_string();
    sql.execute(INSERT, &[&id, &account, &amount]).await?;
    Ok(Vote::Yes)
}

/// Applies the change of a call that has joined an interactive transaction. A refusal is returned as an
/// error, not as a vote.
async fn apply_joined(sql: &mut Sql, change: Operation) -> Result<(), BoxError> {
    match apply_change(sql, change).await? {
        Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly => Ok(()),
        Vote::No { reason } => Err(reason.into()),
    }
}

/// A connection for plain transactions, with its prepared statements.
struct PlainPostgres {
    client: Client,
    update: Statement,
    insert: Statement,
}

impl PlainConnection for PlainPostgres {
    type Error = Error;

    async fn connect(url: &str) -> Result<Self, Error> {
        let client = client(url).await?;
        Ok(Self {
            update: client.prepare(UPDATE).await?,
            insert: client.prepare(INSERT).await?,
            client,
        })
    }

    async fn change(&mut self, id: TransactionId, change: Operation, commit: Commit) -> Result<bool, Error> {
        let (account, amount) = account_and_amount(change);
        let (client, account) = (&self.client, account.cast_signed());
        client.batch_execute("begin").await?;
        if client.execute(&self.update, &[&account, &amount]).await? == 0 {
            client.batch_execute("rollback").await?;
            return Ok(false);
        }
        let values = (id.to_string(), account, amount);
        client
            .execute(&self.insert, &[&values.0, &values.1, &values.2])
            .await?;
        match commit {
            Commit::OnePhase => client.batch_execute("commit").await?,
            Commit::TwoPhase => {
                let prepare = format!("prepare transaction 'plain/{id}'");
                client.batch_execute(&prepare).await?;
                client
                    .batch_execute(&format!("commit prepared 'plain/{id}'"))
                    .await?;
            }
        }
        Ok(true)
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
        request: Request<wire::ChangeWithinRequest>,
    ) -> Result<Response<wire::ChangeWithinReply>, Status> {
        let enlistment = Enlistment::of(&request)?.clone();
        let wire::ChangeWithinRequest { account, amount } = request.into_inner();
        let change = to_operation(account, amount)?;
        let joined = self.postgres.join(&enlistment, async move |sql: &mut Sql| {
            apply_joined(sql, change).await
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
