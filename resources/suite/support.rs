//! A test's tables, a service that runs the statements in its operations, and the calls of a participant.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use unanimo_core::{Reason, Timestamp, TransactionId, Vote};
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{Bytes, ParticipantOptions, Preparation, ResourceError, ResourceManager};
use unanimo_sql::BoxError;

pub(crate) use crate::dialect::World;
use crate::dialect::{
    Connection, Manager, Options, Preparing, Session, impl_reservation, open, open_preparing, run_entry,
    with_patient_logins, with_scripts,
};

/// Long enough for a disk that stalls.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The tables of every world: twenty lamps and twenty sofas in stock, nothing sold, and no seat taken.
pub(crate) const TABLES: &str =
    "create table stock (item varchar(20) primary key, free int not null check (free >= 0));
     create table sold (item varchar(20) not null);
     create table seats (seat int primary key, traveller text);
     insert into stock values ('lamp', 20), ('sofa', 20)";

pub(crate) const TAKE: &str = "update stock set free = free - 1 where item = 'lamp'";
pub(crate) const SELL: &str = "insert into sold values ('lamp')";
pub(crate) const PUT_BACK: &str = "update stock set free = free + 1 where item = 'lamp'";
pub(crate) const LOCK_SOFAS: &str = "update stock set free = free where item = 'sofa'";
/// A statement that fails.
pub(crate) const FAIL: &str = "select * from missing_table";
/// A script entry that makes the service hang instead of running a statement.
pub(crate) const HANG: &str = "hang";

/// The n-th transaction.
pub(crate) fn transaction(n: u64) -> TransactionId {
    TransactionId::new(
        Timestamp::from_unix_ms(1_700_000_000_000 + n),
        u128::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15),
    )
}

/// An operation in these tests: the statements of each method. A prepared transaction runs those of
/// `reserve`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Script {
    pub(crate) reserve: Vec<String>,
    pub(crate) confirm: Vec<String>,
    pub(crate) cancel: Vec<String>,
    pub(crate) ignores_errors: bool,
    pub(crate) only_reads: bool,
}

impl Script {
    pub(crate) fn new(statements: &[&str]) -> Self {
        Self::of_methods([statements, &[], &[]])
    }

    /// A script with these statements for `reserve`, `confirm` and `cancel`.
    pub(crate) fn of_methods(methods: [&[&str]; 3]) -> Self {
        let [reserve, confirm, cancel] =
            methods.map(|method| method.iter().map(|text| (*text).to_owned()).collect());
        Self {
            reserve,
            confirm,
            cancel,
            ..Self::default()
        }
    }

    pub(crate) fn ignoring_errors(mut self) -> Self {
        self.ignores_errors = true;
        self
    }

    /// Makes the service vote ReadOnly.
    pub(crate) fn read_only(mut self) -> Self {
        self.only_reads = true;
        self
    }

    pub(crate) fn bytes(&self) -> Bytes {
        serde_json::to_vec(self).unwrap().into()
    }

    /// Runs the entries of one method.
    pub(crate) async fn run(&self, sql: &mut Connection, entries: &[String]) -> Result<Vote, BoxError> {
        for entry in entries {
            if entry == HANG {
                std::future::pending::<()>().await;
            }
            match run_entry(sql, entry).await {
                Ok(Vote::Yes) => {}
                Err(_) if self.ignores_errors => {}
                ended => return ended,
            }
        }
        Ok(if self.only_reads {
            Vote::ReadOnly
        } else {
            Vote::Yes
        })
    }
}

/// A service whose reservations are scripts.
pub(crate) struct Scripts;

impl_reservation!(Scripts {
    type Operation = Script;

    async fn reserve(&self, sql: &mut Connection, script: &Script) -> Result<Vote, BoxError> {
        script.run(sql, &script.reserve).await
    }

    async fn confirm(&self, sql: &mut Connection, script: &Script) -> Result<(), BoxError> {
        script.run(sql, &script.confirm).await.map(drop)
    }

    async fn cancel(&self, sql: &mut Connection, script: &Script) -> Result<(), BoxError> {
        script.run(sql, &script.cancel).await.map(drop)
    }
});

/// An operation with these statements for a prepared transaction, or for `reserve`.
pub(crate) fn operation(statements: &[&str]) -> Bytes {
    Script::new(statements).bytes()
}

/// An operation with these statements for `reserve`, `confirm` and `cancel`.
pub(crate) fn plan(methods: [&[&str]; 3]) -> Bytes {
    Script::of_methods(methods).bytes()
}

/// An operation that takes a lamp from the stock. As a reservation, it also sells the lamp at the commit.
pub(crate) fn take_lamp() -> Bytes {
    plan([&[TAKE], &[SELL], &[PUT_BACK]])
}

/// Options whose timeouts equal the voting timeout of the tests' clusters, so that locked rows and slow disks
/// do not cause a No.
pub(crate) fn patient_options(url: &str, participant: &ParticipantOptions) -> Options {
    let mut options = Options::new(with_patient_logins(url), participant);
    (options.operation_timeout, options.lock_timeout) = (10 * TIMEOUT, 10 * TIMEOUT);
    options
}

