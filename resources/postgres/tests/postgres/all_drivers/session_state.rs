//! Every borrower of a connection starts from the same session, whatever its predecessor has left.

use unanimo_participant::{Preparation, ResourceManager as _};
use unanimo_postgres::{PostgresOptions, Vote};

use crate::suite::holds::{HOUR, id};
use crate::support::{Script, World, commit, no, transaction, vote, yes};

/// Fails unless the session is as the library has set it up.
const CHECK: &str = "do $$ begin
    assert coalesce(current_setting('app.tenant', true), '') = '', 'setting';
    assert to_regclass('seats') is not null, 'search_path';
    assert current_user = session_user and session_user !~ '^pg_', 'role';
    assert current_setting('lock_timeout') not in ('0', '7s'), 'lock_timeout';
    assert to_regclass('pg_temp.leftover') is null, 'temporary table';
    assert not exists (select from pg_cursors where name = 'leftover'), 'cursor';
    assert not exists (select from pg_listening_channels()), 'channel';
    assert not exists (select from pg_locks where pid = pg_backend_pid() and locktype = 'advisory' and objid = 7), 'lock';
    end $$";

/// Changes the session for longer than the transaction.
const LITTER: [&str; 7] = [
    "declare leftover cursor with hold for select 1",
    "select pg_advisory_lock(pg_backend_pid(), 7)",
    "set app.tenant = 'a'",
    "set lock_timeout = '7s'",
    "set search_path = public",
    "set session authorization pg_monitor",
    "set role pg_read_all_stats",
];

fn one_connection(world: &World) -> PostgresOptions {
    let mut options = world.options();
    (options.connections, options.finishing_connections) = (1, 1);
    options
}

/// Ends operations that litter in each way, except by their own `ROLLBACK`.
pub(crate) async fn check_operations(world: &World) {
    let postgres = world.preparing_with(one_connection(world)).await;
    let script =
        |first: &str, last: &str| Script::new(&[&[CHECK, first][..], &LITTER, &[last]].concat()).bytes();
    for number in (0..16).step_by(4) {
        let insert = format!("insert into seats values ({number})");
        commit(
            &postgres,
            number,
            yes(&postgres, number, script(&insert, "select")).await,
        )
        .await;
        assert_eq!(
            vote(&postgres, number + 1, script("select", "select")).await,
            Preparation::ReadOnly
        );
        let reason = no(&postgres, number + 2, script("select", "select 1 / 0")).await;
        assert!(reason.contains("22012"), "{reason}");
        let open = postgres
            .prepare(transaction(number + 3), script("select", "select"))
            .await;
        assert!(matches!(open, Ok(Preparation::Yes { .. })), "{open:?}");
        postgres.abort(transaction(number + 3), None).await.unwrap();
    }
}

#[tokio::test]
async fn an_operation_leaves_nothing_in_its_session() {
    check_operations(&World::new("littering_operations").await).await;
}

#[tokio::test]
async fn an_operation_leaves_nothing_after_its_own_rollback() {
    let world = World::new("littering_late").await;
    let postgres = world.preparing_with(one_connection(&world)).await;
    let late = [
        &["rollback", "set default_transaction_read_only = off"][..],
        &LITTER,
    ]
    .concat();
    no(&postgres, 1, Script::new(&late).bytes()).await;
    assert_eq!(
        vote(&postgres, 2, Script::new(&[CHECK]).bytes()).await,
        Preparation::ReadOnly
    );
    no(
        &postgres,
        3,
        Script::new(&["rollback", "insert into seats values (1)"]).bytes(),
    )
    .await;
    assert!(world.taken().await.is_empty());
}

#[tokio::test]
async fn the_methods_of_reservations_and_holds_leave_nothing_in_their_sessions() {
    let world = World::new("littering_methods").await;
    let manager = world.reserving_with(one_connection(&world)).await;
    let holds = manager.holds().await.unwrap();
    let method = [
        &[CHECK, "create temporary table leftover ()", "listen leftover"][..],
        &LITTER,
    ]
    .concat();
    let plan = Script::of_methods([&method; 3].map(Vec::as_slice)).bytes();
    for number in [1, 3] {
        let redo = yes(&manager, number, plan.clone()).await;
        manager.commit(transaction(number), redo).await.unwrap();
        yes(&manager, number + 1, plan.clone()).await;
        manager.abort(transaction(number + 1), None).await.unwrap();
        assert_eq!(
            holds.hold(&id("cart"), plan.clone(), HOUR).await.unwrap(),
            Vote::Yes
        );
        assert!(holds.release(&id("cart")).await.unwrap());
    }
}
