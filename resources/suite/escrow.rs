//! Escrow: bounds, refusals, the checks at the start, and several processes on hot rows.

use futures::future::join_all;
use serde_json::{Value, json};
use unanimo_client::Decision;
use unanimo_core::{HoldId, Operation, Reason};
use unanimo_participant::database::reservations::escrow::{Escrow, EscrowRefusal};
use unanimo_participant::{Bytes, Preparation, ResourceManager};

use super::batches::Caller;
use super::cluster::{Process, Shop, submit_bytes};
use super::holds::HOUR;
use super::support::{RowLock, TIMEOUT, World, transaction};
use crate::dialect::{
    COUNT_UPDATES, LOCK_ACCOUNTS, Options, Session, UNUSUAL_COLUMNS, connect_escrow, not_enforced,
};

pub(crate) const TABLES: &str = "create table accounts (name varchar(40) primary key, cents bigint not null, \
     pending_debits bigint not null default 0, pending_credits bigint not null default 0, \
     constraint covered check (cents - pending_debits >= 0)); \
     create table ledger (id varchar(36) not null, name varchar(40) not null, cents bigint not null); \
     insert into accounts (name, cents) values ('ann', 100), ('bob', 100)";

pub(crate) fn accounts() -> Escrow {
    Escrow::new("accounts", "name", "cents").ledger("ledger", ["id", "name", "cents"])
}

fn entry(side: &str, key: impl Into<Value>, amount: impl Into<Value>) -> Value {
    json!({ side: { "key": key.into(), "amount": amount.into() } })
}

pub(crate) fn debit(key: impl Into<Value>, amount: impl Into<Value>) -> Bytes {
    entry("debit", key, amount).to_string().into()
}

fn credit(key: impl Into<Value>, amount: impl Into<Value>) -> Bytes {
    entry("credit", key, amount).to_string().into()
}

fn transfer(from: &str, to: &str, amount: i64) -> Bytes {
    let entries = [entry("debit", from, amount), entry("credit", to, amount)];
    json!({ "entries": entries }).to_string().into()
}

async fn bank(name: &str) -> World {
    let world = World::new(name).await;
    world.run(TABLES).await;
    world
}

/// A bank whose accounts have only these check constraints.
async fn bank_with(name: &str, checks: &[&str]) -> World {
    let world = bank(name).await;
    world.run("alter table accounts drop constraint covered").await;
    for check in checks {
        world
            .run(&format!("alter table accounts add check ({check})"))
            .await;
    }
    world
}

/// Runs the statements that refused starts ask for, and returns their number.
async fn follow_remedies(world: &World, escrow: &Escrow) -> usize {
    for count in 0..=2 {
        let Err(error) = connect_escrow(world.options(), escrow.clone()).await else {
            return count;
        };
        let error = error.to_string();
        world
            .run(&error[error.find("alter table").expect(&error)..])
            .await;
    }
    panic!("the remedies have no effect")
}

async fn start(world: &World, shares_journal: bool, escrow: Escrow) -> Caller<impl ResourceManager + use<>> {
    let mut options = world.options();
    options.shares_journal = shares_journal;
    Caller::start(connect_escrow(options, escrow).await.unwrap(), "127.0.0.1:1").await
}

/// The balance, the pending debits, the pending credits, and the sum in the ledger.
async fn account(world: &World, name: &str) -> [i64; 4] {
    let ledger = "(select coalesce(sum(ledger.cents), 0) from ledger where ledger.name = accounts.name)";
    let read = |column| format!("select {column} from accounts where name = '{name}'");
    let queries = ["cents", "pending_debits", "pending_credits", ledger].map(read);
    let numbers = join_all(queries.iter().map(|query| world.number(query))).await;
    numbers.try_into().unwrap()
}

/// Checks each vote: a Yes, or this refusal.
#[track_caller]
fn assert_votes(votes: &[Preparation], expected: &[Option<EscrowRefusal>]) {
    let reasons: Vec<_> = expected
        .iter()
        .map(|refusal| refusal.as_ref().map(Reason::refuse))
        .collect();
    assert_eq!(votes.iter().map(Preparation::reason).collect::<Vec<_>>(), reasons);
}

