//! A `COPY` that the service leaves unfinished. sqlx then gives the `COPY`'s reply to the next statement.

use futures::FutureExt as _;
use sqlx::Connection as _;
use unanimo_participant::{Preparation, ResourceError, ResourceManager};
use unanimo_postgres::{BoxError, Reservation, Vote};

use crate::driver::{Connection, Postgres, execute};
use crate::support::{World, commit, no, transaction, yes};

/// The plan of an operation, and the seat that it takes.
type Booking = (String, i32);

async fn book(sql: &mut Connection, (plan, seat): Booking) -> Result<Vote, BoxError> {
    if plan == "insert" {
        execute(sql, &format!("insert into seats values ({seat}, 'a')")).await?;
        return Ok(Vote::Yes);
    }
    if plan == "drop in a savepoint" {
        let mut savepoint = sql.begin().await?;
        drop(savepoint.copy_in_raw("copy seats from stdin").await?);
        return Ok(Vote::no(plan));
    }
    let mut copy = sql.copy_in_raw("copy seats from stdin").await?;
    copy.send(format!("{seat}\ta\n").as_bytes()).await?;
    if plan != "drop" {
        drop(copy.finish().now_or_never());
    }
    Ok(match plan.as_str() {
        "cancel and continue" => Vote::Yes,
        _ => Vote::no(plan),
    })
}

struct Bookings;

impl Reservation<Connection> for Bookings {
    type Operation = Booking;

    async fn reserve(&self, sql: &mut Connection, booking: &Booking) -> Result<Vote, BoxError> {
        book(sql, booking.clone()).await
    }

    async fn confirm(&self, _: &mut Connection, _: &Booking) -> Result<(), BoxError> {
        Ok(())
    }

    async fn cancel(&self, sql: &mut Connection, (_, seat): &Booking) -> Result<(), BoxError> {
        execute(sql, &format!("delete from seats where seat = {seat}")).await
    }
}

async fn connect(world: &World) -> Postgres {
    // Delays the reply to a `COPY`, so that it does not arrive in the first poll.
    let slow = "create function slow() returns trigger language plpgsql as $$ begin perform pg_sleep(0.5); return null; end $$;
                create trigger slow after insert on seats for each row when (new.seat > 100) execute function slow()";
    world.client.batch_execute(slow).await.unwrap();
    let mut options = world.options();
    options.connections = 1;
    Postgres::connect_with(options).await.unwrap()
}

async fn check(world: &World, manager: impl ResourceManager) {
    let booking = |plan: &str, seat: u64| serde_json::to_vec(&(plan, seat)).unwrap().into();
    let insert = async |seat| {
        let redo = yes(&manager, seat, booking("insert", seat)).await;
        commit(&manager, seat, redo).await;
    };
    manager.prepared().await.unwrap();
    insert(1).await;
    for (seat, plan) in [(2, "cancel"), (3, "drop"), (5, "drop in a savepoint")] {
        assert_eq!(no(&manager, 100 + seat, booking(plan, 100 + seat)).await, plan);
        insert(seat).await;
    }
    let voted = match manager
        .prepare(transaction(104), booking("cancel and continue", 104))
        .await
    {
        Ok(Preparation::Yes { redo }) => manager.vote(transaction(104), redo).await,
        refused => refused,
    };
    // A Yes is correct only if the promise already exists.
    match voted {
        Ok(Preparation::Yes { .. }) => {
            assert!(world.taken().await.contains(&104) || world.count_prepared().await == 1)
        }
        Ok(Preparation::NoWith(_)) | Err(ResourceError::Unavailable { .. }) => {}
        other => panic!("{other:?}"),
    }
    manager.abort(transaction(104), None).await.unwrap();
    insert(4).await;
    assert_eq!(world.taken().await, [1, 2, 3, 4, 5]);
}

#[tokio::test]
async fn an_unfinished_copy_harms_no_later_transaction() {
    let world = World::new("copy_prepared").await;
    check(&world, connect(&world).await.operation(book)).await;
    let world = World::new("copy_reserved").await;
    check(&world, connect(&world).await.reservation(Bookings)).await;
}
