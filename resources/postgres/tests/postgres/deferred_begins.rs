//! A branch's `begin` and lock share the round trip of its first statement. If they fail, no SQL of the operation may run.
//!
//! A cancel request can fail a `begin` only within microseconds, so a proxy causes the failure instead.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use futures::future::join;
use futures::{FutureExt as _, SinkExt as _};
use local_processes::PostgresServer;
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;
use tokio_postgres::Statement;
use unanimo_core::RequestHash;
use unanimo_participant::shared_journal::{Lookup, Promise, SharedJournal};
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager as _};
use unanimo_postgres::{BoxError, Postgres, PostgresOptions, Sql, Vote};

use crate::faulty_proxy::{CUT, through_proxy};
use crate::support::{World, commit, fresh_folder, journal_of, transaction};

/// The statement's name in the `Bind` of a deferred `begin`, and the start of an immediate one.
const DEFERRED: &[u8] = b"unanimo_begin\0\0\0\0\0\0\0";
const IMMEDIATE: &[u8] = b"begin; execute unanimo_";

const TAKE: &str = "insert into seats (traveller) values ($1)";

/// How an operation takes a seat.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
enum Shape {
    Prepared,
    Simple,
    /// Takes two seats without waiting for the first reply.
    Pipelined,
    Copy,
    /// With a parameter and a row that exceed the buffers of the socket.
    Large,
    /// Votes No without a statement.
    Silent,
    /// Votes No while its first statement is running.
    Abandoned,
    /// Its first statement makes the proxy cut the connection, in the service's first run.
    Cut,
}

const TAKING: [Shape; 5] = [
    Shape::Prepared,
    Shape::Simple,
    Shape::Pipelined,
    Shape::Copy,
    Shape::Large,
];

/// The state of a service.
#[derive(Default)]
struct State {
    runs: AtomicU32,
    /// Kept, so that a `COPY` can be an operation's first request.
    copy: OnceCell<Statement>,
}

async fn run(sql: &Sql, shape: Shape, state: &State) -> Result<Vote, BoxError> {
    let is_first_run = state.runs.fetch_add(1, Ordering::Relaxed) == 0;
    let take = async || sql.execute(TAKE, &[&"someone"]).await;
    match shape {
        Shape::Prepared => _ = take().await?,
        Shape::Simple => sql.client().batch_execute(&TAKE.replace("$1", "null")).await?,
        Shape::Pipelined => _ = join(take(), take()).await,
        Shape::Copy => {
            let prepare = || sql.client().prepare("copy seats (traveller) from stdin");
            let mut rows = pin!(
                sql.client()
                    .copy_in(state.copy.get_or_try_init(prepare).await?)
                    .await?
            );
            rows.send(Bytes::from("someone\n")).await?;
            rows.finish().await?;
        }
        Shape::Large => {
            let name = "n".repeat(8 << 20);
            let row = sql
                .query_one(&format!("{TAKE} returning traveller"), &[&name])
                .await?;
            assert!(row.get::<_, &str>(0) == name);
        }
        Shape::Silent => return Ok(Vote::no("closed")),
        Shape::Abandoned => {
            let sleeping = sql
                .client()
                .batch_execute("insert into seats values (0); select pg_sleep(3600)");
            assert!(sleeping.now_or_never().is_none());
            return Ok(Vote::no("too slow"));
        }
        Shape::Cut => {
            let cut = if is_first_run { CUT } else { "" };
            sql.client()
                .batch_execute(&format!("insert into seats default values{cut}"))
                .await?;
        }
    }
    Ok(Vote::Yes)
}

/// A process without a data folder, with one connection for operations.
struct Service {
    postgres: Postgres,
    journal: Arc<dyn SharedJournal>,
    state: Arc<State>,
}

impl Service {
    async fn start(mut options: PostgresOptions) -> Self {
        (options.shares_journal, options.connections) = (true, 1);
        let (state, postgres) = (Arc::<State>::default(), Postgres::connect_with(options).await);
        let shared = Arc::clone(&state);
        let postgres = postgres
            .unwrap()
            .operation(async move |sql: &mut Sql, shape| run(sql, shape, &shared).await);
        let journal = journal_of(&postgres).await;
        Self {
            postgres,
            journal,
            state,
        }
    }