#[tokio::test]
async fn the_bounds_hold_however_the_pending_operations_end() {
    for shares_journal in [false, true] {
        let checks = ["cents - pending_debits >= -10", "cents + pending_credits <= 150"];
        let world = bank_with(&format!("escrow_bounds_{shares_journal}"), &checks).await;
        let caller = start(&world, shares_journal, accounts().minimum(-10).maximum(150)).await;
        let key = || json!("ann");
        let (operations, expected): (Vec<_>, Vec<_>) = [
            (
                debit("ann", 111),
                Some(EscrowRefusal::BelowMinimum { key: key() }),
            ),
            (debit("ann", 60), None),
            (credit("ann", 50), None),
            // Neither a pending credit nor a pending debit makes room.
            (debit("ann", 51), Some(EscrowRefusal::BelowMinimum { key: key() })),
            (credit("ann", 1), Some(EscrowRefusal::AboveMaximum { key: key() })),
            // The debit of a refused transfer is not kept.
            (
                transfer("bob", "ann", 110),
                Some(EscrowRefusal::AboveMaximum { key: key() }),
            ),
            (transfer("ann", "bob", 50), None),
            (debit("bob", 110), None),
        ]
        .into_iter()
        .unzip();
        assert_votes(&caller.votes(0, operations).await, &expected);
        assert_eq!(account(&world, "ann").await, [100, 110, 50, 0]);
        for _ in 0..2 {
            assert_eq!(caller.commit_all([1, 6]).await, [true; 2]);
            join_all([2, 7].map(|number| caller.abort(number)))
                .await
                .into_iter()
                .for_each(Result::unwrap);
            assert_eq!(account(&world, "ann").await, [-10, 0, 0, -110]);
            assert_eq!(account(&world, "bob").await, [150, 0, 0, 50]);
        }
        let own = format!("select count(*) from ledger where id = '{}'", transaction(6));
        assert_eq!(world.number(&own).await, 2);
    }
}

#[tokio::test]
async fn other_code_cannot_take_what_a_pending_operation_needs() {
    let world = bank_with("escrow_other_code", &[]).await;
    // A row that is outside of the bounds already does not stand in the way of the remedy.
    world
        .run("update accounts set cents = -5 where name = 'bob'")
        .await;
    let escrow = accounts().maximum(150);
    follow_remedies(&world, &escrow).await;
    let caller = start(&world, false, escrow).await;
    let votes = caller
        .votes(0, [debit("ann", 60), credit("ann", 30), credit("bob", 1)])
        .await;
    assert_votes(&votes, &[None, None, None]);
    let set = async |cents: i64| {
        let update = format!("update accounts set cents = {cents} where name = 'ann'");
        Session::open(&world).await.run(&update).await.is_ok()
    };
    let accepted = [set(120).await, set(60).await, set(121).await, set(59).await];
    assert_eq!(caller.commit_all([0, 2]).await, [true; 2]);
    assert_eq!(account(&world, "ann").await, [0, 0, 30, -60]);
    assert_eq!(accepted, [true, true, false, false]);
}

#[tokio::test]
async fn only_an_enforced_constraint_for_the_bound_counts() {
    let near_misses = [
        "cents >= 0",
        "cents - pending_debits >= -1",
        "cents - pending_credits >= 0",
        "cents - pending_debits >= 0 or name = 'ann'",
    ];
    let world = bank_with("escrow_checks", &near_misses).await;
    if let Some(clause) = not_enforced(&world).await {
        world
            .run(&format!(
                "alter table accounts add check (cents - pending_debits >= 0) {clause}"
            ))
            .await;
    }
    assert_eq!(follow_remedies(&world, &accounts()).await, 1);
    assert_eq!(follow_remedies(&world, &accounts().minimum(i64::MIN)).await, 0);
    let wide = accounts().minimum(-5_000_000_000).maximum(5_000_000_000);
    assert_eq!(follow_remedies(&world, &wide).await, 2);
}

#[tokio::test]
async fn the_start_waits_for_no_lock_on_the_table() {
    let world = bank("escrow_locked").await;
    let lock = RowLock::take(&world, LOCK_ACCOUNTS).await;
    connect_escrow(world.options(), accounts()).await.unwrap();
    let unguarded = connect_escrow(world.options(), accounts().maximum(150)).await;
    let error = unguarded.err().unwrap().to_string();
    assert!(error.contains("add check"), "{error}");
    lock.release().await;
}

#[tokio::test]
async fn the_constraints_suit_unusual_columns() {
    let world = World::new("escrow_columns").await;
    world.run(UNUSUAL_COLUMNS).await;
    world.run("insert into items values (7, -20, 0, 0)").await;
    let escrow = Escrow::new("items", "id", "Order").pending("sold", "due");
    let escrow = escrow.minimum(-30).maximum(-10);
    assert_eq!(follow_remedies(&world, &escrow).await, 2);
    let caller = start(&world, false, escrow).await;
    assert_votes(
        &caller.votes(0, [debit(7, 10), credit(7, 10)]).await,
        &[None, None],
    );
    assert_eq!(caller.commit_all(0..2).await, [true; 2]);
}

