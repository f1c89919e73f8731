//! Methods that drop the future of a blocked statement, as a timeout does. The statement must not keep its
//! session's locks.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use mysql_async::prelude::Queryable as _;
use unanimo_mariadb::{BoxError, Reservation, Sql, Vote};
use unanimo_participant::{Preparation, ResourceManager as _};

use crate::dialect::open;
use crate::suite::holds::{HOUR, id};
use crate::support::{CANCEL, Script, World, transaction};

const UPDATE: &str = "set innodb_lock_wait_timeout = 3600; update stock set free = 0";

async fn until_running(world: &World, count: u32) {
    let query = format!(
        "select count(*) = {count} from information_schema.processlist where db = database() and info like 'update stock%'"
    );
    world.wait_until(&query).await;
}

/// A service that abandons [`UPDATE`], and then panics or votes Yes.
struct StatementDropper(Arc<World>);

impl Reservation for StatementDropper {
    type Operation = bool;

    async fn reserve(&self, sql: &mut Sql, panics: &bool) -> Result<Vote, BoxError> {
        tokio::select! {
            ended = sql.query_drop(UPDATE) => return Ok(Vote::no(format!("{ended:?}"))),
            () = until_running(&self.0, 1) => {}
        }
        assert!(!panics, "simulated panic");
        Ok(Vote::Yes)
    }

    async fn confirm(&self, _: &mut Sql, _: &bool) -> Result<(), BoxError> {
        unreachable!("nothing is reserved")
    }

    async fn cancel(&self, _: &mut Sql, _: &bool) -> Result<(), BoxError> {
        unreachable!("nothing is reserved")
    }
}

#[tokio::test]
async fn the_abandoned_statement_of_a_hold_is_killed_after_a_yes_or_a_panic() {
    let world = Arc::new(World::new("abandoned_in_hold").await);
    let mariadb = open(world.options()).await;
    let manager = mariadb.reservation(StatementDropper(Arc::clone(&world)));
    let (holds, cart) = (manager.holds().await.unwrap(), id("cart"));
    let mut rival = world.connect().await;
    rival
        .query_drop("begin; select * from stock for update")
        .await
        .unwrap();

    let error = holds.hold(&cart, "false", HOUR).await.unwrap_err().to_string();
    assert!(error.contains("cancelled in flight"), "{error}");
    until_running(&world, 0).await;

    let panicking = AssertUnwindSafe(holds.hold(&cart, "true", HOUR));
    panicking.catch_unwind().await.unwrap_err();
    until_running(&world, 0).await;
}

#[tokio::test]
async fn an_xa_operation_that_abandons_a_statement_is_refused_before_the_vote() {
    let world = World::new("abandoned_in_xa").await;
    let (manager, script) = (world.preparing().await, Script::new(&[UPDATE, CANCEL]));
    let result = manager.prepare(transaction(1), script.bytes()).await.unwrap();
    assert!(
        matches!(&result, Preparation::NoWith(reason) if reason.contains("cancelled a statement")),
        "{result:?}"
    );
    world.run("select * from stock for update nowait").await;
}
