//! Faults of the participants' database servers. Each affects one server, and heals it.

mod connection_exhaustion;
mod connections;
mod full_disk;
mod manual_rollback;
mod server;
mod user;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError, Response};
use crate::cluster::{Cluster, Member};
use crate::store::reply_log::{self, BindingReplies};

/// All faults of database servers.
pub(super) fn all() -> Vec<Box<dyn Fault>> {
    let mut faults = server::all();
    faults.push(Box::new(connections::ConnectionLoss::default()));
    faults.push(Box::new(manual_rollback::ManualRollback::default()));
    faults.push(Box::new(connection_exhaustion::ConnectionExhaustion::default()));
    faults.push(Box::new(user::UserRotation::default()));
    faults.push(Box::new(full_disk::DatabaseDiskFull::default()));
    faults
}

/// A random participant with a database server.
fn pick_member(cluster: &Cluster, random: &mut StdRng) -> Result<Member, NemesisError> {
    let members = cluster.with_databases();
    let one = members.choose(random).copied();
    one.ok_or_else(|| NemesisError::Other("no participant has a database".to_owned()))
}

/// The replies that a participant has recorded so far.
fn replies(cluster: &Cluster, member: Member) -> Result<BindingReplies, NemesisError> {
    let path = cluster.reply_log(member);
    reply_log::read(&path).map_err(|error| NemesisError::Other(format!("{}: {error}", path.display())))
}