#[tokio::test]
async fn bad_input_is_refused_beside_good_input() {
    let world = bank("escrow_input").await;
    world
        .run("insert into accounts (name, cents) values ('o''\"{,:é $1?', 5)")
        .await;
    let caller = start(&world, false, accounts()).await;
    let unknown = |key: Value| (debit(key.clone(), 1), Some(EscrowRefusal::UnknownKey { key }));
    let invalid = |amount: Value| {
        (
            debit("ann", amount),
            Some(EscrowRefusal::InvalidAmount { key: json!("ann") }),
        )
    };
    let count = |count| {
        let operation = json!({ "entries": vec![entry("debit", "ann", 1); count] }).to_string();
        (operation.into(), Some(EscrowRefusal::InvalidCount { limit: 100 }))
    };
    let mut cases = vec![
        (debit("o'\"{,:é $1?", 5), None),
        (credit("bob", i64::MAX - 100), None),
        count(0),
        count(101),
    ];
    cases.push((
        credit("bob", 1),
        Some(EscrowRefusal::Overflow { key: json!("bob") }),
    ));
    let keys = ["cat", "ANN", "ann ", "", "a\0", "ann' or ''='", "\\", "NULL"];
    cases.extend(
        keys.map(Value::from)
            .into_iter()
            .chain([json!(7), json!(null)])
            .map(unknown),
    );
    cases.extend(
        [
            json!(0),
            json!(-1),
            json!(1.5),
            json!("1"),
            json!(u64::MAX),
            json!(null),
        ]
        .map(invalid),
    );
    let (operations, expected): (Vec<_>, Vec<_>) = cases.into_iter().unzip();
    assert_votes(&caller.votes(0, operations).await, &expected);
    assert_eq!(caller.commit_all(0..2).await, [true; 2]);
    assert_eq!(account(&world, "ann").await, [100, 0, 0, 0]);
    assert_eq!(account(&world, "bob").await, [i64::MAX, 0, 0, i64::MAX - 100]);
    assert_eq!(world.number("select min(cents) from accounts").await, 0);
}

#[tokio::test]
async fn numbers_have_to_fit_narrow_columns() {
    let world = World::new("escrow_narrow").await;
    let table = "create table items (id int primary key, units int not null, sold smallint not null, due int not null, \
                 check (units - sold >= 0)); \
                 insert into items values (7, 2147483640, 0, 0)";
    world.run(table).await;
    let caller = start(
        &world,
        false,
        Escrow::new("items", "id", "units").pending("sold", "due"),
    )
    .await;
    let overflow = || Some(EscrowRefusal::Overflow { key: json!(7) });
    let unknown = |key: Value| (debit(key.clone(), 1), Some(EscrowRefusal::UnknownKey { key }));
    let (operations, expected): (Vec<_>, Vec<_>) = [
        (credit(7, 7), None),
        (debit("7", 32767), None),
        (credit(7, 1), overflow()),
        (debit(7, 1), overflow()),
        unknown(json!("7x")),
        unknown(json!(i64::MAX)),
        unknown(json!(u64::MAX)),
    ]
    .into_iter()
    .unzip();
    assert_votes(&caller.votes(0, operations).await, &expected);
    assert_eq!(caller.commit_all(0..2).await, [true; 2]);
    assert_eq!(
        world.number("select units from items").await,
        2_147_483_647 - 32767
    );
}

#[tokio::test]
async fn an_unsuitable_table_is_refused_at_the_start() {
    let world = bank("escrow_start").await;
    let table = "create table loose (id int, code int unique, price decimal(9, 2) not null, units int, \
                 pending_debits int not null, pending_credits int not null, unique (id, code))";
    world.run(table).await;
    world
        .run("create table short (id varchar(36), name varchar(35), cents bigint not null)")
        .await;
    let loose = |key, balance| Escrow::new("loose", key, balance);
    for (escrow, says) in [
        (
            Escrow::new("missing", "name", "cents"),
            "there is no table missing",
        ),
        (Escrow::new("accounts; drop", "name", "cents"), "only letters"),
        (accounts().pending("cents", "pending_credits"), "four columns"),
        (
            accounts().pending("out", "pending_credits"),
            "alter table accounts add column out bigint",
        ),
        (accounts().minimum(2).maximum(1), "exceeds the maximum"),
        (
            accounts().ledger("ledger", ["cents", "name", "id"]),
            "ledger.cents must be a UUID",
        ),
        (
            accounts().ledger("ledger", ["id", "cents", "name"]),
            "ledger.cents must have the type of name",
        ),
        (
            accounts().ledger("short", ["name", "id", "cents"]),
            "short.name must be a UUID, or text of at least 36",
        ),
        (
            accounts().ledger("short", ["id", "name", "cents"]),
            "short.name must have the type of name, and at least its size",
        ),
        (loose("id", "units"), "loose.id needs a primary key"),
        (
            loose("code", "units"),
            "loose.units must be an integer column that is not null",
        ),
        (loose("code", "price"), "loose.price must be an integer"),
    ] {
        let error = connect_escrow(world.options(), escrow)
            .await
            .err()
            .unwrap()
            .to_string();
        assert!(error.contains(says), "{error}");
    }
}

