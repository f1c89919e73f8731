//! Deferred triggers of the service, which fire within the library's statements.

use unanimo_core::Operation;
use unanimo_participant::ResourceManager as _;
use unanimo_postgres::Vote;

use crate::suite::holds::{HOUR, id};
use crate::support::{Script, World, commit, no, take_seat, transaction, yes};

/// Creates a table with a deferred trigger that runs `body` for each new row.
async fn create_with_trigger(world: &World, table: &str, body: &str) {
    let schema = format!(
        "create table {table} (amount int);
         create function on_{table}() returns trigger language plpgsql as $$ begin {body}; return null; end $$;
         create constraint trigger late after insert on {table} initially deferred for each row execute function on_{table}()"
    );
    world.run(&schema).await;
}

#[tokio::test]
async fn the_error_of_a_trigger_is_not_taken_for_an_earlier_promise() {
    let world = World::new("duplicate_in_trigger").await;
    let raise = "raise duplicate_object using message = 'booking exists'";
    create_with_trigger(&world, "bookings", raise).await;
    let postgres = world.preparing().await;
    // The first promise of a connection fires the triggers in a separate round trip.
    let redo = yes(&postgres, 1, take_seat(1)).await;
    commit(&postgres, 1, redo).await;
    let booking = Script::new(&["insert into bookings values (1)"]);
    let reason = no(&postgres, 2, booking.bytes()).await;
    assert!(reason.contains("booking exists"), "{reason}");
}

/// Checks a limit and its remedy in `docs/reference/postgres.md`.
#[tokio::test]
async fn a_trigger_has_to_defer_the_checks_of_its_own_statements() {
    let world = World::new("nested_triggers").await;
    let check = "assert (select sum(amount) from ledger) = 0, 'unbalanced'";
    create_with_trigger(&world, "ledger", check).await;
    let post = "insert into ledger values (1); insert into ledger values (-1)";
    create_with_trigger(&world, "plain", post).await;
    create_with_trigger(
        &world,
        "deferring",
        &format!("set constraints all deferred; {post}"),
    )
    .await;
    let postgres = world.preparing().await;
    let insert = |table| Script::new(&[&format!("insert into {table} values (1)")]).bytes();
    let reason = no(&postgres, 1, insert("plain")).await;
    assert!(reason.contains("unbalanced"), "{reason}");
    let redo = yes(&postgres, 2, insert("deferring")).await;
    commit(&postgres, 2, redo).await;
}

#[tokio::test]
async fn each_hold_of_an_order_is_confirmed_as_if_it_were_alone() {
    let world = World::new("triggers_of_holds").await;
    let audit = "insert into audit values (current_setting('app.tenant'))";
    create_with_trigger(&world, "sales", audit).await;
    world
        .run("create table audit (tenant text, unique (tenant) deferrable)")
        .await;
    let manager = world.reserving().await;
    let holds = manager.holds().await.unwrap();
    let tenants = ["a", "b"].map(id);
    for tenant in &tenants {
        let switch = format!("set local app.tenant = '{tenant}'");
        let confirm = [
            "do $$ begin assert coalesce(current_setting('app.tenant', true), '') = ''; end $$",
            &switch,
            "create temporary table lines () on commit drop",
            "insert into sales values (1)",
            "do $$ begin assert not exists (select from audit where tenant = current_setting('app.tenant')), 'not deferred'; end $$",
            "do $$ begin insert into audit values ('x'), ('x'); assert false, 'not immediate'; exception when unique_violation then end $$",
        ];
        let plan = Script::of_methods([&[], &confirm, &[]]).bytes();
        assert_eq!(holds.hold(tenant, plan, HOUR).await.unwrap(), Vote::Yes);
    }
    let redo = yes(&manager, 1, Operation::of_holds(&tenants).to_shared()).await;
    manager.commit(transaction(1), redo).await.unwrap();
    let read = "select string_agg(tenant, '' order by tenant) from audit";
    assert_eq!(
        world.client.query_one(read, &[]).await.unwrap().get::<_, &str>(0),
        "ab"
    );
}
