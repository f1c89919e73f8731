//! The tables of a participant's journal. The table of [marks](crate::marks) is also part of the journal.

use std::sync::LazyLock;
use std::time::Duration;

use tokio_postgres::error::SqlState;
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, Position};
use unanimo_participant::TransactionId;
use unanimo_sql::postgres::quoting::literal;

use crate::connections::statements::Statement;
use crate::marks::{self, FORCE_SYNCHRONOUS_COMMIT, SETTING, array};
use crate::names::{Incarnation, Names};
use crate::promise::{PromiseKind, age_seconds};
use crate::row_key;

/// Identifies one run of the server, by its start time. On a physical backup or a promoted standby this value
/// always differs, unlike the system identifier and the timeline, which a copy has in common with the
/// original.
pub(crate) const RUN: &str = "(extract(epoch from pg_postmaster_start_time()) * 1000000)::bigint";

/// The SQL for the low 32 bits of a generation: a hash of the server's `run` and the table's file path. The
/// path reveals a restored dump, which needs no server restart but gives the table a new file.
fn generation_tag(run: &str) -> String {
    format!(
        "(hashtextextended(pg_relation_filepath('unanimo_participants'), {run}) & {})",
        u32::MAX
    )
}

/// The condition that selects this participant's row.
pub(crate) fn own_row(names: &Names) -> String {
    row_key::condition(&literal(&names.owner()))
}

/// The condition that a participant's generation began in this run of the server, and in this copy of the
/// table.
pub(crate) fn began_here() -> String {
    format!(
        "server_run = {RUN} and (generation & {}) = {}",
        u32::MAX,
        generation_tag("server_run")
    )
}

/// After this time without a heartbeat a process counts as dead.
pub(super) const LIVENESS_TIMEOUT: &str = "interval '5 seconds'";

/// Waits until all earlier commits are durable, on disk and on synchronous standbys. The row lock is written
/// to the WAL, so the commit waits until the WAL is flushed up to that record.
///
/// The row belongs to no participant and never changes. Its locks are shared, so they delay neither a
/// heartbeat nor another call. A logical message in the WAL would have the same effect, but Debezium and
/// other consumers of the WAL would receive it, too.
pub(crate) static WAIT_FOR_DISK: LazyLock<String> = LazyLock::new(|| {
    format!(
        "insert into unanimo_participants select '', 0, 0, 0, false where {FORCE_SYNCHRONOUS_COMMIT} is not null \
         on conflict do nothing; select 'on disk' from unanimo_participants where participant = '' for key share"
    )
});

/// Stores the participant's kind of promises unless it has one, and reads the stored kind. The row never
/// changes, and its key cannot collide with a participant's name. The `select` has its own snapshot, so it
/// sees the row of a concurrent claim that the `insert` has waited for.
pub(crate) fn claim_kind(names: &Names, kind: &str) -> String {
    let (key, kind) = (literal(&format!("{}/kind", names.owner())), literal(kind));
    format!(
        "begin isolation level read committed; \
         insert into unanimo_participants values ({key}, 0, 0, 0, false, {kind}) on conflict do nothing; \
         select cluster_identity from unanimo_participants where participant = {key}; commit"
    )
}

/// Writes a heartbeat, with an asynchronous commit, and reads the shared state and the [silent
/// processes](from_silent).
///
/// Resets heartbeats whose timestamp is in the future. Otherwise, after the server's clock has stepped back,
/// a dead process would count as alive until the clock catches up.
pub(crate) fn heartbeat(names: &Names, address: &str) -> String {
    let (participant, process) = (literal(&names.owner()), names.incarnation);
    let (address, began_here, own_row) = (literal(address), began_here(), own_row(names));
    let silent = from_silent(names);
    format!(
        "begin; set local synchronous_commit = off; \
         insert into unanimo_processes values ({participant}, '{process}', {address}, now()) \
         on conflict (participant, process) do update set address = excluded.address, seen = excluded.seen; \
         update unanimo_processes set seen = now() where ctid = any(array(select ctid from unanimo_processes \
         where participant = {participant} and seen > clock_timestamp() + {LIVENESS_TIMEOUT} for update skip locked)); \
         select 'silent', process, address {silent}; commit; \
         select 'journal', generation, position, {began_here}, is_confirmed, cluster_identity, closed_below \
         from unanimo_participants where {own_row}; \
         select 'process', address from unanimo_processes \
         where participant = {participant} and seen > now() - {LIVENESS_TIMEOUT} order by address"
    )
}