/// The resource manager of a service that runs scripts as reservations, before its recovery.
pub(crate) async fn connect_reserving(options: Options) -> Manager<Scripts> {
    open(options).await.reservation(Scripts)
}

/// The resource manager of a service that runs scripts in prepared transactions, before its recovery.
pub(crate) async fn connect_preparing(options: Options) -> Preparing {
    with_scripts(open_preparing(options).await)
}

impl World {
    pub(crate) fn participant(&self) -> ParticipantOptions {
        let (cluster, name) = ("test".parse().unwrap(), self.name.parse().unwrap());
        let mut options = ParticipantOptions::new(cluster, name, "127.0.0.1:9", ["127.0.0.1:9"], "/nowhere");
        options.in_flight = 20;
        options
    }

    pub(crate) fn options(&self) -> Options {
        let mut options = Options::new(with_patient_logins(&self.url), &self.participant());
        (options.operation_timeout, options.lock_timeout) = (TIMEOUT, TIMEOUT);
        // Long enough to disable the periodic sweep. Tests of sweeps shorten it.
        options.sweep_pause = Duration::from_secs(3600);
        options
    }

    /// The resource manager of a newly started service that runs scripts as reservations.
    pub(crate) async fn reserving(&self) -> Manager<Scripts> {
        self.reserving_with(self.options()).await
    }

    pub(crate) async fn reserving_with(&self, options: Options) -> Manager<Scripts> {
        let manager = connect_reserving(options).await;
        manager.prepared().await.unwrap();
        manager
    }

    /// The resource manager of a newly started service that runs scripts in prepared transactions.
    pub(crate) async fn preparing(&self) -> Preparing {
        self.preparing_with(self.options()).await
    }

    pub(crate) async fn preparing_with(&self, options: Options) -> Preparing {
        let manager = connect_preparing(options).await;
        manager.prepared().await.unwrap();
        manager
    }

    /// The numbers of free lamps and of all sold items.
    pub(crate) async fn lamps(&self) -> (i64, i64) {
        let free = self.number("select free from stock where item = 'lamp'").await;
        (free, self.number("select count(*) from sold").await)
    }

    /// Waits until a query returns true.
    pub(crate) async fn wait_until(&self, query: &str) {
        // Not the harness's waiting: tests rely on this limit being shorter than their transactions'
        // deadlines, whose aborts would also make the query succeed.
        let polling = async {
            while !self.is_true(query).await {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, polling).await.expect(query);
    }

    /// Adds a comment that tells a statement from those of other tests in the server's list of sessions.
    pub(crate) fn tag(&self, statement: &str) -> String {
        format!("{statement} /* {} */", self.name)
    }
}

/// An open transaction that keeps the locks of a statement.
pub(crate) struct RowLock(Session);

impl RowLock {
    pub(crate) async fn take(world: &World, statement: &str) -> Self {
        let mut session = Session::open(world).await;
        session.run(&format!("begin; {statement}")).await.unwrap();
        Self(session)
    }

    pub(crate) async fn release(mut self) {
        self.0.run("commit").await.unwrap();
    }
}

/// The journal of the process at this address. Confirms its generation in place of the cluster.
pub(crate) async fn journal_at(manager: &impl ResourceManager, address: &str) -> Arc<dyn SharedJournal> {
    let journal = manager.shared_journal().unwrap();
    let generation = journal.heartbeat(address).await.unwrap().witness.generation;
    journal.confirm(generation, None).await.unwrap();
    journal
}

/// The vote of the resource manager.
pub(crate) async fn vote(manager: &impl ResourceManager, number: u64, operation: Bytes) -> Preparation {
    match manager.prepare(transaction(number), operation).await.unwrap() {
        Preparation::Yes { redo } | Preparation::YesWith { redo, .. } => {
            manager.vote(transaction(number), redo).await.unwrap()
        }
        refused => refused,
    }
}

/// Expects a Yes vote, and returns its redo.
pub(crate) async fn yes(manager: &impl ResourceManager, number: u64, operation: Bytes) -> Bytes {
    match vote(manager, number, operation).await {
        Preparation::Yes { redo } => redo,
        other => panic!("{other:?}"),
    }
}

/// Expects a No vote, and returns its reason.
pub(crate) async fn no(manager: &impl ResourceManager, number: u64, operation: Bytes) -> Reason {
    match vote(manager, number, operation).await {
        Preparation::NoWith(reason) => reason,
        other => panic!("{other:?}"),
    }
}

/// Retries until the commit succeeds, as the participant does.
pub(crate) async fn commit(manager: &impl ResourceManager, number: u64, redo: Bytes) {
    loop {
        match manager.commit(transaction(number), redo.clone()).await {
            Ok(_) => return,
            Err(ResourceError::Unavailable { .. }) => tokio::task::yield_now().await,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Retries until the abort succeeds, as the participant does.
pub(crate) async fn abort(manager: &impl ResourceManager, number: u64, redo: Option<Bytes>) {
    loop {
        match manager.abort(transaction(number), redo.clone()).await {
            Ok(()) => return,
            Err(ResourceError::Unavailable { .. }) => tokio::task::yield_now().await,
            Err(error) => panic!("{error}"),
        }
    }
}
