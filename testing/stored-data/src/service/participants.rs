//! A coordinator, and a participant of each kind.

use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use mysql_async::prelude::Queryable as _;
use serde::Deserialize;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;
use unanimo_client::{Client, HoldId, Operation, ParticipantId};
use unanimo_coordinator::Config;
use unanimo_harness::{PATIENCE, PortBlock, wait_until};
use unanimo_mariadb::{MariaDb, MariaDbOptions};
use unanimo_messages::{BoxError, Event, Inbox, Outbox};
use unanimo_participant::{Participant, ParticipantOptions, ResourceManager};
use unanimo_postgres::{Postgres, PostgresOptions, Vote};

use super::gate::AskedAtOnce;
use super::messages::message;
use super::{MARIADB_RECORD, POSTGRES_RECORD};
use crate::servers::Server;

pub(super) const CLUSTER: &str = "stored";

#[derive(Clone, Copy)]
pub(crate) struct Member {
    pub(crate) name: &'static str,
    is_postgres: bool,
    pub(crate) reserves: bool,
    has_folder: bool,
}

const fn member(name: &'static str, is_postgres: bool, reserves: bool, has_folder: bool) -> Member {
    Member {
        name,
        is_postgres,
        reserves,
        has_folder,
    }
}

pub(crate) const MEMBERS: [Member; 7] = [
    member("postgres-prepared-folder", true, false, true),
    member("postgres-prepared", true, false, false),
    member("postgres-reserving-folder", true, true, true),
    member("postgres-reserving", true, true, false),
    member("mariadb-xa-folder", false, false, true),
    member("mariadb-reserving-folder", false, true, true),
    member("mariadb-reserving", false, true, false),
];

/// One more member, whose late vote keeps the others in doubt.
pub(crate) const GATE: Member = member("gate", true, false, true);

/// A prepared transaction on PostgreSQL waits until this number has reached the `stage` of its operation. For
/// an item that begins with `flaky` it fails instead.
pub(crate) static STAGE: LazyLock<watch::Sender<u8>> = LazyLock::new(|| watch::Sender::new(0));

#[derive(Deserialize)]
pub(crate) struct Order {
    member: String,
    item: String,
    stage: u8,
}

impl Member {
    pub(crate) fn order(self, item: &str, stage: u8) -> String {
        json!({ "member": self.name, "item": item, "stage": stage }).to_string()
    }

    pub(crate) fn branch(self, item: &str, stage: u8) -> (ParticipantId, Operation) {
        (
            self.name.parse().unwrap(),
            Operation::new(self.order(item, stage)),
        )
    }

    /// The branch that orders the hold of this item.
    pub(crate) fn branch_of_hold(self, item: &str) -> (ParticipantId, Operation) {
        let hold = HoldId::new(item).unwrap();
        (self.name.parse().unwrap(), Operation::of_holds([&hold]))
    }
}

impl Order {
    fn effect(&self, verb: &str) -> String {
        format!("{} {} {verb}", self.member, self.item)
    }

    /// A Yes, which has a result if the item begins with `result`.
    fn vote(&self) -> Vote {
        match self.item.starts_with("result") {
            true => Vote::yes(self.effect("promised")),
            false => Vote::Yes,
        }
    }

    /// Marks a message and sends one, so that a branch in doubt has locks in the tables of the inbox and the
    /// outbox.
    async fn exchange_messages(&self, sql: &mut impl unanimo_messages::Sql) -> Result<(), BoxError> {
        Inbox::new(&self.member).once(sql, &message(&self.item)).await?;
        let event = Event {
            key: &self.item,
            kind: "Sold",
            payload: b"",
        };
        Outbox::new(&self.member).send(sql, event).await?;
        Ok(())
    }
}

async fn sell_on_postgres(sql: &mut unanimo_postgres::Sql, order: Order) -> Result<Vote, BoxError> {
    if order.item.starts_with("flaky") && *STAGE.borrow() < order.stage {
        return Err("the service has a defect".into());
    }
    STAGE
        .subscribe()
        .wait_for(|stage| *stage >= order.stage)
        .await
        .map(drop)?;
    sql.execute(POSTGRES_RECORD, &[&order.effect("sold")]).await?;
    order.exchange_messages(sql).await?;
    Ok(order.vote())
}

