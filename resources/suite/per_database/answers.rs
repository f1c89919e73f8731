//! What a service answers: results, typed refusals and the causes of its No, for named operations.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use unanimo_client::Outcome;
use unanimo_core::{Cause, Operation, Output, Reason, RequestHash, TransactionId, Vote};
use unanimo_harness::{retry_until_ok, wait_until};
use unanimo_participant::{Bytes, ParticipantOptions, ResourceManager};
use unanimo_proto::CommitMessage;
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_sql::BoxError;

use super::Kind;
use super::promise_rules::{new_transaction, request_vote};
use crate::admin::{KEPT_LOCKS, STRAY_END_OF_RESERVE, start_own_server};
use crate::dialect::{
    Connection, Manager, Options, impl_reservation, open, open_preparing, raise, run_statement,
};
use crate::suite::cluster::{Process, Shop};
use crate::suite::holds::{HOUR, id};
use crate::suite::support::{PUT_BACK, RowLock, TAKE, TIMEOUT, World, no, transaction, vote};

/// The operations of the service with reservations, which the other service registers by name.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Named {
    Work(Work),
}

/// A statement, and the answer after it.
#[derive(Deserialize, Serialize)]
pub(crate) struct Work {
    statement: String,
    answer: Answer,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
pub(crate) enum Answer {
    Yes,
    /// A result of the largest size, which differs in each run.
    Unique,
    Oversized,
    Refuse,
    RefuseByError,
    Error,
    Panic,
}

#[derive(Debug, Deserialize, Serialize, PartialEq)]
enum Refusal {
    SoldOut { left: u32 },
}

const SOLD_OUT: Refusal = Refusal::SoldOut { left: 0 };

impl Work {
    async fn run(&self, sql: &mut Connection) -> Result<Vote, BoxError> {
        static RUNS: AtomicU64 = AtomicU64::new(0);
        run_statement(sql, &self.statement).await?;
        let run = RUNS.fetch_add(1, Ordering::SeqCst);
        Ok(match self.answer {
            Answer::Yes => Vote::Yes,
            Answer::Unique => Vote::yes(format!("{run:0width$}", width = Output::MAX_BYTES - 2)),
            Answer::Oversized => Vote::YesWith(Output::new(vec![b'1'; Output::MAX_BYTES + 1])),
            Answer::Refuse => Vote::refuse(SOLD_OUT),
            Answer::RefuseByError => return Err(Reason::refuse(SOLD_OUT).into()),
            Answer::Error => return Err("busy: only a text".into()),
            Answer::Panic => panic!("a defect of the service"),
        })
    }
}

pub(crate) struct Answering;

impl_reservation!(Answering {
    type Operation = Named;

    async fn reserve(&self, sql: &mut Connection, Named::Work(work): &Named) -> Result<Vote, BoxError> {
        work.run(sql).await
    }

    async fn confirm(&self, _: &mut Connection, _: &Named) -> Result<(), BoxError> {
        Ok(())
    }

    async fn cancel(&self, sql: &mut Connection, _: &Named) -> Result<(), BoxError> {
        run_statement(sql, PUT_BACK).await
    }
});

pub(crate) async fn connect_answering(options: Options) -> Manager<Answering> {
    open(options).await.reservation(Answering)
}

fn work(statement: &str, answer: Answer) -> Work {
    let statement = statement.to_owned();
    Work { statement, answer }
}

pub(crate) fn named(statement: &str, answer: Answer) -> Bytes {
    Operation::named("work", work(statement, answer))
        .unwrap()
        .to_shared()
}

async fn preparing(options: Options) -> impl ResourceManager {
    open_preparing(options)
        .await
        .on("other", async |_, (): ()| Ok(Vote::no("the wrong function")))
        .on("work", async |sql, work: Work| work.run(sql).await)
}

/// Options under which a lock conflict ends after a second.
fn impatient(mut options: Options) -> Options {
    (options.operation_timeout, options.lock_timeout) = (TIMEOUT, Duration::from_secs(1));
    options
}

/// A service with its database and its cluster.
struct Service {
    world: World,
    shop: Shop,
    kind: Kind,
    has_folder: bool,
}

impl Service {
    async fn new(test: &str, kind: Kind, has_folder: bool) -> Self {
        let name = format!("{test}_{kind:?}_{has_folder}").to_lowercase();
        Self {
            world: World::new(&name).await,
            shop: Shop::start().await,
            kind,
            has_folder,
        }
    }

