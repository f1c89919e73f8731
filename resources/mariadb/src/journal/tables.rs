//! The tables of a participant's journal.

use unanimo_core::table::ClusterIdentity;
use unanimo_core::{Generation, RequestHash};
use unanimo_participant::TransactionId;
use unanimo_participant::database::reservations::NewPromise;

use super::LivenessLock;
use crate::branch::table::{EMPTY, IS_READ_ONLY, bytes_literal, delete_by_key, list};
use crate::connections::session::{BEGIN, ROLLBACK};
use crate::flavor::Flavor;
use crate::names::{Names, lock_numbers};

/// Whether a connection in the process list was active in the last five seconds; MySQL counts whole seconds.
/// Without a heartbeat for so long a process counts as dead. A live process sends one every second.
const IS_RECENT: &str = "/*M! time_ms < 5000 */ /*!80000 time <= 5 */";

/// Reads the participant's row. Once the generation is confirmed, the position is that of the last promise or
/// sync.
pub(super) fn journal(names: &Names) -> String {
    format!(
        "select generation, if(is_confirmed, {}, position), is_confirmed, cluster_identity, closed_below \
         from unanimo_participants where {}",
        highest_position(names),
        of_participant(names)
    )
}

/// An expression for the highest position, in a statement on the participant's row.
///
/// The scan also reads the newer rows of other participants, unless an administrator has put `participant`
/// first in the index, as the crate's README describes. A participant without rows skips the scan, which
/// would read the whole table.
fn highest_position(names: &Names) -> String {
    let own = of_participant(names);
    format!(
        "greatest(position, coalesce(case when exists (select 1 from unanimo_promises force index (waiting) where {own}) \
         then (select position from unanimo_promises force index (position) where {own} order by position desc limit 1) end, 0))"
    )
}

pub(super) fn create_journal(names: &Names) -> String {
    format!(
        "insert ignore into unanimo_participants values ('{}', 0, 0, false, null, null)",
        names.owner()
    )
}

/// Reads the processes, each with the connection that holds its lock, whether that connection was active
/// recently, and whether it is idle. The lock alone is not enough: after a power failure of the process's
/// machine, the server may keep the connection open for hours.
pub(super) fn processes(names: &Names) -> String {
    let holder = holder(names, "session");
    format!(
        "select session, address, generation, {holder}, coalesce({IS_RECENT}, true), command <=> 'Sleep' \
         from unanimo_processes left join information_schema.processlist on id = {holder} where {}",
        of_participant(names)
    )
}

/// Reads the other processes that have a recent heartbeat. Omits those whose connection the server hides from
/// this user.
pub(crate) fn live_peers(names: &Names) -> String {
    format!(
        "select session from unanimo_processes join information_schema.processlist on id = {} \
         where {} and session not like '{}/%' and {IS_RECENT}; commit",
        holder(names, "session"),
        of_participant(names),
        names.incarnation
    )
}

/// The connection that holds a lock of this participant; null if the lock is free.
fn holder(names: &Names, lock: &str) -> String {
    format!("is_used_lock(concat('{}', {lock}))", names.processes())
}

/// Stores the generation of this session.
pub(super) fn join(names: &Names, session: &str, address: &str, generation: Generation) -> String {
    let (participant, Generation(generation)) = (names.owner(), generation);
    format!(
        "insert into unanimo_processes values ('{participant}', '{session}', '{address}', {generation}) \
         on duplicate key update generation = {generation}"
    )
}

/// Begins the generation after `known`, unless another process has begun it. Locks the participant's row
/// first, which waits for the commits of promises in the old generation.
pub(super) fn begin_generation(names: &Names, known: Generation, next: Generation, join: &str) -> String {
    let of_participant = of_participant(names);
    format!(
        "start transaction; select 1 from unanimo_participants where {of_participant} for update; \
         update unanimo_participants set generation = {}, is_confirmed = false, position = {} \
         where {of_participant} and generation = {}; {join}; commit",
        next.0,
        highest_position(names),
        known.0
    )
}

/// Deletes the row of a process.
pub(super) fn leave(names: &Names, session: &str) -> String {
    format!(
        "delete from unanimo_processes where {} and session = '{session}'",
        of_participant(names)
    )
}

/// Records that the cluster has confirmed the generation.
pub(crate) fn confirm(names: &Names, generation: Generation, identity: Option<ClusterIdentity>) -> String {
    let identity = identity.map_or("null".to_owned(), |identity| format!("'{identity}'"));
    format!(
        "{BEGIN}; update unanimo_participants set is_confirmed = true, cluster_identity = {identity} where {} and generation = {}; commit",
        of_participant(names),
        generation.0
    )
}