    fn runs(&self) -> u32 {
        self.state.runs.load(Ordering::Relaxed)
    }

    /// Makes the branch write an early record, unless speculation is paused.
    fn announce(&self, number: u64) {
        self.journal
            .announce(transaction(number), RequestHash::NONE, &|| "early".into());
    }

    async fn run(&self, number: u64, shape: Shape) -> Result<Preparation, ResourceError> {
        let operation = serde_json::to_vec(&shape).unwrap().into();
        self.postgres.prepare(transaction(number), operation).await
    }

    async fn book(&self, number: u64, shape: Shape) {
        self.run(number, shape).await.unwrap();
        let vote = self
            .journal
            .promise(transaction(number), RequestHash::NONE, "late".into())
            .await;
        assert!(matches!(vote, Ok(Promise::Yes(_))), "{number}: {vote:?}");
        commit(&self.postgres, number, Bytes::new()).await;
    }
}

/// Numbers the seats by a sequence, which advances even if the transaction rolls back.
async fn with_counter(world: World) -> World {
    let counter =
        "create sequence seat_numbers; alter table seats alter seat set default nextval('seat_numbers')";
    world.client.batch_execute(counter).await.unwrap();
    world
}

/// The number of inserts that the server has run.
async fn count_inserts(world: &World) -> i64 {
    let read = "select coalesce(pg_sequence_last_value('seat_numbers'), 0)";
    world.client.query_one(read, &[]).await.unwrap().get(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_first_statement_carries_the_begin_with_and_without_tls() {
    let server = PostgresServer::start(&fresh_folder(), &[("max_prepared_transactions", "20")]).unwrap();
    let world = with_counter(World::at(&server.url("postgres"), "deferred_shapes").await).await;
    server.make_certificates().unwrap();
    let file = |name| server.folder().join(name).display().to_string();
    for statement in [
        format!("alter system set ssl_cert_file = '{}'", file("server.crt")),
        format!("alter system set ssl_key_file = '{}'", file("server.key")),
        "alter system set ssl = on".to_owned(),
        "select pg_reload_conf()".to_owned(),
        // Only a prelude prepares `begin`.
        "create function is_deferred() returns boolean language sql \
         as $$ select exists (select from pg_prepared_statements where name = 'unanimo_begin') $$; \
         alter table seats add check (is_deferred())"
            .to_owned(),
    ] {
        world.client.batch_execute(&statement).await.unwrap();
    }
    world.wait_until("select current_setting('ssl') = 'on'").await;
    for (first, mode) in [(0, "disable"), (100, "require")] {
        let mut options = world.options();
        options.url += &format!("&sslmode={mode}");
        let service = Service::start(options).await;
        for (number, shape) in (first..).zip(TAKING.iter().flat_map(|shape| [*shape; 2])) {
            if number % 2 == 1 {
                service.announce(number);
            }
            service.book(number, shape).await;
        }
        assert_eq!(service.runs(), 10);
    }
    assert_eq!(world.taken().await, (1..=24).collect::<Vec<_>>());
}

#[tokio::test]
async fn no_statement_runs_after_a_failed_begin() {
    let world = with_counter(World::new("deferred_failed").await).await;
    let (options, faults) = through_proxy(&world).await;
    let service = Service::start(options).await;
    for (number, shape) in (1..).zip([Shape::Prepared, Shape::Simple, Shape::Pipelined, Shape::Prepared]) {
        // Caches the statement, so that the operation's first request would run it.
        service.book(100 + number, Shape::Prepared).await;
        let before = count_inserts(&world).await;
        *faults.corrupted.lock().unwrap() = vec![DEFERRED, IMMEDIATE];
        // An early record has a `begin` of its own. Its failure pauses speculation, so it comes last.
        if number == 4 {
            service.announce(number);
        }
        let error = service.run(number, shape).await.unwrap_err();
        assert!(error.to_string().contains("syntax error"), "{error}");
        assert_eq!(count_inserts(&world).await, before, "{shape:?}");
        faults.corrupted.lock().unwrap().clear();
        service.postgres.abort(transaction(number), None).await.unwrap();
    }
}

#[tokio::test]
async fn the_clean_up_deletes_a_deferred_record_of_an_operation_without_statements() {
    let world = World::new("deferred_record").await;
    let (options, faults) = through_proxy(&world).await;
    let service = Service::start(options).await;
    // Fails a record that is not deferred.
    faults
        .corrupted
        .lock()
        .unwrap()
        .push(b"begin isolation level read committed; set local");
    service.announce(1);
    service.run(1, Shape::Silent).await.unwrap();
    let found = service.journal.find(transaction(1)).await.unwrap();
    assert!(matches!(found, Lookup::Unprepared { .. }), "{found:?}");
    service.journal.open_promises().await.unwrap();
    assert_eq!(
        service.journal.find(transaction(1)).await.unwrap(),
        Lookup::Nothing
    );
}

#[tokio::test]
async fn an_operation_runs_again_after_a_failed_deferred_begin() {
    let world = with_counter(World::new("deferred_repeated").await).await;
    let (options, faults) = through_proxy(&world).await;
    let service = Service::start(options).await;
    faults.corrupted.lock().unwrap().push(DEFERRED);
    service.book(1, Shape::Simple).await;
    service.book(2, Shape::Prepared).await;
    assert_eq!(world.taken().await, [1, 2]);
    assert_eq!(service.runs(), 4);
}

#[tokio::test]
async fn a_session_that_outlives_its_connection_is_killed_before_the_next_run() {
    let world = with_counter(World::new("deferred_lost").await).await;
    let service = Service::start(through_proxy(&world).await.0).await;
    service.book(1, Shape::Cut).await;
    assert_eq!(world.taken().await.len(), 1);
    assert_eq!(service.runs(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_branch_that_another_process_holds_runs_no_statement_and_has_no_vote() {
    let world = with_counter(World::new("deferred_held").await).await;
    let (holder, other) = (
        Service::start(world.options()).await,
        Service::start(world.options()).await,
    );
    other.book(100, Shape::Prepared).await;
    other.book(101, Shape::Copy).await;
    holder.run(1, Shape::Prepared).await.unwrap();
    for shape in [Shape::Silent, Shape::Abandoned].into_iter().chain(TAKING) {
        let error = other.run(1, shape).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            ResourceError::elsewhere().to_string(),
            "{shape:?}"
        );
    }
    assert_eq!(count_inserts(&world).await, 3);
    holder.postgres.abort(transaction(1), None).await.unwrap();
    other.book(1, Shape::Prepared).await;
}

#[tokio::test]
async fn a_no_keeps_its_reason_without_a_finished_statement() {
    let world = with_counter(World::new("deferred_no").await).await;
    let service = Service::start(world.options()).await;
    for (number, shape, reason) in [(1, Shape::Silent, "closed"), (3, Shape::Abandoned, "too slow")] {
        let reason = reason.to_owned();
        assert_eq!(
            service.run(number, shape).await.unwrap(),
            Preparation::No { reason }
        );
    }
    // The abandoned statement has kept the server from confirming the first `begin`.
    assert!(service.runs() >= 3);
    let locks = "select count(*) from pg_locks where relation = 'seats'::regclass";
    assert_eq!(
        world.client.query_one(locks, &[]).await.unwrap().get::<_, i64>(0),
        0
    );
}

#[tokio::test]
async fn idle_connections_that_were_reset_fail_no_operation() {
    let world = with_counter(World::new("deferred_reset").await).await;
    let (options, faults) = through_proxy(&world).await;
    let service = Service::start(options).await;
    service.book(1, Shape::Prepared).await;
    faults.resets.send_replace(());
    let vote = service.run(3, Shape::Prepared).await;
    assert!(matches!(vote, Ok(Preparation::Yes { .. })), "{vote:?}");
}