    /// Each kind of promise with each journal that it supports.
    fn all() -> impl Iterator<Item = (Kind, bool)> {
        let all = [Kind::Prepared, Kind::Reserved].map(|kind| [(kind, true), (kind, false)]);
        let all = all.into_iter().flatten();
        all.filter(|(kind, has_folder)| *has_folder || Kind::WITHOUT_FOLDER.contains(kind))
    }

    fn options(&self, port: u16) -> ParticipantOptions {
        let mut options = self.shop.options(&self.world.name, port);
        options.data = options.data.filter(|_| self.has_folder);
        // Some tests play the leader, so the cluster must not decide.
        (options.inquiry_after, options.shutdown_patience) = (HOUR, Duration::from_millis(100));
        options
    }

    fn database_options(&self, port: u16) -> Options {
        impatient(Options::new(self.world.options().url, &self.options(port)))
    }

    async fn start(&self, port: u16) -> Process {
        let (options, database) = (self.options(port), self.database_options(port));
        let process = match self.kind {
            Kind::Prepared => Process::spawn(options, preparing(database)).await,
            Kind::Reserved => Process::spawn(options, connect_answering(database)).await,
        };
        process.wait_until_registered().await;
        process
    }

    async fn call(&self, key: &str, operation: &str, work: Work) -> Outcome {
        let transaction = self.shop.client().transaction(key).timeout(10 * TIMEOUT);
        let called = transaction.call(&self.world.name, operation, work);
        called.run().await.unwrap()
    }

    /// Requests the vote as a leader does, in the process's own runtime.
    async fn vote(&self, process: &Process, id: TransactionId, operation: Option<Bytes>) -> Vote {
        let (participant, options) = (process.participant.clone(), self.options(1));
        let voting = async move { request_vote(&participant, &options, id, operation).await };
        process.run(voting).await
    }

