//! Confirms that share an SQL transaction, which only MariaDB allows.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{join, join_all};
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use mysql_async::prelude::Queryable as _;
use tokio::sync::Notify;
use tokio::time::{advance, resume};
use unanimo_mariadb::{BoxError, MariaDb, Reservation, Reservations, Sql, Vote};
use unanimo_participant::{Bytes, ResourceError, ResourceManager as _};

use self::Outcome::{Committed, Panicked, Retryable, SetAside};
use crate::reserving_processes::ReservingProcess;
use crate::suite::holds::{HOUR, id, order};
use crate::support::{
    CANCEL_THEN, READ_PART_OF, Script, Scripts, World, by_flavor, commit, connect_with_retry, freeze_clock,
    start_mariadb, take_lamp, transaction, yes,
};

const LINGER: Duration = Duration::from_millis(1);

/// Records whether the confirm has run in a batch, by the session's lock timeouts.
const SELL: &str = "insert into sold values \
                    (elt(1 + sign(@@innodb_lock_wait_timeout) + sign(@@lock_wait_timeout), 'batched', 'mixed', 'alone'))";
const FAIL: &str = "signal sqlstate '45000'";
/// A script that makes the confirm panic.
const PANIC: &str = "panic";
/// A script that takes a second on the frozen clock.
const SLOW: &str = "do 'slow'";

/// A first entry that notifies [`REACHED`]. For one test only.
const NOTIFY: &str = "do 'notify'";
static REACHED: Notify = Notify::const_new();

struct BatchedScripts;

impl Reservation for BatchedScripts {
    type Operation = Script;

    async fn reserve(&self, sql: &mut Sql, script: &Script) -> Result<Vote, BoxError> {
        Scripts.reserve(sql, script).await
    }

    async fn confirm(&self, sql: &mut Sql, script: &Script) -> Result<(), BoxError> {
        assert_ne!(script.confirm, [PANIC], "simulated panic");
        if script.confirm == [SLOW] {
            advance(Duration::from_secs(1)).await;
        }
        if script.confirm[0] == NOTIFY {
            REACHED.notify_one();
        }
        Scripts.confirm(sql, script).await
    }

    async fn cancel(&self, sql: &mut Sql, script: &Script) -> Result<(), BoxError> {
        Scripts.cancel(sql, script).await
    }

    fn confirm_linger(&self) -> Option<Duration> {
        Some(LINGER)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Committed,
    Retryable,
    SetAside,
    Panicked,
}

/// A service with group commit. It has one connection for decisions, so a later decision would inherit the
/// settings of a batch.
struct BatchingShop {
    world: World,
    manager: Reservations<BatchedScripts>,
    redo: Bytes,
}

fn confirming(statements: &[&str]) -> Bytes {
    let confirm = statements.iter().map(|text| (*text).to_owned()).collect();
    Script {
        confirm,
        ..Script::default()
    }
    .bytes()
}

impl BatchingShop {
    /// Makes a promise for each of these confirms, numbered from 0.
    async fn start(world: World, shares_journal: bool, confirms: &[&[&str]]) -> Self {
        let mut options = world.options();
        (options.shares_journal, options.finishing_connections) = (shares_journal, 1);
        let manager = connect_with_retry(|| MariaDb::connect_with(options.clone()))
            .await
            .reservation(BatchedScripts);
        let mut redo = Bytes::new();
        let peer = match shares_journal {
            true => Some(ReservingProcess::start(&world, "127.0.0.1:1").await),
            false => None,
        };
        for (number, statements) in (0..).zip(confirms) {
            match &peer {
                Some(peer) => _ = peer.promise_operation(number, confirming(statements)).await,
                None => redo = yes(&manager, number, confirming(statements)).await,
            }
        }
        Self { world, manager, redo }
    }

