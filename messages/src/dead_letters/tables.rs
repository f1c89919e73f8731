//! The tables of dead letters.
//!
//! A failed message blocks its ordering key (column `lane`). A blocked key has a row in
//! `unanimo_blocked_keys` with the state of its first message, and its messages wait in
//! `unanimo_dead_letters`, in order. Each change locks the key's row first, so that no message is added to a
//! key that is being unblocked.

use unanimo_sql::Statement;

/// The time of the next attempt for messages that wait for an operator.
pub(crate) const NEVER: i64 = i64::MAX;

/// Makes a query fail on a read-only server, by adding a `for update` condition that is always true and locks
/// no row. The error closes the connection, which after a switchover would otherwise keep reading the stale
/// keys of the old primary.
macro_rules! on_primary {
    ($query:literal $(, $rest:literal)?) => {
        Statement::new(concat!(
            $query,
            " and not exists (select 1 from unanimo_blocked_keys where false for update) "
            $(, $rest)?
        ))
    };
}

/// Returns a row if the consumer has a blocked key.
pub(super) static FIND_ANY: Statement = on_primary!(
    "select 1 from unanimo_blocked_keys where consumer = $1",
    "limit 1"
);

/// The number of blocked keys.
pub(super) static COUNT: Statement =
    on_primary!("select count(*) from unanimo_blocked_keys where consumer = $1");

/// Returns a row if the key is blocked.
pub(super) static FIND: Statement =
    on_primary!("select due from unanimo_blocked_keys where consumer = $1 and lane = $2");

/// Returns a row if the key is blocked, and its first message has not failed since a retry was requested, or
/// since it became the first.
#[cfg(feature = "sagas")]
pub(super) static FIND_REQUESTED: Statement =
    on_primary!("select due from unanimo_blocked_keys where consumer = $1 and lane = $2 and attempts = 0");

/// As [`FIND`], and locks the row.
pub(super) static LOCK: Statement =
    Statement::new("select due from unanimo_blocked_keys where consumer = $1 and lane = $2 for update");

pub(super) static BLOCK: Statement = Statement::new(
    "insert into unanimo_blocked_keys (consumer, lane, attempts, error, since, due) values ($1, $2, $3, $4, $5, $6)",
);

pub(super) static UNBLOCK: Statement =
    Statement::new("delete from unanimo_blocked_keys where consumer = $1 and lane = $2");

/// Shifts a time in the key's row by a microsecond, so that the commit has to flush the log.
pub(super) static TOUCH: Statement =
    Statement::durable("update unanimo_blocked_keys set since = since + 1 where consumer = $1 and lane = $2");

/// Makes the next message of a key its first.
pub(super) static ADVANCE: Statement = Statement::new(
    "update unanimo_blocked_keys set attempts = 0, error = '', since = $1, due = $2 where consumer = $3 and lane = $4",
);

/// The keys whose first message is due, the oldest first.
pub(super) static DUE: Statement = on_primary!(
    "select lane, due, attempts from unanimo_blocked_keys where consumer = $1 and due <= $2",
    "order by due limit $3"
);

/// Sets the time of the next attempt by compare-and-swap: changes nothing if another process has changed that
/// time.
pub(super) static CLAIM: Statement =
    Statement::new("update unanimo_blocked_keys set due = $1 where consumer = $2 and lane = $3 and due = $4");

/// As [`CLAIM`], after a failed attempt.
pub(super) static POSTPONE: Statement = Statement::new(
    "update unanimo_blocked_keys set due = $1, attempts = $2, error = $3 where consumer = $4 and lane = $5 and due = $6",
);

pub(super) static ADD: Statement = Statement::durable(
    "insert into unanimo_dead_letters (consumer, lane, mark, id, source, topic, message_key, kind, made_at, trace_parent, transaction, \
     payload, unreadable, headers) values ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14)",
);

/// Returns a row if the message is already queued.
pub(super) static FIND_MESSAGE: Statement =
    Statement::new("select number from unanimo_dead_letters where consumer = $1 and lane = $2 and mark = $3");

