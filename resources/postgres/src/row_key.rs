//! The key of a participant's row in `unanimo_participants`.
//!
//! Each write to the journal updates that row. While an old snapshot exists, such as that of `pg_dump` or of a transaction in doubt, the
//! server keeps every version of the row, and a lookup visits all versions with the same key. So the key includes a *bucket* that advances
//! with the position, and statements read only the highest bucket. It is still a single row, whose lock orders all writes.

use crate::scope::Scope;

/// Positions per bucket. Within a bucket most updates do not change the index (heap-only tuples).
const BUCKET_POSITIONS: u32 = 256;

/// Returns a row if the table has buckets.
pub(crate) const HAS_BUCKETS: &str =
    "select 1 from pg_attribute where attrelid = 'unanimo_participants'::regclass and attname = 'bucket'";

/// Adds buckets to a table without them. Running processes keep working, and use the buckets after their next start.
pub(crate) const ADD_BUCKETS: &str = "begin; set local lock_timeout = '1s'; alter table unanimo_participants \
     add bucket bigint not null default 0, drop constraint unanimo_participants_pkey, add primary key (participant, bucket); commit";

/// Disables sequential scans and JIT. A prepared statement that was planned while the table was small would scan all versions of the row.
/// The server ignores a new index until older transactions have ended, and the cost of a disabled scan would then trigger JIT compilation
/// for every statement.
pub(crate) fn use_index(scope: Scope) -> String {
    let set = scope.command();
    format!("{set} enable_seqscan = off; {set} jit = off")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowKey {
    NameAndBucket,
    /// The table was created without buckets. Only its owner may alter it, and that would queue behind a running `pg_dump`.
    Name,
}

impl RowKey {
    /// The condition that selects the row of the participant in this SQL expression.
    pub(crate) fn condition(self, participant: &str) -> String {
        match self {
            // Not `=`: an update that has waited for the row's lock rechecks the condition on a version that may be in a later bucket.
            //
            // The series has one row, but the planner assumes 1,000, and so reads the index backwards. For a single expected row it may
            // choose a sort, which visits all buckets. A planner setting does not suffice, because a pooler does not keep it.
            Self::NameAndBucket => format!(
                "participant = {participant} and bucket >= (select bucket from unanimo_participants, generate_series(bucket, bucket) \
                 where participant = {participant} order by bucket desc limit 1)"
            ),
            Self::Name => format!("participant = {participant}"),
        }
    }

    /// The assignments that advance the position by the number in this SQL expression. The bucket is that of the previous position;
    /// [`condition`](Self::condition) only needs it never to decrease.
    pub(crate) fn advance(self, count: &str) -> String {
        match self {
            Self::NameAndBucket => {
                format!("position = position + {count}, bucket = position / {BUCKET_POSITIONS}")
            }
            Self::Name => format!("position = position + {count}"),
        }
    }
}