#[tokio::test]
async fn the_confirm_of_a_deleted_row_waits_for_its_return() {
    let world = bank("escrow_deleted").await;
    let caller = start(&world, false, accounts()).await;
    caller.votes(0, [debit("ann", 1), debit("bob", 1)]).await;
    world
        .run("update accounts set name = 'anne' where name = 'ann'")
        .await;
    assert_eq!(caller.commit_all(0..2).await, [false, true]);
    let error = caller.commit(0).await.unwrap_err().to_string();
    assert!(error.contains("\"ann\" of accounts was deleted"), "{error}");
    world
        .run("update accounts set name = 'ann' where name = 'anne'")
        .await;
    caller.commit(0).await.unwrap();
    assert_eq!(account(&world, "ann").await, [99, 0, 0, -1]);
}

#[tokio::test]
async fn escrow_offers_holds() {
    let world = bank("escrow_holds").await;
    let manager = connect_escrow(world.options(), accounts()).await.unwrap();
    let (holds, caller) = (manager.holds().await.unwrap(), Caller::start(manager, "").await);
    let ids = ["one", "two", "three"].map(|id| HoldId::new(id).unwrap());
    for id in &ids {
        assert!(holds.hold(id, debit("ann", 30), HOUR).await.unwrap().is_yes());
    }
    assert!(holds.release(&ids[2]).await.unwrap());
    caller
        .votes(
            0,
            [
                Operation::of_holds(&ids[..2]).to_shared(),
                debit("ann", 40),
                debit("ann", 1),
            ],
        )
        .await;
    assert_eq!(caller.commit_all(0..3).await, [true, true, false]);
    assert_eq!(account(&world, "ann").await, [0, 0, 0, -100]);
}

/// Transfers in both directions lock the same two rows. A deadlock would make one of them busy.
#[tokio::test(flavor = "multi_thread")]
async fn processes_on_hot_rows_do_not_deadlock_and_one_may_be_killed() {
    const TRANSFERS: usize = 150;
    let world = bank_with("escrow_processes", &["cents - pending_debits >= -1000"]).await;
    let shop = Shop::start().await;
    let mut processes = Vec::new();
    for port in [1, 2] {
        let participant = shop.without_folder("escrow", port);
        let mut options = Options::new(&world.url, &participant);
        (options.operation_timeout, options.lock_timeout) = (10 * TIMEOUT, 10 * TIMEOUT);
        let manager = async { connect_escrow(options, accounts().minimum(-1000)).await.unwrap() };
        let process = Process::spawn(participant, manager).await;
        process.wait_until_registered().await;
        processes.push(process);
    }
    let submit = |number: usize| {
        let (from, to) = [("ann", "bob"), ("bob", "ann"), ("bob", "ann")][number % 3];
        submit_bytes(&shop, [("escrow", transfer(from, to, 1))])
    };
    for decision in join_all((0..TRANSFERS).map(submit)).await {
        assert_eq!(decision.unwrap().unwrap(), Decision::Commit);
    }
    let mut running: Vec<_> = (0..TRANSFERS).map(submit).collect();
    let first = running.remove(0).await;
    processes.remove(0).kill();
    let mut moved = TRANSFERS as i64 / 3;
    for (number, decision) in [first].into_iter().chain(join_all(running).await).enumerate() {
        if decision.unwrap().unwrap() == Decision::Commit {
            moved += if number % 3 == 0 { -1 } else { 1 };
        }
    }
    world
        .wait_until("select sum(pending_debits + pending_credits) = 0 from accounts")
        .await;
    assert_eq!(account(&world, "ann").await, [100 + moved, 0, 0, moved]);
    assert_eq!(account(&world, "bob").await, [100 - moved, 0, 0, -moved]);
    processes.remove(0).kill();
}

#[tokio::test]
async fn a_batch_updates_a_hot_row_once() {
    let world = bank("escrow_hot").await;
    world
        .run(&format!("create table updates (one int); {COUNT_UPDATES}"))
        .await;
    let caller = start(&world, true, accounts()).await;
    let votes = caller.votes(0, vec![debit("ann", 5); 21]).await;
    assert_eq!(votes.iter().position(|vote| !vote.is_yes()), Some(20));
    assert_eq!(caller.commit_all(0..20).await, [true; 20]);
    assert_eq!(account(&world, "ann").await, [0, 0, 0, -100]);
    assert_eq!(world.number("select count(*) from updates").await, 2);
}
