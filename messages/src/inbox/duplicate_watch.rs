//! Reports to a consumer whether its handler has found a duplicate, which the handler's result does not show.

use std::cell::Cell;

tokio::task_local! {
    static HAS_FOUND: Cell<bool>;
}

/// Runs `work`, and also returns whether an inbox has found a duplicate in it. Misses the calls of spawned tasks.
pub(crate) async fn watch_duplicates<T>(work: impl Future<Output = T>) -> (T, bool) {
    HAS_FOUND
        .scope(Cell::new(false), async {
            (work.await, HAS_FOUND.with(Cell::get))
        })
        .await
}

/// Has no effect outside of [`watch_duplicates`].
pub(super) fn record_duplicate() {
    let _ = HAS_FOUND.try_with(|has_found| has_found.set(true));
}
