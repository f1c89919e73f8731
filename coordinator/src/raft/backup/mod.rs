//! Backups of the replicated state, and their restore into a new cluster.
//!
//! A backup is a [snapshot](super::snapshot) file. A cluster that is restored from a backup has a new
//! identity, and its first node has an unused id. So neither nodes nor participants confuse the new cluster
//! with the lost one.

mod contents;
mod first_node;
mod online;
mod survivor;

pub(crate) use contents::BackupContents;
pub(crate) use first_node::FirstNode;
pub(crate) use online::BackupPieces;
pub(crate) use survivor::{Survivor, SurvivorParts};