    async fn commit(&self, process: &Process, transaction: TransactionId) {
        let options = self.options(1);
        let message = CommitMessage {
            transaction,
            participant: options.name,
            request_hash: RequestHash::from_bytes([7; 32]),
            epoch: 1,
            watermark: None,
            wants_notice: false,
        };
        let mut client = ParticipantClient::new(process.participant.service());
        let commit = async || client.commit(message.to_wire(&options.cluster)).await;
        retry_until_ok("the acknowledgement", commit).await;
        assert_eq!(process.participant.statistics().violations, 0);
    }
}

fn result_of(outcome: Outcome, service: &Service) -> String {
    match outcome {
        Outcome::Committed(done) => done.result(&service.world.name).unwrap(),
        other => panic!("{}: {other}", service.world.name),
    }
}

#[track_caller]
fn assert_failed(outcome: &Outcome, cause: Cause, says: &str) {
    let matches = matches!(outcome, Outcome::Failed(failure) if failure.cause == cause && failure.message.contains(says));
    assert!(matches, "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_gets_results_refusals_and_failures() {
    for (kind, has_folder) in Service::all() {
        let service = Service::new("calls", kind, has_folder).await;
        let (world, process) = (&service.world, service.start(1).await);
        let call = async |key: &str, statement: &str, answer| {
            service.call(key, "work", work(statement, answer)).await
        };

        for (key, statement) in [("write", TAKE), ("read", "select free from stock")] {
            let first = result_of(call(key, statement, Answer::Unique).await, &service);
            assert_eq!(first.len(), Output::MAX_BYTES - 2);
            assert!(result_of(call(key, statement, Answer::Unique).await, &service) == first);
        }
        let Outcome::Refused(refused) = call("refuse", TAKE, Answer::Refuse).await else {
            panic!("{} has not refused", world.name);
        };
        assert_eq!(refused.reason::<Refusal>().unwrap(), SOLD_OUT);
        assert_failed(
            &call("large", TAKE, Answer::Oversized).await,
            Cause::Failed,
            "16385 bytes",
        );
        assert_failed(
            &call("panic", TAKE, Answer::Panic).await,
            Cause::Failed,
            "a defect",
        );
        let unknown = service.call("unknown", "refund", work(TAKE, Answer::Yes)).await;
        assert_failed(&unknown, Cause::NotUnderstood, "work");

        let renamed = "update fares set cents = cents + 1";
        world.run("create table fares (price int)").await;
        assert_failed(
            &call("repair", renamed, Answer::Unique).await,
            Cause::Failed,
            "cents",
        );
        world.run("alter table fares rename column price to cents").await;
        result_of(call("repair", renamed, Answer::Unique).await, &service);

        let (lock, refusals) = (RowLock::take(world, TAKE).await, || {
            process.participant.statistics().voted_no
        });
        let before = refusals();
        let releasing = async {
            wait_until("a busy attempt", async || refusals() > before).await;
            lock.release().await;
        };
        let (outcome, ()) = tokio::join!(call("busy", TAKE, Answer::Unique), releasing);
        result_of(outcome, &service);
        // Two calls have taken a lamp, and so has the lock.
        assert_eq!(world.lamps().await, (17, 0), "{}", world.name);
        process.kill();
    }
}

async fn check_causes(manager: &impl ResourceManager, stray_end: Cause) {
    let json = |text: &str| Bytes::from(text.to_owned());
    let deep = format!(
        r#"{{"work": {{"statement": {}1{}}}}}"#,
        "[".repeat(20_000),
        "]".repeat(20_000)
    );
    let one = r#""work": {"statement": "select 1", "answer": "Yes"}"#;
    let not_understood = [
        format!("{{{one}, {one}}}"),
        format!(r#"{{{one}, "other": null}}"#),
        format!("{{{}}}", one.replace("work", "refund")),
        format!("{{{}}}", one.replace('}', r#", "fee": 3}"#)),
        format!("{{{}}}", one.replace("Yes", "Maybe")),
        deep.replace("statement", "unknown"),
        deep,
        "work".to_owned(),
    ];
    let others = [
        ("update stock set free = -1", Answer::Yes, Cause::Refused),
        (
            "insert into stock values ('lamp', 1)",
            Answer::Yes,
            Cause::Refused,
        ),
        (&raise("sold out"), Answer::Yes, Cause::Refused),
        (TAKE, Answer::Refuse, Cause::Refused),
        (TAKE, Answer::RefuseByError, Cause::Refused),
        (TAKE, Answer::Error, Cause::Failed),
        ("select missing from stock", Answer::Yes, Cause::Failed),
        ("select item from stock, sold", Answer::Yes, Cause::Failed),
        (
            "insert into stock values ('desk', null)",
            Answer::Yes,
            Cause::Failed,
        ),
        ("commit", Answer::Yes, stray_end),
        ("rollback", Answer::Unique, stray_end),
    ];
    for (number, operation) in (1..).zip(not_understood) {
        let reason = no(manager, number, json(&operation)).await;
        assert_eq!(reason.cause(), Cause::NotUnderstood, "{number}: {reason}");
    }
    for (number, (statement, answer, cause)) in (100..).zip(others) {
        let reason = no(manager, number, named(statement, answer)).await;
        assert_eq!(reason.cause(), cause, "{statement}: {reason}");
        let is_typed = matches!(answer, Answer::Refuse | Answer::RefuseByError);
        let value = reason.value().map(|value| value.parse::<Refusal>().unwrap());
        assert_eq!(value, is_typed.then_some(SOLD_OUT), "{statement}");
    }
}

#[tokio::test]
async fn each_no_has_its_cause() {
    let world = World::new("causes").await;
    let unnamed = no(
        &open_preparing(world.options()).await,
        1,
        named(TAKE, Answer::Yes),
    )
    .await;
    assert_eq!(unnamed.cause(), Cause::NotUnderstood, "{unnamed}");
    let manager = preparing(world.options()).await;
    manager.prepared().await.unwrap();
    check_causes(&manager, Cause::Failed).await;
    let manager = connect_answering(world.options()).await;
    manager.prepared().await.unwrap();
    check_causes(&manager, STRAY_END_OF_RESERVE).await;
    assert_eq!(world.lamps().await, (20, 0));
}

#[tokio::test]
async fn a_branch_keeps_the_locks_on_what_it_has_read_until_the_decision() {
    let world = World::new("kept_locks").await;
    let manager = preparing(impatient(world.options())).await;
    manager.prepared().await.unwrap();
    for (number, lock) in (1..).zip(KEPT_LOCKS) {
        let read = format!("select free from stock where item = 'lamp' {lock}");
        let voted = vote(&manager, number, named(&read, Answer::Yes)).await;
        assert!(voted.is_yes(), "{lock}: {voted:?}");
        let blocked = no(&manager, 100 + number, named(TAKE, Answer::Yes)).await;
        assert_eq!(blocked.cause(), Cause::Busy, "{lock}: {blocked}");
        manager.abort(transaction(number), None).await.unwrap();
    }
}

#[tokio::test]
async fn the_call_that_creates_a_hold_gets_its_result() {
    let world = World::new("held_result").await;
    let manager = connect_answering(world.options()).await;
    manager.prepared().await.unwrap();
    let holds = manager.holds().await.unwrap();
    let hold = async |name: &str, answer| holds.hold(&id(name), named(TAKE, answer), HOUR).await.unwrap();
    assert!(hold("cart", Answer::Unique).await.result().is_some());
    assert_eq!(hold("cart", Answer::Unique).await, Vote::Yes);
    assert_eq!(hold("refused", Answer::Refuse).await, Vote::refuse(SOLD_OUT));
    let oversized = hold("large", Answer::Oversized).await;
    assert!(
        matches!(&oversized, Vote::No { reason } if reason.cause() == Cause::Failed),
        "{oversized}"
    );
    assert_eq!(world.lamps().await, (19, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_survives_a_restart_of_the_service_and_a_crash_of_its_database() {
    let (mut server, url) = start_own_server();
    let (id, mut promises) = (new_transaction(), Vec::new());
    let read = named("select 1", Answer::Unique);
    for (kind, has_folder) in Service::all() {
        let service = Service {
            world: World::at(&url, &format!("restart_{kind:?}_{has_folder}").to_lowercase()).await,
            shop: Shop::start().await,
            kind,
            has_folder,
        };
        let process = service.start(1).await;
        let voted = service.vote(&process, id, Some(read.clone())).await;
        assert!(voted.result().is_some(), "{}: {voted}", service.world.name);
        let stopping = process.participant.clone();
        process.run(async move { stopping.shutdown().await }).await;
        process.kill();
        promises.push((service, voted));
    }
    server.kill().unwrap();
    server.restart().unwrap();
    for (service, voted) in promises {
        let process = service.start(2).await;
        for operation in [Some(read.clone()), None] {
            assert_eq!(
                service.vote(&process, id, operation).await,
                voted,
                "{}",
                service.world.name
            );
        }
        service.commit(&process, id).await;
        process.kill();
    }
}

/// The leader asks the next process after one has not understood the operation.
#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_has_not_understood_follows_the_promise_of_another() {
    for (kind, _) in Service::all().filter(|(_, has_folder)| !has_folder) {
        let service = Service::new("versions", kind, false).await;
        let database = service.database_options(1);
        let earlier = match kind {
            Kind::Prepared => Process::spawn(service.options(1), open_preparing(database)).await,
            Kind::Reserved => {
                let (url, options) = (service.world.url.clone(), service.options(1));
                Process::start_reserving(&url, options).await
            }
        };
        earlier.wait_until_registered().await;
        let (later, take) = (service.start(2).await, named(TAKE, Answer::Unique));
        let id = new_transaction();
        let refused = service.vote(&earlier, id, Some(take.clone())).await;
        assert!(
            matches!(&refused, Vote::No { reason } if reason.cause() == Cause::NotUnderstood),
            "{refused}"
        );
        let voted = service.vote(&later, id, Some(take.clone())).await;
        assert!(voted.result().is_some(), "{voted}");
        assert_eq!(service.vote(&earlier, id, Some(take)).await, voted);
        // Only a version that can read a reservation confirms it.
        if kind == Kind::Reserved {
            service.commit(&later, id).await;
        }
        service.commit(&earlier, id).await;
        assert_eq!(service.world.lamps().await, (19, 0));
        earlier.kill();
        later.kill();
    }
}