/// A query of the first message of a key. With `lane = $2` PostgreSQL may walk the index on `number` through
/// all older messages of other keys; with `between`, only the primary key can provide the order. MariaDB gets
/// `lane = $2`, because with `between` it would read all messages of the key.
macro_rules! select_first {
    ($columns:literal) => {
        Statement::per_dialect(
            concat!(
                "select ",
                $columns,
                " from unanimo_dead_letters where consumer = $1 and lane between $2 and $2 order by lane, number limit 1"
            ),
            concat!(
                "select ",
                $columns,
                " from unanimo_dead_letters where consumer = $1 and lane = $2 order by number limit 1"
            ),
        )
    };
}

/// The number of the first message of a key.
pub(super) static FIRST: Statement = select_first!("number");

/// A message, with the columns that [`super::letter::read`] expects.
pub(super) static READ: Statement = Statement::new(
    "select number, id, source, topic, message_key, kind, made_at, trace_parent, transaction, payload, unreadable, headers \
     from unanimo_dead_letters where number = $1",
);

/// The first message of a key, with the same columns.
pub(super) static READ_FIRST: Statement = select_first!(
    "number, id, source, topic, message_key, kind, made_at, trace_parent, transaction, payload, unreadable, headers"
);

/// The id and the source of the message with the given number.
pub(super) static READ_ID: Statement =
    Statement::new("select id, source from unanimo_dead_letters where number = $1");

pub(super) static REMOVE: Statement =
    Statement::new("delete from unanimo_dead_letters where consumer = $1 and lane = $2 and number = $3");

/// A query of messages `l` and their keys `k`. The columns begin with those of [`READ`].
macro_rules! select_letters {
    ($($rest:literal),+) => {
        concat!(
            "select l.number, l.id, l.source, l.topic, l.message_key, l.kind, l.made_at, l.trace_parent, l.transaction, l.payload, \
             l.unreadable, l.headers, l.consumer, k.attempts, k.error, k.since, k.due, \
             (select count(*) - 1 from unanimo_dead_letters w where w.consumer = k.consumer and w.lane = k.lane) ",
            $($rest),+
        )
    };
}

/// The first messages of all blocked keys, by number. Each page may read all keys.
pub(super) static LIST: Statement = Statement::new(select_letters!(
    "from unanimo_blocked_keys k join unanimo_dead_letters l on l.consumer = k.consumer and l.lane = k.lane \
     where l.number = (select min(f.number) from unanimo_dead_letters f where f.consumer = k.consumer and f.lane = k.lane) \
     and l.number > $1 order by l.number limit $2"
));

macro_rules! list_window {
    ($first:literal) => {
        select_letters!(
            "from (select number from \
             (select number, consumer, lane from unanimo_dead_letters where number > $1 order by number limit $2) n \
             where number = (select f.number from unanimo_dead_letters f where f.consumer = n.consumer and ",
            $first,
            " limit 1) order by number limit $3) p join unanimo_dead_letters l on l.number = p.number \
             join unanimo_blocked_keys k on k.consumer = l.consumer and k.lane = l.lane order by l.number"
        )
    };
}

/// As [`LIST`] with the limit `$3`, but reads only the next `$2` messages. The SQL differs by dialect for the
/// same reason as in [`FIRST`].
pub(super) static LIST_WINDOW: Statement = Statement::per_dialect(
    list_window!("f.lane between n.lane and n.lane order by f.lane, f.number"),
    list_window!("f.lane = n.lane order by f.number"),
);

/// The consumer and ordering key of a message.
pub(super) static POSITION: Statement =
    Statement::new("select consumer, lane from unanimo_dead_letters where number = $1");

pub(super) static RETRY: Statement = Statement::new(
    "update unanimo_blocked_keys set attempts = 0, due = $1 where consumer = $2 and lane = $3",
);

/// Schedules a retry of all messages that wait for an operator, except unreadable ones, whose `attempts`
/// is 0. Clears the error of a key with a late message, so that the consumer judges that message again: the
/// operator has not looked for its effects.
pub(super) static RETRY_ALL: Statement = Statement::new(
    "update unanimo_blocked_keys k set attempts = 0, due = $1, error = case when exists \
     (select 1 from unanimo_dead_letters l where l.consumer = k.consumer and l.lane = k.lane and l.mark like 'late:%') \
     then '' else error end where consumer = $2 and due = $3 and attempts > 0",
);
