//! The suite's helpers, and those that only PostgreSQL's tests need.

use std::sync::Arc;

use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{Bytes, ResourceManager};

use crate::dialect::Options;
pub(crate) use crate::dialect::{connect, run};
pub(crate) use crate::suite::support::*;

impl World {
    /// Options whose sessions default to the serializable level.
    pub(crate) fn serializable_options(&self) -> Options {
        let mut options = self.options();
        let level = "-cdefault_transaction_isolation%3Dserializable%20-c";
        options.url = options.url.replace("-c", level);
        options
    }

    pub(crate) async fn taken(&self) -> Vec<i32> {
        let query = "select seat from seats order by seat";
        let rows = self.client.query(query, &[]).await.unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    }
}

pub(crate) fn take_seat(seat: i32) -> Bytes {
    operation(&[&format!("insert into seats values ({seat}, 'someone')")])
}

/// The journal of a process, with a confirmed generation.
pub(crate) async fn journal_of(manager: &impl ResourceManager) -> Arc<dyn SharedJournal> {
    journal_at(manager, "127.0.0.1:1").await
}
