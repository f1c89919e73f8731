//! The statements of a [deferred](super::deferred_begin) `begin`.

use std::io;

use unanimo_participant::TransactionId;

use crate::connections::driver::{BoxError, Driver};
use crate::connections::pool::Lease;
use crate::connections::prelude::Prelude;
use crate::journal::early_records::Announcement;
use crate::journal::tables;
use crate::names::Names;
use crate::row_key::INDEX_SETTINGS;

// The names of prepared statements that SQL's `PREPARE` would refuse.
const BEGIN: &str = "unanimo_begin";
const BEGIN_RECORD: &str = "unanimo_begin_record";
const USE_INDEX: [&str; 2] = ["unanimo_no_scans", "unanimo_no_jit"];
const COMMIT: &str = "unanimo_commit";

/// Begins the branch's transaction, and takes its lock.
pub(super) async fn begin<D: Driver>(
    lease: &mut Lease<D::Connection>,
    names: &Names,
    transaction: TransactionId,
) -> Result<Prelude, BoxError> {
    tables::LOCK.prepare::<D>(lease).await?;
    let mut prelude = with_utilities(lease)?;
    prelude.execute(BEGIN, &[])?;
    let [key, id] = tables::lock_parameters(names, transaction);
    prelude.execute(tables::LOCK.name, &[&key, &id])?;
    Ok(prelude)
}

/// Like [`begin`], after committing an [early record](crate::journal::early_records). The prelude's value is the record's position.
pub(super) async fn begin_with_record<D: Driver>(
    lease: &mut Lease<D::Connection>,
    names: &Names,
    announcement: &Announcement,
) -> Result<Prelude, BoxError> {
    let record = tables::early_record_statement(names.row_key);
    record.prepare::<D>(lease).await?;
    tables::HAND_OVER_LOCK.prepare::<D>(lease).await?;
    let mut prelude = with_utilities(lease)?;
    prelude.execute(BEGIN_RECORD, &[])?;
    for setting in USE_INDEX {
        prelude.execute(setting, &[])?;
    }
    let parameters = tables::early_record_parameters(names, announcement);
    prelude.execute(record.name, &parameters.each_ref().map(String::as_str))?;
    prelude.execute(COMMIT, &[])?;
    prelude.execute(BEGIN, &[])?;
    let [key, id] = tables::lock_parameters(names, announcement.transaction);
    prelude.execute(tables::HAND_OVER_LOCK.name, &[&key, &id])?;
    Ok(prelude)
}

/// A prelude that first prepares the utility statements, unless the session has them. A failure among them closes the connection, because
/// no transaction has begun yet.
fn with_utilities<C>(lease: &mut Lease<C>) -> io::Result<Prelude> {
    let mut prelude = Prelude::default();
    if !lease.statements.contains(&BEGIN) {
        prelude.prepare(BEGIN, "begin")?;
        prelude.prepare(BEGIN_RECORD, tables::BEGIN_EARLY_RECORD)?;
        for (name, setting) in USE_INDEX.into_iter().zip(INDEX_SETTINGS) {
            prelude.prepare(name, &format!("set local {setting}"))?;
        }
        prelude.prepare(COMMIT, "commit")?;
        lease.statements.push(BEGIN);
    }
    Ok(prelude)
}