/// Deletes the row of a process whose heartbeat is still overdue. If the process resumes, it inserts the row
/// again.
pub(crate) fn evict(names: &Names, process: &str) -> String {
    format!(
        "set local synchronous_commit = off; delete from unanimo_processes where process = {} and ctid = any(array(select ctid {}))",
        literal(process),
        from_silent(names)
    )
}

/// The end of a query for the silent processes: their heartbeat is overdue, and the server is not writing it
/// at this moment.
fn from_silent(names: &Names) -> String {
    let participant = literal(&names.owner());
    format!(
        "from unanimo_processes where participant = {participant} and seen <= now() - {LIVENESS_TIMEOUT} for update skip locked"
    )
}

/// Selects the other processes that have a recent heartbeat.
pub(crate) fn select_live_peers(names: &Names) -> String {
    let (participant, process) = (literal(&names.owner()), names.incarnation);
    format!(
        "select process from unanimo_processes \
         where participant = {participant} and process <> '{process}' and seen > now() - {LIVENESS_TIMEOUT}"
    )
}

/// Begins a generation after `known`, unless another process has begun one. `known` is None before the first
/// generation.
pub(crate) fn begin_generation(names: &Names, known: Option<u64>) -> String {
    let (participant, own_row) = (literal(&names.owner()), own_row(names));
    let next = Generation(known.unwrap_or_default()).next(0);
    let next = format!("{} + {}", next.0, generation_tag(RUN));
    match known {
        // The primary key alone would admit a second row once the first has left its bucket.
        None => format!(
            "set transaction isolation level read committed; select pg_advisory_xact_lock(hashtextextended({participant}, 0)); \
             insert into unanimo_participants select {participant}, {next}, 0, {RUN}, false \
             where not exists (select from unanimo_participants where {own_row}) on conflict do nothing"
        ),
        Some(known) => format!(
            "update unanimo_participants set generation = {next}, server_run = {RUN}, is_confirmed = false \
             where {own_row} and generation = {known}"
        ),
    }
}

/// Records that the cluster has confirmed the generation.
pub(crate) fn confirm(names: &Names, generation: u64, identity: Option<ClusterIdentity>) -> String {
    let own_row = own_row(names);
    let identity = identity.map_or("null".to_owned(), |identity| format!("'{identity}'"));
    format!(
        "update unanimo_participants set is_confirmed = true, cluster_identity = {identity} \
         where {own_row} and generation = {generation}"
    )
}

/// Deletes the row of this process.
pub(crate) fn leave(names: &Names) -> String {
    let (participant, process) = (literal(&names.owner()), names.incarnation);
    format!("delete from unanimo_processes where participant = {participant} and process = '{process}'")
}

/// Advances the position by `count`, if the generation is confirmed, and [began here](began_here). The SQL
/// ends with the `where` clause.
fn advance(participant: &str, generation: &str, count: &str) -> String {
    let (assignments, row, began_here) = (
        row_key::advance(count),
        row_key::condition(participant),
        began_here(),
    );
    format!(
        "update unanimo_participants set {assignments} where {row} and generation = {generation} and is_confirmed and {began_here}"
    )
}

/// Writes records of promises, and returns the position of the last one, the watermark, the transactions that
/// had a record before, and the skipped ones. Returns no row unless the generation is current and confirmed.
/// Skips closed transactions, because a record would make a forgotten commit look like a lost promise.
///
/// Replaces a record only if the session with the work holds the branch's lock. The statement checks that
/// after it has locked the participant's row, so the record of the lock's next holder is written later.
///
/// Parameters: the participant, the generation, the transactions, their records, and for each the key of its
/// lock and its session's `application_name`, with a space between them. The commit is asynchronous.
pub(super) fn upsert_records() -> String {
    // Only a replaced row has a nonzero `xmax`, because the server locks it before the update.
    write_records(
        "on conflict (participant, transaction) do update set position = excluded.position, record = excluded.record \
         where ($5::text[])[array_position($3::text[], excluded.transaction::text)] in ( \
         select ((classid::bigint << 32) | objid::bigint)::text || ' ' || application_name \
         from pg_locks join pg_stat_activity using (pid) \
         where locktype = 'advisory' and objsubid = 1 and mode = 'ExclusiveLock' and granted) \
         returning transaction, xmax <> 0 as is_replaced",
        "array(select transaction::text from recorded where is_replaced), \
         array(select unnest($3::text[]) except select transaction::text from recorded)",
    )
}

