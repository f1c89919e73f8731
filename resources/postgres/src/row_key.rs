//! The key of a participant's row in `unanimo_participants`.
//!
//! Each write to the journal updates that row. While an old snapshot exists, such as that of `pg_dump` or of
//! a transaction in doubt, the server keeps every version of the row, and a lookup visits all versions with
//! the same key. So the key includes a *bucket* that advances with the position, and statements read only the
//! highest bucket. It is still a single row, whose lock orders all writes.

use crate::branch::settings::Scope;

/// Positions per bucket. Within a bucket most updates do not change the index (heap-only tuples).
const BUCKET_POSITIONS: u32 = 256;

/// Disables sequential scans and JIT. A prepared statement that was planned while the table was small would
/// scan all versions of the row. The server ignores a new index until older transactions have ended, and the
/// cost of a disabled scan would then trigger JIT compilation for every statement.
pub(crate) fn use_index(scope: Scope) -> String {
    let set = scope.command();
    format!("{set} enable_seqscan = off; {set} jit = off")
}

/// The condition that selects the row of the participant in this SQL expression.
pub(crate) fn condition(participant: &str) -> String {
    // Not `=`: an update that has waited for the row's lock rechecks the condition on a version that may be
    // in a later bucket.
    //
    // The series has one row, but the planner assumes 1,000, and so reads the index backwards. For a single
    // expected row it may choose a sort, which visits all buckets. A planner setting does not suffice,
    // because a pooler does not keep it.
    format!(
        "participant = {participant} and bucket >= (select bucket from unanimo_participants, generate_series(bucket, bucket) \
         where participant = {participant} order by bucket desc limit 1)"
    )
}

/// The assignments that advance the position by the number in this SQL expression. The bucket is that of the
/// previous position; [`condition`] only needs it never to decrease.
pub(crate) fn advance(count: &str) -> String {
    format!("position = position + {count}, bucket = position / {BUCKET_POSITIONS}")
}
