//! Deletes the rows of `unanimo_outbox_keys` that no sender has locked.

use unanimo_sql::BoxError;

use super::connection::MariaDbOutbox;
use crate::relay::maintenance::BATCH;

/// MariaDB would turn a long list into a join, which may scan the table.
const KEEP_LISTS: &str = "/*M! set in_predicate_conversion_threshold = 0 */ /*!80000 do 0 */";

/// Lists committed rows without locks, and then locks only these. Even with `skip locked`, a scan would make
/// the locks of uncommitted rows explicit, and a rollback would turn them into gap locks.
pub(super) async fn delete_unlocked(outbox: &mut MariaDbOutbox) -> Result<(), BoxError> {
    outbox.run(KEEP_LISTS).await?;
    let mut remaining = "true".to_owned();
    loop {
        let find = format!(
            "select hash, fence from unanimo_outbox_keys where {remaining} order by hash, fence limit {BATCH}"
        );
        let rows: Vec<(i64, i64)> = outbox.rows(&find).await?;
        let Some((hash, fence)) = rows.last() else {
            return Ok(());
        };
        remaining = format!("hash > {hash} or hash = {hash} and fence > {fence}");
        let listed: Vec<String> = rows
            .iter()
            .map(|(hash, fence)| format!("({hash}, {fence})"))
            .collect();
        // The limit keeps the server from merging the subquery into the delete, which cannot skip locked
        // rows.
        let delete = format!(
            "delete one from (select hash, fence from unanimo_outbox_keys force index (primary) where (hash, fence) in ({}) \
             limit {BATCH} for update skip locked) unlocked \
             straight_join unanimo_outbox_keys one force index (primary) on one.hash = unlocked.hash and one.fence = unlocked.fence",
            listed.join(", ")
        );
        outbox.run(&delete).await?;
    }
}
