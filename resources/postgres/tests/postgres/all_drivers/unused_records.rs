//! Records without a prepared transaction. A crash leaves them behind, and so does the release f678d421,
//! whose branches may write their record before their operation.

use std::sync::Arc;

use tokio_postgres::Client;
use unanimo_core::RequestHash;
use unanimo_participant::shared_journal::{Lookup, Promise, SharedJournal};
use unanimo_participant::{Bytes, ResourceError, ResourceManager as _};

use crate::driver::Postgres;
use crate::support::{World, commit, connect, journal_of, take_seat, transaction};

/// A process without a data folder.
pub(crate) struct Service {
    pub(crate) postgres: Postgres,
    pub(crate) journal: Arc<dyn SharedJournal>,
}

impl Service {
    pub(crate) async fn start(world: &World) -> Self {
        let mut options = world.serializable_options();
        options.shares_journal = true;
        let postgres = world.preparing_with(options).await;
        let journal = journal_of(&postgres).await;
        Self { postgres, journal }
    }

    pub(crate) async fn promise(&self, seat: u8) -> Promise {
        let id = transaction(seat.into());
        self.postgres.prepare(id, take_seat(seat.into())).await.unwrap();
        self.journal
            .promise(id, RequestHash::NONE, "own".into())
            .await
            .unwrap()
    }

    /// Promises and commits a branch.
    pub(crate) async fn book(&self, seat: u8) {
        let promised = self.promise(seat).await;
        // The clean-up must keep the record of a promise.
        self.journal.open_promises().await.unwrap();
        match (promised, self.find(seat.into()).await) {
            (Promise::Yes(voted), Lookup::Promised { witness, record }) => {
                assert_eq!((witness, record), (voted, "own".into()))
            }
            other => panic!("{other:?}"),
        }
        commit(&self.postgres, seat.into(), Bytes::new()).await;
    }

    pub(crate) async fn find(&self, number: u64) -> Lookup {
        self.journal.find(transaction(number)).await.unwrap()
    }
}

async fn insert_record(world: &World, session: &Client, number: u64) {
    let (name, id) = (&world.name, transaction(number));
    let insert = format!("insert into unanimo_promises values ('test/{name}', '{id}', 0, 'unused')");
    session.batch_execute(&insert).await.unwrap();
}

/// The key of a branch's advisory lock.
async fn lock_key(world: &World, service: &Service, number: u64) -> i64 {
    let read = "select (classid::bigint << 32) | objid::bigint from pg_locks \
                where locktype = 'advisory' and pid in (select pid from pg_locks where relation = 'seats'::regclass)";
    service
        .postgres
        .prepare(transaction(number), take_seat(0))
        .await
        .unwrap();
    let key = world.client.query_one(read, &[]).await.unwrap().get(0);
    assert!(service.journal.unlock(transaction(number)).await.unwrap());
    key
}

#[tokio::test]
async fn an_unused_record_promises_nothing_and_is_replaced_or_deleted_with_its_closed_id() {
    let world = World::new("unused_closed").await;
    let service = Service::start(&world).await;
    for number in [1, 2] {
        insert_record(&world, &world.client, number).await;
        let found = service.find(number).await;
        assert!(matches!(found, Lookup::Unprepared { .. }), "{found:?}");
    }
    assert_eq!(service.journal.open_promises().await.unwrap(), []);
    service.book(2).await;
    service.journal.close_below(transaction(3)).await.unwrap();
    world
        .wait_until("select count(*) = 0 from unanimo_promises")
        .await;
    let reason = unanimo_core::Reason::closed();
    assert_eq!(service.promise(1).await, Promise::No { reason });
    assert_eq!(world.taken().await, [2]);
}

/// Between the commit of its record and its `begin`, a branch of the release f678d421 holds its lock for the
/// session.
#[tokio::test]
async fn a_record_is_left_alone_while_a_session_holds_the_lock_of_its_branch() {
    let world = World::new("unused_locked").await;
    let service = Service::start(&world).await;
    let (key, earlier) = (lock_key(&world, &service, 1).await, connect(&world.url).await);
    earlier
        .execute("select pg_advisory_lock($1)", &[&key])
        .await
        .unwrap();
    insert_record(&world, &earlier, 1).await;

    let error = service
        .postgres
        .prepare(transaction(1), take_seat(1))
        .await
        .unwrap_err();
    assert_eq!(error.to_string(), ResourceError::elsewhere().to_string());
    assert_eq!(service.find(1).await, Lookup::Held { by: None });
    service.journal.close_below(transaction(2)).await.unwrap();
    world
        .wait_until("select count(*) = 1 from unanimo_promises")
        .await;

    earlier
        .execute("select pg_advisory_unlock($1)", &[&key])
        .await
        .unwrap();
    service.journal.close_below(transaction(2)).await.unwrap();
    world
        .wait_until("select count(*) = 0 from unanimo_promises")
        .await;
}

#[tokio::test]
async fn an_abort_deletes_its_record_before_the_next_generation_begins() {
    let world = World::new("unused_abort").await;
    let service = Service::start(&world).await;
    let vote = service.promise(1).await;
    assert!(matches!(vote, Promise::Yes(_)), "{vote:?}");
    // A new file of the table begins a generation.
    world.run("vacuum full unanimo_participants").await;
    service
        .postgres
        .abort(transaction(1), Some(Bytes::new()))
        .await
        .unwrap();
    let found = journal_of(&service.postgres).await.find(transaction(1)).await;
    assert_eq!(found.unwrap(), Lookup::Nothing);
}