/// Locks branches for this process. Reads whether all locks were free, and whether this process still holds
/// its liveness lock.
pub(crate) fn lock_branches(names: &Names, batch: &[TransactionId], liveness: &LivenessLock) -> String {
    let lock = |one: &TransactionId| format!("get_lock('{}', 0)", names.branch_lock(*one));
    let locks: Vec<String> = batch.iter().map(lock).collect();
    format!(
        "select coalesce({}, 0), is_used_lock('{}') is not null",
        locks.join(" and "),
        liveness.name
    )
}

pub(crate) fn unlock_branches(names: &Names, batch: &[TransactionId]) -> String {
    format!("do {}", releases(names, batch))
}

fn releases(names: &Names, batch: &[TransactionId]) -> String {
    let release = |one: &TransactionId| format!("release_lock('{}')", names.branch_lock(*one));
    batch.iter().map(release).collect::<Vec<_>>().join(", ")
}

/// The condition that a process has promised, committed or closed one of these transactions.
pub(crate) fn is_promised(names: &Names, batch: &[TransactionId]) -> String {
    let (own, lowest) = (of_participant(names), batch.iter().min().map(ToString::to_string));
    format!(
        "(exists (select 1 from unanimo_promises force index (primary) where transaction in ({}) and {own} \
         and (is_committed or waiting_since is not null)) \
         or exists (select 1 from unanimo_participants where {own} and closed_below > '{}'))",
        list(batch),
        lowest.unwrap_or_default()
    )
}

/// Rolls back the SQL transaction of an operation, and reads whether it [is promised](is_promised).
pub(crate) fn refuse(names: &Names, transaction: TransactionId) -> String {
    let (is_promised, unlock) = (
        is_promised(names, &[transaction]),
        unlock_branches(names, &[transaction]),
    );
    format!("{ROLLBACK}; select {is_promised}; commit; {unlock}")
}

/// Adds promises with their operations. Fails if the generation has ended, or a transaction is closed.
///
/// `latest_rows` is [`Session::latest_rows`](crate::connections::session::Session::latest_rows). It is needed
/// because the participant's row changes every second, possibly between the first query of the operation and
/// the promise.
pub(crate) fn promise(
    names: &Names,
    liveness: &LivenessLock,
    latest_rows: &str,
    batch: &[NewPromise],
) -> String {
    let insert = "insert into unanimo_promises (transaction, participant, waiting_since, request, record, operation) values";
    let row = |promise: &NewPromise, participant: &str| {
        let NewPromise {
            member,
            request,
            record,
        } = promise;
        let values: [&[u8]; 3] = [request.as_bytes(), record, &member.operation];
        let [request, record, operation] = values.map(bytes_literal);
        format!(
            "('{}', {participant}, now(3), {request}, {record}, {operation})",
            member.transaction
        )
    };
    let mut batch: Vec<&NewPromise> = batch.iter().collect();
    batch.sort_by_key(|promise| promise.member.transaction);
    let is_open = format!(
        "and (closed_below is null or closed_below <= '{}')",
        batch[0].member.transaction
    );
    let participant = format!("(select {})", current_participant(names, liveness, &is_open));
    // If the subquery finds no participant, the insert of a null fails, and nothing is committed. The row has
    // a statement of its own, because among several rows a null may be only a warning. On MariaDB the statement
    // has its own lock timeout, because the service's timeout may be zero there, and `close` briefly locks the
    // participant's row.
    let first = format!(
        "/*M! set statement {latest_rows}innodb_lock_wait_timeout = 30 for */ {insert} {}",
        row(batch[0], &participant)
    );
    let participant = format!("'{}'", names.owner());
    let others: Vec<String> = batch[1..]
        .iter()
        .map(|promise| row(promise, &participant))
        .collect();
    match others.is_empty() {
        true => first,
        false => format!("{first}; {insert} {}", others.join(", ")),
    }
}

/// Runs after the commit of [`promise`]: reads a position of the batch, and unlocks the branches. Any copy of
/// the data that has the row at this position has the whole batch.
pub(crate) fn after_promise(names: &Names, locked: &[TransactionId]) -> String {
    format!("select last_insert_id(), {}", releases(names, locked))
}

/// Allocates an auto-increment position above those of all earlier commits, and commits it. If this process
/// is fenced, MariaDB returns no row, and MySQL fails as in [`promise`].
///
/// Avoids `replace ... select`, which would hold the table's auto-increment lock while it waits for the row,
/// and so block all promises. Without that lock the server allocates a position before it waits, so a
/// `replace` could overwrite the higher position of a concurrent sync. An extra `replace` therefore locks the
/// row first. With `innodb_autoinc_lock_mode = 0` every insert takes the table's lock, which orders the
/// positions, and would deadlock with that row lock. MySQL has no `if`, so the start check refuses that mode.
pub(crate) fn sync(names: &Names, liveness: &LivenessLock) -> String {
    let participant = current_participant(names, liveness, "");
    let replace = |participant| {
        format!("replace into unanimo_promises (transaction, participant) values ({EMPTY}, {participant})")
    };
    let allocate = replace(format!("'{}'", names.owner()));
    if names.flavor == Flavor::MySql {
        let lock = replace(format!("(select {participant})"));
        return format!("{BEGIN}; {lock}; {allocate}; commit; select last_insert_id()");
    }
    format!(
        "{BEGIN}; if exists (select {participant}) then \
         if @@innodb_autoinc_lock_mode > 0 then {allocate}; end if; {allocate}; commit; select last_insert_id(); \
         else commit; end if"
    )
}