async fn sell_on_mariadb(mut sql: unanimo_mariadb::Sql, order: Order) -> Result<Vote, BoxError> {
    sql.exec_drop(MARIADB_RECORD, (order.effect("sold"),)).await?;
    order.exchange_messages(&mut sql).await?;
    Ok(order.vote())
}

pub(crate) struct Stock;

impl unanimo_postgres::Reservation for Stock {
    type Operation = Order;

    async fn reserve(&self, sql: &mut unanimo_postgres::Sql, order: &Order) -> Result<Vote, BoxError> {
        sql.execute(POSTGRES_RECORD, &[&order.effect("reserved")]).await?;
        Ok(order.vote())
    }

    async fn confirm(&self, sql: &mut unanimo_postgres::Sql, order: &Order) -> Result<(), BoxError> {
        sql.execute(POSTGRES_RECORD, &[&order.effect("sold")]).await?;
        Ok(())
    }

    async fn cancel(&self, sql: &mut unanimo_postgres::Sql, order: &Order) -> Result<(), BoxError> {
        sql.execute(POSTGRES_RECORD, &[&order.effect("cancelled")])
            .await?;
        Ok(())
    }
}

impl unanimo_mariadb::Reservation for Stock {
    type Operation = Order;

    async fn reserve(&self, sql: &mut unanimo_mariadb::Sql, order: &Order) -> Result<Vote, BoxError> {
        sql.exec_drop(MARIADB_RECORD, (order.effect("reserved"),)).await?;
        Ok(order.vote())
    }

    async fn confirm(&self, sql: &mut unanimo_mariadb::Sql, order: &Order) -> Result<(), BoxError> {
        Ok(sql.exec_drop(MARIADB_RECORD, (order.effect("sold"),)).await?)
    }

    async fn cancel(&self, sql: &mut unanimo_mariadb::Sql, order: &Order) -> Result<(), BoxError> {
        Ok(sql
            .exec_drop(MARIADB_RECORD, (order.effect("cancelled"),))
            .await?)
    }
}

enum Holds {
    None,
    Postgres(unanimo_postgres::Holds<Stock>),
    MariaDb(unanimo_mariadb::Holds<Stock>),
}

pub(crate) struct RunningMember {
    pub(crate) member: Member,
    pub(crate) participant: Participant,
    holds: Holds,
}

impl RunningMember {
    /// Takes or renews the hold of an item, which is also the hold's id.
    pub(crate) async fn hold(&self, item: &str) {
        let (hold, order) = (HoldId::new(item).unwrap(), self.member.order(item, 0));
        let vote = match &self.holds {
            Holds::None => return,
            Holds::Postgres(holds) => holds.hold(&hold, order, 10 * PATIENCE).await,
            Holds::MariaDb(holds) => holds.hold(&hold, order, 10 * PATIENCE).await,
        };
        assert_eq!(vote.unwrap(), Vote::Yes, "{} {item}", self.member.name);
    }
}

/// The servers, folders and addresses of a cluster. Its parts run on the runtime that starts them.
pub(crate) struct Cluster {
    pub(crate) postgres: Server,
    pub(crate) mariadb: Server,
    pub(crate) folders: PathBuf,
    pub(crate) host: &'static str,
    pub(crate) ports: PortBlock,
}

impl Cluster {
    pub(crate) fn server(&self, member: Member) -> &Server {
        if member.is_postgres {
            &self.postgres
        } else {
            &self.mariadb
        }
    }

    pub(crate) fn servers(&self) -> [&Server; 2] {
        [&self.postgres, &self.mariadb]
    }

    pub(crate) fn address(&self, index: u16) -> String {
        format!("{}:{}", self.host, self.ports.port(index))
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect(CLUSTER.parse().unwrap(), [self.address(0)]).unwrap()
    }