    async fn restart(self) -> Self {
        let shares_journal = self.manager.shared_journal().is_some();
        let next = Self::start(self.world, shares_journal, &[]).await;
        // Takes over before the clock is frozen.
        next.manager.prepared().await.unwrap();
        Self {
            redo: self.redo,
            ..next
        }
    }

    /// One shop with a data folder, and one with a shared journal.
    async fn start_both(name: &str, confirms: &[&[&str]]) -> [Self; 2] {
        [
            Self::start(World::on_mariadb(name).await, false, confirms).await,
            Self::start(World::on_mariadb(&format!("{name}_shared")).await, true, confirms).await,
        ]
    }

    async fn commit(&self, number: u64) -> Outcome {
        let committing = self.manager.commit(transaction(number), self.redo.clone());
        match AssertUnwindSafe(committing).catch_unwind().await {
            Ok(Ok(_)) => Committed,
            Ok(Err(ResourceError::Unavailable { .. })) => Retryable,
            Ok(Err(_)) => SetAside,
            Err(_) => Panicked,
        }
    }

    /// Commits within one linger, and on a frozen clock, so that a stall does not cut the batch short.
    async fn commit_together(&self, numbers: impl IntoIterator<Item = u64>) -> Vec<Outcome> {
        let _clock = freeze_clock();
        let commits = join_all(numbers.into_iter().map(|number| self.commit(number)));
        let (outcomes, ()) = join(commits, advance(3 * LINGER)).await;
        resume();
        outcomes
    }