/// Like [`upsert_records`], but cheaper, and without the last parameter. Fails with a unique violation if a
/// transaction already has a record.
pub(super) fn insert_records() -> String {
    write_records("", "'{}'::text[], '{}'::text[]")
}

fn write_records(on_conflict: &str, lists: &str) -> String {
    let advance = advance("$1", "$2", "cardinality($3::text[])");
    format!(
        "with journal as ({advance} returning position, closed_below, set_config('synchronous_commit', 'off', true)), \
         recorded as (insert into unanimo_promises \
         select $1, added.transaction::uuid, journal.position - cardinality($3::text[]) + added.place, added.record \
         from journal, unnest($3::text[], $4::bytea[]) with ordinality as added (transaction, record, place) \
         where (journal.closed_below > added.transaction::uuid) is not true {on_conflict}) \
         select position, closed_below::text, {lists} from journal"
    )
}

/// Increments the position, so that it exceeds the positions of all earlier commits. Then waits until it is
/// durable, without a lock on the participant's row.
pub(crate) fn sync(names: &Names, generation: u64) -> String {
    let advance = advance(&literal(&names.owner()), &generation.to_string(), "1");
    format!(
        "begin; set local synchronous_commit = off; {advance} returning position; commit; {}",
        *WAIT_FOR_DISK
    )
}

/// An expression that takes the lock `$1` for the SQL transaction, or fails.
const TAKE_LOCK: &str =
    "replace(pg_try_advisory_xact_lock($1)::text, 'false', 'held by another process')::boolean";

/// The error of [`TAKE_LOCK`] if another SQL transaction has the lock.
pub(crate) const LOCK_IS_HELD: SqlState = SqlState::INVALID_TEXT_REPRESENTATION;

/// Takes the advisory lock of a branch, and sets [`SETTING`] to the transaction's id. `PREPARE TRANSACTION`
/// keeps the lock until the decision. If another transaction has the lock, the statement fails with
/// [`LOCK_IS_HELD`]. Returns no row.
///
/// Parameters: the key of the lock, and the transaction.
pub(crate) static LOCK: Statement = Statement {
    name: "unanimo_lock",
    types: "bigint, text",
    sql: LazyLock::new(|| {
        format!("select where set_config('{SETTING}', $2, true) is null or not {TAKE_LOCK}")
    }),
};

/// Returns a row if the transaction is prepared.
pub(super) fn select_prepared(names: &Names, transaction: TransactionId) -> String {
    let prepared = literal(&names.prepared(transaction, Incarnation::SHARED));
    format!(
        "select 'prepared' from pg_prepared_xacts where gid = {prepared} and database = current_database()"
    )
}

/// Reads which of these promises have a record. The `limit` makes the server look up each record by its key
/// instead of scanning dead rows. JIT compilation is disabled, because dead rows inflate the estimated cost
/// enough to trigger it.
pub(crate) fn select_recorded(names: &Names, transactions: &[TransactionId]) -> String {
    let (participant, transactions) = (literal(&names.owner()), array(transactions));
    format!(
        "set local jit = off; select listed from unnest({transactions}) listed, \
         lateral (select from unanimo_promises where participant = {participant} and transaction = listed limit 1) recorded"
    )
}

/// Reads the global identifiers of prepared transactions without a record. Processes inquire only about
/// recorded transactions, so an unrecorded transaction would stay in doubt. Normally there are none: a record
/// is committed before `PREPARE TRANSACTION`, and deleted after the transaction's end.
///
/// Looks up each record by its key, like [`select_recorded`]. The pattern keeps a malformed identifier from
/// failing the cast.
pub(crate) fn unrecorded(names: &Names, min_age: Duration) -> String {
    let (participant, prefix) = (literal(&names.owner()), literal(&names.prefix()));
    let (age, min_age) = (age_seconds("prepared"), min_age.as_secs_f64());
    let uuid = "^[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}";
    format!(
        "set local jit = off; select gid from pg_prepared_xacts where database = current_database() and starts_with(gid, {prefix}) \
         and gid like '%/{}' and {age} >= {min_age} and not exists (select from unanimo_promises promise \
         where participant = {participant} \
         and promise.transaction = substring(substr(gid, length({prefix}) + 1) from '{uuid}')::uuid offset 0)",
        Incarnation::SHARED
    )
}