    pub(crate) fn start_coordinator(&self) {
        let (address, data) = (self.address(0), self.folders.join("coordinator"));
        let text = format!(
            "cluster = \"{CLUSTER}\"\nnode = 1\nlisten = \"{address}\"\ndata = \"{}\"\n[limits]\nvoting_timeout_ms = 60000\n\
             [raft]\nlog_segment_mib = 8\n[[peers]]\nnode = 1\naddress = \"{address}\"\n",
            data.display()
        );
        let config = Config::parse(&text, Path::new("node.toml")).unwrap();
        tokio::spawn(async move {
            let ended = unanimo_coordinator::run(config, pending()).await;
            panic!("the coordinator has stopped: {ended:?}");
        });
    }

    /// The options of a participant at the port with this index.
    pub(super) fn options(&self, name: &str, has_folder: bool, index: u16) -> ParticipantOptions {
        let (cluster, folder, name) = (
            CLUSTER.parse().unwrap(),
            self.folders.join(name),
            name.parse().unwrap(),
        );
        let (address, coordinators) = (self.address(index), [self.address(0)]);
        let mut options = match has_folder {
            true => ParticipantOptions::new(cluster, name, address, coordinators, folder),
            false => ParticipantOptions::without_folder(cluster, name, address, coordinators),
        };
        (options.in_flight, options.segment_bytes) = (16, 1 << 20);
        options
    }

    /// Starts a member at the port with this index, and waits until it is registered.
    pub(crate) async fn start(&self, member: Member, index: u16) -> RunningMember {
        let options = self.options(member.name, member.has_folder, index);
        let url = self.server(member).url();
        let (participant, holds) = match member.is_postgres {
            true => Box::pin(start_on_postgres(member, &url, options)).await,
            false => Box::pin(start_on_mariadb(member, &url, options)).await,
        };
        RunningMember {
            member,
            participant,
            holds,
        }
    }

    pub(crate) async fn start_members(&self) -> Vec<RunningMember> {
        let starts = MEMBERS.into_iter().zip(2..);
        futures::future::join_all(starts.map(|(member, index)| self.start(member, index))).await
    }
}

pub(super) async fn connect_postgres(url: &str, options: &ParticipantOptions) -> Postgres {
    let mut database = PostgresOptions::new(url, options);
    (database.lock_timeout, database.operation_timeout) = (PATIENCE, PATIENCE);
    Postgres::connect_with(database).await.unwrap()
}

pub(super) async fn connect_mariadb(url: &str, options: &ParticipantOptions) -> MariaDb {
    let mut database = MariaDbOptions::new(url, options);
    (database.lock_timeout, database.operation_timeout) = (PATIENCE, PATIENCE);
    MariaDb::connect_with(database).await.unwrap()
}

async fn start_on_postgres(member: Member, url: &str, options: ParticipantOptions) -> (Participant, Holds) {
    let postgres = connect_postgres(url, &options).await;
    if member.name == GATE.name {
        let gate = AskedAtOnce(postgres.operation(sell_on_postgres));
        return (serve(options, gate).await, Holds::None);
    }
    if !member.reserves {
        return (
            serve(options, postgres.operation(sell_on_postgres)).await,
            Holds::None,
        );
    }
    let stock = postgres.reservation(Stock);
    let holds = Holds::Postgres(stock.holds().await.unwrap());
    (serve(options, stock).await, holds)
}

async fn start_on_mariadb(member: Member, url: &str, options: ParticipantOptions) -> (Participant, Holds) {
    let mariadb = connect_mariadb(url, &options).await;
    if !member.reserves {
        let xa = mariadb.xa().await.unwrap().operation(sell_on_mariadb);
        return (serve(options, xa).await, Holds::None);
    }
    let stock = mariadb.reservation(Stock);
    let holds = Holds::MariaDb(stock.holds().await.unwrap());
    (serve(options, stock).await, holds)
}

/// Serves a participant, and waits until it is registered.
pub(super) async fn serve(options: ParticipantOptions, manager: impl ResourceManager) -> Participant {
    let registration = format!("the registration of {}", options.name);
    let listener = TcpListener::bind(&options.address).await.unwrap();
    let participant = Participant::start(options, manager).await.unwrap();
    let serving = participant.clone();
    tokio::spawn(async move { serving.serve(listener, pending::<()>()).await.unwrap() });
    wait_until(&registration, async || participant.statistics().registered).await;
    participant
}
