//! The bank on PostgreSQL makes a change in a prepared transaction, as a reservation, or with a plain
//! statement.

use bank_transfer::banks::database::connect_to_postgres;
use bank_transfer::banks::sql::{Statements as _, move_money};
use bytes::Bytes;
use reference_bank::Operation;
use tonic::{Request, Response, Status};
use unanimo_core::TransactionId;
use unanimo_participant::{Enlistment, Participant, ParticipantOptions};
use unanimo_postgres::tokio_postgres::{Client, Error, Statement};
use unanimo_postgres::{BoxError, Postgres, PostgresOptions, Reservation, Sql, Vote};

use super::operations::{account_and_amount, decode_change, to_operation, to_result};
use super::plain_sql::{PlainConnection, PlainConnections, not_interactive, vote};
use super::settings::{AdapterSettings, BankKind};
use super::tables::escrow;
use super::work::Work;
use crate::wire::{self, bank_server};

/// Changes a balance and writes the ledger in one statement.
const CHANGE: &str = "
    with changed as (
        update accounts set balance_cents = balance_cents + $3 where account = $2 and balance_cents + $3 >= 0
        returning account)
    insert into ledger select $1::text::uuid, null, account, $3 from changed";
/// Records a credit without changing the balance. Inserts no row if the account does not exist.
const RECORD_CREDIT: &str =
    "insert into ledger select $1::text::uuid, null, account, $3 from accounts where account = $2";
const ERASE: &str = "delete from ledger where transaction = $1::text::uuid";

/// A bank whose accounts are in PostgreSQL.
pub(crate) struct PostgresBank {
    /// The resource manager of prepared transactions.
    pub(crate) postgres: Postgres,
    plain: PlainConnections<PlainPostgres>,
    settings: AdapterSettings,
    work: Work,
}

impl PostgresBank {
    pub(crate) async fn connect(
        url: &str,
        participant: &ParticipantOptions,
        settings: AdapterSettings,
    ) -> Result<Self, BoxError> {
        let mut options = PostgresOptions::new(url, participant);
        settings.set_pool_sizes(&mut options.connections, &mut options.finishing_connections);
        let plain = PlainConnections::new(url, options.connections + options.finishing_connections);
        let work = Work::new(settings);
        let shared = work.clone();
        let run = async move |sql: &mut Sql, operation: Bytes| {
            apply_change(sql, decode_change(&operation)?, &shared, settings.one_statement).await
        };
        Ok(Self {
            postgres: Postgres::connect_with(options).await?.operation_bytes(run),
            plain,
            settings,
            work,
        })
    }

    /// Starts the participant, with the resource manager of the bank's kind.
    pub(super) async fn start(&self, options: ParticipantOptions) -> Result<Participant, BoxError> {
        let postgres = self.postgres.clone();
        Ok(match self.settings.kind.unwrap_or(BankKind::Prepared) {
            BankKind::Prepared => Participant::start(options, postgres).await?,
            BankKind::Reservations => {
                Participant::start(
                    options,
                    postgres.reservation(AccountReservation(self.work.clone())),
                )
                .await?
            }
            BankKind::Escrow => Participant::start(options, postgres.escrow(escrow()).await?).await?,
        })
    }
}

/// Makes a change in the SQL transaction of a branch.
async fn apply_change(
    sql: &mut Sql,
    change: Operation,
    work: &Work,
    one_statement: bool,
) -> Result<Vote, BoxError> {
    work.perform().await;
    match one_statement {
        true => Ok(vote(insert(sql, CHANGE, change).await?)),
        false => move_money(sql, change).await,
    }
}

/// Runs a statement that inserts the change under the id of its transaction. False if it inserts no row.
async fn insert(sql: &Sql, statement: &str, change: Operation) -> Result<bool, Error> {
    let (id, (account, amount)) = (sql.transaction().to_string(), account_and_amount(change));
    Ok(sql
        .execute(statement, &[&id, &account.to_string(), &amount])
        .await?
        == 1)
}

/// Runs the operation of a branch as a reservation, in the same steps as the bank on MariaDB.
struct AccountReservation(Work);

impl Reservation for AccountReservation {
    type Operation = Vec<u8>;

    fn read(operation: &[u8]) -> Result<Vec<u8>, BoxError> {
        Ok(operation.to_vec())
    }

    async fn reserve(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<Vote, BoxError> {
        let change = decode_change(operation)?;
        self.0.perform().await;
        Ok(vote(match account_and_amount(change) {
            (account, debit @ ..0) => sql.add(account, debit).await?,
            _ => insert(sql, RECORD_CREDIT, change).await?,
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
        match account_and_amount(decode_change(operation)?) {
            (account, debit @ ..0) => sql.add(account, -debit).await.map(drop),
            _ => Ok(sql
                .execute(ERASE, &[&sql.transaction().to_string()])
                .await
                .map(drop)?),
        }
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
        let client = connect_to_postgres(url).await?;
        let change = client.prepare(CHANGE).await?;
        Ok(Self { client, change })
    }

    async fn change(&mut self, id: TransactionId, change: Operation) -> Result<bool, Error> {
        let (account, amount) = account_and_amount(change);
        let (id, account) = (id.to_string(), account.to_string());
        Ok(self
            .client
            .execute(&self.change, &[&id, &account, &amount])
            .await?
            == 1)
    }
}

#[tonic::async_trait]
impl bank_server::Bank for PostgresBank {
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
}