/// Deletes the records that a crashed process has left behind for committed transactions.
pub(crate) fn delete_committed(names: &Names, kind: PromiseKind) -> String {
    let (participant, mark) = (
        literal(&names.owner()),
        kind.select_mark(names, "promise.transaction"),
    );
    kind.reading(format!(
        "set local synchronous_commit = off; delete from unanimo_promises where ctid = any(array( \
         select ctid from unanimo_promises promise where participant = {participant} and exists ({mark})))"
    ))
}

/// Deletes the records of these committed transactions. Checks their marks, because a retry may reach a
/// promoted standby that still has the promise.
pub(crate) fn forget_committed(names: &Names, kind: PromiseKind, transactions: &[TransactionId]) -> String {
    let delete = marks::delete_by_key(names, "unanimo_promises", transactions);
    let mark = kind.select_mark(names, "unanimo_promises.transaction");
    kind.reading(format!("{delete} and exists ({mark})"))
}

/// Identifies one write of a record. The position alone does not, because a promoted standby may give the
/// same position to a retry.
#[derive(Clone, Copy)]
pub(crate) struct RecordVersion {
    pub(crate) position: Position,
    /// The [tag](generation_tag) of the server that had the record at this position.
    pub(crate) tag: u32,
}

impl From<Witness> for RecordVersion {
    fn from(witness: Witness) -> Self {
        Self {
            position: witness.position,
            tag: witness.generation.0 as u32,
        }
    }
}

/// Reads the [`RecordVersion`] of a promise. Needs no current generation, because an Abort may precede the
/// first heartbeat after a restart.
pub(crate) fn version_of(names: &Names, transaction: TransactionId) -> String {
    let (participant, tag) = (literal(&names.owner()), generation_tag(RUN));
    format!(
        "select position, {tag} from unanimo_promises where participant = {participant} and transaction = '{transaction}'"
    )
}

/// Deletes this version of a record, unless its transaction is prepared.
pub(crate) fn delete_record(names: &Names, transaction: TransactionId, version: RecordVersion) -> String {
    let (participant, Position(position)) = (literal(&names.owner()), version.position);
    format!(
        "set local synchronous_commit = off; delete from unanimo_promises \
         where participant = {participant} and transaction = '{transaction}' and position = {position} and {} = {} and not exists ({})",
        generation_tag(RUN),
        version.tag,
        select_prepared(names, transaction)
    )
}

/// Raises the watermark.
pub(crate) fn close(names: &Names, below: TransactionId) -> String {
    let own_row = own_row(names);
    format!(
        "update unanimo_participants set closed_below = '{below}' where {own_row} and (closed_below is null or closed_below < '{below}')"
    )
}

/// Reads the keys of the advisory locks in this database, among them those of [`LOCK`].
pub(crate) const SELECT_LOCK_KEYS: &str = "select distinct (classid::bigint << 32) | objid::bigint from pg_locks \
     where locktype = 'advisory' and objsubid = 1 and database = (select oid from pg_database where datname = current_database())";

/// Two statements that each delete at most `limit` rows of transactions below the watermark: records, and
/// marks.
///
/// They keep the rows of open promises, and of branches whose lock is among `lock_keys`. They delete nothing
/// on a promoted standby that lacks the watermark, because without these rows that standby would accept a
/// repeated Prepare.
pub(crate) fn delete_closed(
    names: &Names,
    kind: PromiseKind,
    below: TransactionId,
    lock_keys: &[u64],
    limit: usize,
) -> [String; 2] {
    let (participant, own_row) = (literal(&names.owner()), own_row(names));
    let locked: Vec<String> = lock_keys
        .iter()
        .map(|key| format!("{:016x}", names.lower_half_of(*key)))
        .collect();
    let locked = locked.join(",");
    let delete = |table: &str, condition: &str| {
        format!(
            "delete from {table} where ctid = any(array(select ctid from {table} closed where participant = {participant} \
             and transaction < '{below}' and {condition} \
             and encode(substring(uuid_send(transaction) from 9), 'hex') <> all('{{{locked}}}') \
             and exists (select from unanimo_participants where {own_row} and closed_below >= '{below}') \
             limit {limit})) returning 1"
        )
    };
    let promise = kind.select_open_promise(names, "closed.transaction");
    [
        delete("unanimo_promises", &format!("not exists ({promise})")),
        kind.writing(delete(kind.table(), kind.is_mark())),
    ]
}

#[cfg(test)]
mod tests;
