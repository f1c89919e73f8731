//! Operations that run their statements concurrently. The vote depends on the error that has aborted the SQL
//! transaction.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{join, try_join};
use unanimo_core::Cause;
use unanimo_participant::{Bytes, ResourceManager as _};
use unanimo_postgres::{BoxError, Postgres, Sql, Vote};

use crate::pooler::Pooler;
use crate::support::{World, connect, no};

/// Takes a seat, and pipelines a query behind it. Checks the query's result first.
async fn take_and_read(sql: &mut Sql, (seat, fails_fast): (i32, bool)) -> Result<Vote, BoxError> {
    let sql = &*sql;
    let take = async |seat: i32| sql.execute("insert into seats values ($1)", &[&seat]).await;
    // Caches the statement, so that the first poll sends it.
    take(0).await?;
    let (mut taking, mut reading) = (pin!(take(seat)), pin!(sql.query("select 1", &[])));
    assert!(taking.as_mut().now_or_never().is_none());
    assert!(reading.as_mut().now_or_never().is_none());
    // Replies arrive in order, so both errors have arrived once this statement returns.
    sql.client().batch_execute("select 2").await.unwrap_err();
    if fails_fast {
        try_join(reading, taking).await?;
    } else {
        let (read, taken) = join(reading, taking).await;
        read?;
        taken?;
    }
    Ok(Vote::Yes)
}

#[tokio::test]
async fn the_first_error_of_pipelined_statements_decides_the_vote() {
    let world = World::new("pipelined_statements").await;
    let rival = connect(&world.url).await;
    let take_and_lock = "begin; insert into seats values (1); commit; begin; insert into seats values (2)";
    rival.batch_execute(take_and_lock).await.unwrap();
    let mut options = world.options();
    options.lock_timeout = Duration::from_millis(50);
    let postgres = Postgres::connect_with(options)
        .await
        .unwrap()
        .operation(take_and_read);
    postgres.prepared().await.unwrap();
    for (number, fails_fast) in [(10, false), (20, true)] {
        let take = |seat: i32| Bytes::from(format!("[{seat}, {fails_fast}]"));
        let taken = no(&postgres, number, take(1)).await;
        assert!(
            taken.cause() == Cause::Refused && taken.ends_with("(23505)"),
            "{taken}"
        );
        let locked = no(&postgres, number + 1, take(2)).await;
        assert!(
            locked.cause() == Cause::Busy && locked.ends_with("(55P03)"),
            "{locked}"
        );
    }
}

/// Drops a query with an enum after this many polls, as `try_join!` does when another future fails.
async fn read_enum(sql: &mut Sql, mut polls: u32) -> Result<Vote, BoxError> {
    let mut reading = pin!(sql.query("select 'glad'::mood", &[]));
    let reason = poll_fn(|context| {
        polls -= 1;
        match reading.as_mut().poll(context) {
            Poll::Pending if polls == 0 => Poll::Ready(Ok("dropped")),
            polled => polled.map_ok(|_| "read"),
        }
    });
    Ok(Vote::no(reason.await?))
}

#[tokio::test]
async fn a_dropped_type_lookup_fails_no_later_operation_behind_a_pooler() {
    let (_pooler, world) = Pooler::start("dropped_lookup", "transaction").await;
    world.run("create type mood as enum ('glad')").await;
    let postgres = Postgres::connect_with(world.options())
        .await
        .unwrap()
        .operation(read_enum);
    postgres.prepared().await.unwrap();
    for polls in 1..8 {
        no(&postgres, polls, polls.to_string().into()).await;
        assert_eq!(no(&postgres, 100 + polls, "1000".into()).await, "read");
    }
}