    /// The numbers of confirms that have taken effect in a batch, and individually.
    async fn sold(&self) -> (u32, u32) {
        let count = "select count(item = 'batched' or null), count(item = 'alone' or null) from sold";
        self.world.rows(count).await[0]
    }
}

#[tokio::test]
async fn concurrent_confirms_share_an_sql_transaction_and_take_effect_once() {
    let confirms: [&[&str]; 5] = [
        &[SELL, "savepoint first"],
        &[SELL, "release savepoint first"],
        &[SELL],
        &[SELL],
        &[SELL],
    ];
    for shop in BatchingShop::start_both("batch", &confirms).await {
        assert_eq!(shop.commit_together([0, 1]).await, [Committed; 2]);
        assert_eq!(shop.commit(2).await, Committed);
        assert_eq!(shop.sold().await, (2, 1));
        shop.manager
            .abort(transaction(4), Some(shop.redo.clone()))
            .await
            .unwrap();
        // A repeated commit joins the batch, which skips it.
        assert_eq!(shop.commit_together([0, 3]).await, [Committed; 2]);
        // A cancelled reservation, and a missing one.
        assert_eq!(shop.commit_together([4, 9]).await, [SetAside; 2]);
        assert_eq!(shop.commit_together(0..4).await, [Committed; 4]);
        assert_eq!(shop.sold().await, (3, 1));
        assert_eq!(shop.manager.prepared().await.unwrap(), []);
    }
}

#[tokio::test]
async fn on_mysql_each_confirm_has_its_own_sql_transaction() {
    let shop = BatchingShop::start(World::new("batch_flavor").await, false, &[&[SELL], &[SELL]]).await;
    assert_eq!(shop.commit_together(0..2).await, [Committed; 2]);
    assert_eq!(shop.sold().await, by_flavor((2, 0), (0, 2)));
}

#[tokio::test]
async fn a_failure_in_a_batch_affects_only_its_own_transaction() {
    let deadlock =
        "if not @@lock_wait_timeout then rollback; signal sqlstate '40001' set mysql_errno = 1213; end if";
    for (name, statement, outcome) in [
        ("batch_error", FAIL, Retryable),
        ("batch_panic", PANIC, Panicked),
        ("batch_deadlock", deadlock, Committed),
        // As if the service had converted the error to a string.
        (
            "batch_hidden_deadlock",
            &deadlock.replace("1213", "1644"),
            Committed,
        ),
    ] {
        for shop in BatchingShop::start_both(name, &[&[SELL], &[statement], &[SELL], &[SELL], &[SELL]]).await
        {
            assert_eq!(shop.commit_together(0..3).await, [Committed, outcome, Committed]);
            assert_eq!(shop.sold().await, (0, 2), "{name}");
            // The retry does not fail the next batch.
            assert_eq!(
                shop.commit_together([3, 1, 4]).await,
                [Committed, outcome, Committed]
            );
            assert_eq!(shop.sold().await, (2, 2), "{name}");
        }
    }
}

#[tokio::test]
async fn a_lock_conflict_fails_the_batch_but_no_commit() {
    let rolling_back = start_mariadb(&[("innodb-rollback-on-timeout", "1")]);
    assert_batches_commit(&rolling_back.url("")).await;
    let lock = "update stock set free = free - 1 where item = 'sofa'";
    let conflict = format!("if not @@lock_wait_timeout then {lock}; end if");
    for world in [
        World::on_mariadb("batch_lock").await,
        World::at(&rolling_back.url(""), "batch_lock").await,
    ] {
        let shop = BatchingShop::start(world, false, &[&[SELL], &[&conflict, SELL]]).await;
        let mut other = shop.world.connect().await;
        other.query_drop(format!("begin; {lock}")).await.unwrap();
        assert_eq!(shop.commit_together([0, 1]).await, [Committed; 2]);
        assert_eq!(shop.sold().await, (0, 2));
    }
}

/// Conflicts are routine in a batch, so a statement that skipped a locked row would lose effects.
#[tokio::test]
async fn no_statement_ignores_a_lock_conflict() {
    let statements = [
        "update stock set free = 0 where free = 20",
        "update ignore stock set free = 0 where item = 'sofa'",
        "delete ignore from stock where item = 'sofa'",
        "insert ignore into stock values ('desk', 1)",
        "insert ignore into stock select 'bed', free from stock where item = 'sofa' for update",
    ];
    for (number, statement) in statements.into_iter().enumerate() {
        let conflict = format!("if not @@lock_wait_timeout then {statement}; end if");
        let shop = BatchingShop::start(
            World::on_mariadb(&format!("batch_ignore_{number}")).await,
            false,
            &[&[SELL], &[&conflict]],
        )
        .await;
        let mut other = shop.world.connect().await;
        other
            .query_drop("begin; update stock set free = 1; insert into stock values ('desk', 1)")
            .await
            .unwrap();
        assert_eq!(shop.commit_together([0, 1]).await, [Committed; 2]);
        assert_eq!(shop.sold().await, (0, 1), "{statement}");
        // The statement succeeds without the conflict.
        other.query_drop(statement).await.unwrap();
    }
}

#[tokio::test]
async fn a_batch_skips_a_reservation_that_another_process_has_locked() {
    let shop = BatchingShop::start(World::on_mariadb("batch_skip").await, true, &[&[SELL], &[SELL]]).await;
    let mut other = shop.world.connect().await;
    let lock = format!(
        "begin; select 1 from unanimo_promises where transaction = '{}' for update",
        transaction(1)
    );
    other.query_drop(lock).await.unwrap();
    let _clock = freeze_clock();
    let first = async {
        assert_eq!(shop.commit(0).await, Committed);
        other.query_drop("rollback").await.unwrap();
    };
    tokio::join!(biased; first, commit(&shop.manager, 1, Bytes::new()), advance(3 * LINGER));
    assert_eq!(shop.sold().await, (1, 1));
}

#[tokio::test]
async fn batching_pauses_only_after_consecutive_failures() {
    let batches = [
        (FAIL, 0),
        (SELL, 2),
        (FAIL, 2),
        (SELL, 4),
        (FAIL, 4),
        (FAIL, 4),
        (SELL, 4),
    ];
    let shop = BatchingShop::start(World::on_mariadb("batch_backoff").await, false, &[&[SELL]]).await;
    for (first, (statement, batched)) in (1..).step_by(2).zip(batches) {
        for number in [first, first + 1] {
            yes(&shop.manager, number, confirming(&[statement])).await;
        }
        shop.commit_together([first, first + 1]).await;
        assert_eq!(shop.sold().await.0, batched, "from transaction {first}");
    }
}

#[tokio::test]
async fn a_confirm_that_commits_sets_its_batch_aside_and_ends_batching() {
    for (name, last) in [("batch_ended", "do 0"), ("batch_ended_failed", FAIL)] {
        for shop in BatchingShop::start_both(name, &[&[SELL], &["commit"], &[last], &[SELL], &[SELL]]).await {
            assert_eq!(shop.commit_together(0..3).await, [SetAside; 3]);
            assert_eq!(shop.commit_together(3..5).await, [Committed; 2]);
            let shop = shop.restart().await;
            assert_eq!(shop.commit_together(0..3).await, [SetAside; 3]);
            assert_eq!(shop.sold().await, (1, 2));
        }
    }
}

/// The rollback removes the intents, so nothing would show that the second confirm has taken effect.
#[tokio::test]
async fn no_confirm_writes_after_a_rollback_in_its_batch() {
    for shop in BatchingShop::start_both("batch_rolled_back", &[&["rollback"], &[SELL], &["commit"]]).await {
        assert_eq!(shop.commit_together(0..3).await, [SetAside, Committed, SetAside]);
        assert_eq!(shop.sold().await, (0, 1));
    }
}

#[tokio::test]
async fn a_batch_that_waits_behind_a_stray_commit_does_not_run() {
    let mut confirms: [&[&str]; 18] = [&[SELL]; 18];
    confirms[0] = &["commit"];
    let shop = BatchingShop::start(World::on_mariadb("batch_behind").await, false, &confirms).await;
    assert_eq!(
        shop.commit_together(0..18).await[15..],
        [SetAside, Committed, Committed]
    );
    assert_eq!(shop.sold().await, (0, 2));
}

/// Checks that confirms share an SQL transaction on this server, with a data folder and without.
pub(crate) async fn assert_batches_commit(server: &str) {
    for shares_journal in [false, true] {
        let world = World::at(server, &format!("batches_{shares_journal}")).await;
        let shop = BatchingShop::start(world, shares_journal, &[&[SELL], &[SELL]]).await;
        assert_eq!(shop.commit_together(0..2).await, [Committed; 2]);
        assert_eq!(shop.sold().await, (2, 0));
    }
}

#[tokio::test]
async fn a_cancelled_statement_does_not_hide_the_error_of_a_later_confirm() {
    let cancel = format!("{CANCEL_THEN}do 0");
    let shop = BatchingShop::start(
        World::on_mariadb("batch_lag").await,
        false,
        &[&[NOTIFY, &cancel], &[FAIL]],
    )
    .await;
    let _clock = freeze_clock();
    // The clock resumes once the batch has begun, because killing its connection needs timers.
    let resuming = async {
        advance(3 * LINGER).await;
        REACHED.notified().await;
        resume();
    };
    let (_, outcome, ()) = tokio::join!(biased; shop.commit(0), shop.commit(1), resuming);
    assert_eq!(outcome, Retryable);
}

#[tokio::test]
async fn an_unread_error_does_not_replace_a_statement_of_the_next_confirm() {
    let unread = format!("{READ_PART_OF}begin not atomic select 1; {FAIL}; end");
    let shop = BatchingShop::start(World::on_mariadb("batch_unread").await, false, &[&[&unread]]).await;
    let tolerant = Script {
        confirm: vec![SELL.to_owned()],
        ignores_errors: true,
        ..Script::default()
    };
    yes(&shop.manager, 1, tolerant.bytes()).await;
    assert_eq!(shop.commit_together(0..2).await, [Retryable, Committed]);
    assert_eq!(shop.sold().await, (0, 1));
}

#[tokio::test]
async fn an_abandoned_confirm_is_killed_alone_and_in_a_batch() {
    let blocked = "set statement innodb_lock_wait_timeout = 600 for update stock set free = 0";
    let shop = BatchingShop::start(
        World::on_mariadb("abandoned_confirm").await,
        false,
        &[&[blocked], &[blocked], &[blocked]],
    )
    .await;
    let mut holder = shop.world.connect().await;
    holder
        .query_drop("start transaction; update stock set free = 1")
        .await
        .unwrap();
    let until_running = async |count| {
        let query =
            format!("select count(*) = {count} from information_schema.processlist where info = '{blocked}'");
        shop.world.wait_until(&query).await;
    };
    for numbers in [0..2, 2..3] {
        tokio::select! {
            outcomes = join_all(numbers.map(|number| shop.commit(number))) => panic!("{outcomes:?}"),
            () = until_running(1) => {}
        }
        until_running(0).await;
    }
}

#[tokio::test]
async fn a_batch_that_loses_its_connection_is_confirmed_individually() {
    let kill = "if not @@lock_wait_timeout then kill connection_id(); end if";
    for shop in BatchingShop::start_both("batch_killed", &[&[SELL, kill], &[SELL]]).await {
        assert_eq!(join(shop.commit(0), shop.commit(1)).await, (Committed, Committed));
        assert_eq!(shop.sold().await, (0, 2));
    }
}

#[tokio::test]
async fn a_slow_batch_commits_without_its_remaining_confirms() {
    for shop in BatchingShop::start_both("batch_slow", &[&[SELL], &[SLOW], &[SELL]]).await {
        assert_eq!(shop.commit_together(0..3).await, [Committed; 3]);
        assert_eq!(shop.sold().await, (1, 1));
    }
}

#[tokio::test]
async fn a_batch_scans_no_other_reservations() {
    let record_scans = "insert into stock select uuid_short(), sum(variable_value) from information_schema.session_status \
                        where variable_name in ('handler_read_next', 'handler_read_first')";
    let mut confirms = [&[SELL]; 40];
    let recording = [record_scans];
    confirms[2] = &recording;
    for shop in BatchingShop::start_both("batch_keys", &confirms.map(|one| &one[..])).await {
        shop.world.run("delete from stock").await;
        shop.commit_together([0, 39]).await;
        shop.commit(2).await;
        assert_eq!(shop.sold().await, (2, 0));
        let scanned: u32 = shop.world.rows("select free from stock").await[0];
        assert!(scanned < 10, "{scanned} rows");
    }
}

#[tokio::test]
async fn the_order_of_a_hold_is_confirmed_in_a_batch() {
    let shop = BatchingShop::start(World::on_mariadb("batch_hold").await, false, &[&[SELL]]).await;
    let (holds, cart) = (shop.manager.holds().await.unwrap(), id("cart"));
    assert_eq!(holds.hold(&cart, take_lamp(), HOUR).await.unwrap(), Vote::Yes);
    yes(&shop.manager, 1, order(&cart)).await;
    yes(&shop.manager, 2, take_lamp()).await;
    assert_eq!(shop.commit_together(0..3).await, [Committed; 3]);
    assert_eq!(shop.sold().await, (1, 0));
    assert_eq!(shop.world.lamps().await, (18, 2));
}

#[tokio::test]
async fn batches_are_counted_by_result() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let shop = BatchingShop::start(
        World::on_mariadb("batch_metric").await,
        false,
        &[&[SELL], &[SELL], &[SELL], &[FAIL]],
    )
    .await;
    for (numbers, result) in [(0..2, "committed"), (2..4, "failed")] {
        shop.commit_together(numbers).await;
        let mut all = recorder.snapshotter().snapshot().into_vec().into_iter();
        assert!(
            all.any(
                |(key, .., value)| key.key().labels().any(|label| label.value() == result)
                    && value == DebugValue::Counter(1)
            ),
            "{result}"
        );
    }
}
