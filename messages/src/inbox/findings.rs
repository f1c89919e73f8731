//! Reports to a consumer what its handler has done with an inbox, which the handler's result does not show.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::SystemTime;

use unanimo_sql::{BoxError, Connection, Value};

use super::mark::{Mark, day};
use super::{Inbox, tables};

tokio::task_local! {
    static FINDINGS: RefCell<Findings>;
}

#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) has_duplicate: bool,
    /// The marks that were new. Their transactions may have been rolled back.
    pub(crate) new_marks: Vec<MarkRow>,
}

/// The row of a mark that stays for the whole window.
#[derive(Clone)]
pub(crate) struct MarkRow {
    consumer: Arc<str>,
    mark: Mark,
    /// The day on which it was stored.
    today: i64,
}

impl MarkRow {
    /// Whether the row belongs to this inbox, and has not expired.
    pub(crate) fn is_kept_by(&self, inbox: &Inbox) -> bool {
        self.consumer == inbox.consumer && day(SystemTime::now()) - self.today <= inbox.window
    }

    /// Whether the row is committed. Takes no lock.
    pub(crate) async fn exists(&self, sql: &mut impl Connection) -> Result<bool, BoxError> {
        let table = tables::of_day(
            sql.dialect(),
            self.mark.days(self.today).pop().unwrap_or_default(),
        );
        let key = [Value::Text(&self.consumer), Value::Text(self.mark.id())];
        Ok(!sql.query(&table.find, &key).await?.is_empty())
    }
}

/// Runs `work`, and also returns what inboxes have found in it. Misses the calls of spawned tasks.
pub(crate) async fn collect_findings<T>(work: impl Future<Output = T>) -> (T, Findings) {
    FINDINGS
        .scope(RefCell::default(), async {
            (work.await, FINDINGS.with(RefCell::take))
        })
        .await
}

/// Whether the caller runs within [`collect_findings`].
pub(super) fn is_in_handler() -> bool {
    FINDINGS.try_with(|_| ()).is_ok()
}

/// Has no effect outside of [`collect_findings`].
pub(super) fn record_duplicate() {
    let _ = FINDINGS.try_with(|findings| findings.borrow_mut().has_duplicate = true);
}

/// Has no effect outside of [`collect_findings`].
pub(super) fn record_new(consumer: &Arc<str>, mark: Mark, today: i64) {
    let consumer = Arc::clone(consumer);
    let _ = FINDINGS.try_with(|findings| {
        findings.borrow_mut().new_marks.push(MarkRow {
            consumer,
            mark,
            today,
        })
    });
}