/// Fencing check: selects the participant's name only if this process is alive in a confirmed generation.
/// Locks the row, so that no other process begins a generation or closes transactions before the commit.
fn current_participant(names: &Names, liveness: &LivenessLock, also: &str) -> String {
    format!(
        "participant from unanimo_participants where {} and {} {also} lock in share mode",
        of_participant(names),
        is_current(liveness)
    )
}

fn is_current(liveness: &LivenessLock) -> String {
    format!(
        "generation = {} and is_confirmed and is_used_lock('{}') is not null",
        liveness.generation.0, liveness.name
    )
}

/// Reads the state of a transaction. Checks the branch lock first: if the lock is free, the following query
/// sees the row that the lock's last holder has committed.
pub(crate) fn find(names: &Names, transaction: TransactionId, liveness: &LivenessLock) -> String {
    format!(
        "set @unanimo_holder = is_used_lock('{}'); \
         select {} as is_current, closed_below, @unanimo_holder is not null as is_locked, promise.position, \
         waiting_since is not null as is_waiting, is_committed, request, record, {IS_READ_ONLY} as is_read_only \
         from unanimo_participants journal left join unanimo_promises promise \
         on promise.participant = journal.participant and transaction = '{transaction}' where journal.{}; commit",
        names.branch_lock(transaction),
        is_current(liveness),
        of_participant(names)
    )
}

/// Reads the connection that has locked a branch.
pub(crate) fn branch_holder(names: &Names, transaction: TransactionId) -> String {
    format!("select is_used_lock('{}')", names.branch_lock(transaction))
}

/// Reads the session and the address of the live process that owns this connection.
pub(crate) fn process_of(names: &Names, connection: u32) -> String {
    let (liveness, work) = (
        holder(names, "session"),
        holder(names, "left(session, 9), number - 1"),
    );
    format!(
        "select session, address from unanimo_processes straight_join {} on {work} = {connection} \
         left join information_schema.processlist on id = {liveness} \
         where {} and {liveness} is not null and coalesce({IS_RECENT}, true)",
        lock_numbers(),
        of_participant(names)
    )
}

/// Reads the promises that have waited for their decision for at least about this many seconds. Includes
/// promises whose timestamp is at least that far in the future, because the server's clock may have stepped
/// back.
pub(crate) fn select_overdue_promises(names: &Names, seconds: u32) -> String {
    format!(
        // Compares Unix timestamps, because local time repeats an hour when daylight saving time ends.
        "select transaction from unanimo_promises where {} and waiting_since is not null \
         and abs(unix_timestamp() - floor(unix_timestamp(waiting_since))) >= {seconds}; commit",
        of_participant(names)
    )
}

/// Writes the mark of a transaction that an operator has committed by hand.
pub(crate) fn settle(names: &Names, transaction: TransactionId, request: RequestHash) -> String {
    let (participant, request) = (names.owner(), bytes_literal(request.as_bytes()));
    format!(
        "{BEGIN}; insert into unanimo_promises (transaction, participant, is_committed, request) \
         values ('{transaction}', '{participant}', true, {request}) \
         on duplicate key update waiting_since = null, record = null, operation = null, is_committed = true; commit"
    )
}

/// Raises the watermark.
pub(crate) fn close(names: &Names, below: TransactionId) -> String {
    format!(
        "{BEGIN}; update unanimo_participants set closed_below = '{below}' \
         where {} and (closed_below is null or closed_below < '{below}'); commit",
        of_participant(names)
    )
}

/// Reads up to `limit` closed transactions, but not promises in doubt or the position of the last sync.
pub(crate) fn select_closed(names: &Names, below: TransactionId, limit: u64) -> String {
    format!(
        "select transaction from unanimo_promises \
         where transaction > {EMPTY} and transaction < '{below}' and {} and waiting_since is null limit {limit}",
        of_participant(names)
    )
}

/// Deletes the rows that [`select_closed`] has read. Deletes by key, because a `delete` with that query's
/// condition would wait for rows that are locked while a decision is applied.
pub(crate) fn delete_closed(names: &Names, transactions: Vec<String>) -> String {
    delete_by_key(names, "unanimo_promises", transactions, "waiting_since is null")
}

fn of_participant(names: &Names) -> String {
    format!("participant = '{}'", names.owner())
}
