//! A node's storage without participants and initiators, for the benchmark of retention.
//!
//! Log, table, snapshots and their schedule are those of a real node. The caller proposes the commands that
//! a leader would, with a cluster time of its own, so a day's transactions take minutes.

use std::io;

use futures::future::try_join_all;
use unanimo_core::error_chain;
use unanimo_core::table::{Command, DecisionRecord, KeyBinding, KeySlot};

use super::{Parts, replica_options};
use crate::config::Config;
use crate::driver::{KEYS_PER_COMMAND, RECORDS_PER_COMMAND};
use crate::raft::Replica;

/// A cluster of one replica that serves nothing.
pub struct SyntheticNode {
    replica: Replica,
}

fn failed(error: impl std::error::Error + 'static) -> io::Error {
    io::Error::other(error_chain(&error))
}

impl SyntheticNode {
    /// Opens or creates the data folder, and returns once the replica leads and has applied its log.
    pub async fn open(config: &Config) -> io::Result<Self> {
        let parts = Parts::real(config).map_err(failed)?;
        let mut options = replica_options(config);
        // No initiator waits, so a proposal may outlast a stalled disk.
        options.propose_timeout_ms = 600_000;
        let (replica, _) = Replica::start(options, parts.replica_parts())
            .await
            .map_err(failed)?;
        if !replica.is_formed() {
            let members = [(config.node, config.address().to_owned())];
            replica.form(members.into()).await.map_err(failed)?;
        }
        let mut leadership = replica.leadership();
        leadership
            .wait_for(|now| now.this_node_leads)
            .await
            .map_err(failed)?;
        replica.read_barrier().await.map_err(failed)?;
        Ok(Self { replica })
    }

    /// Writes decided transactions and their keys straight to the table, and takes a snapshot.
    pub async fn preload(
        &self,
        transactions: &mut dyn Iterator<Item = (KeySlot, KeyBinding, DecisionRecord)>,
    ) -> io::Result<()> {
        self.replica.preload(transactions).map_err(failed)?;
        self.replica.take_snapshot().await.map_err(failed)
    }

    /// Applies each list of commands as one entry. The entries share forced writes.
    pub async fn propose(&self, entries: Vec<Vec<Command>>) -> io::Result<()> {
        let proposals = entries.into_iter().map(|entry| self.replica.propose(entry));
        try_join_all(proposals).await.map(drop).map_err(failed)
    }

    /// Drops the expired records and keys, and returns the number of these records.
    pub async fn expire(&self) -> io::Result<u64> {
        let (mut entries, mut after, mut count) = (Vec::new(), None, 0);
        while let Some(page) = self.replica.scan_expired_records(after, RECORDS_PER_COMMAND)? {
            (after, count) = (Some(page.last), count + page.expired.len() as u64);
            let transactions = page.expired;
            entries.push(vec![Command::Forget { transactions }]);
        }
        self.propose(std::mem::take(&mut entries)).await?;
        let mut after = None;
        while let Some(page) = self.replica.scan_expired_keys(after, KEYS_PER_COMMAND)? {
            after = Some(page.last);
            entries.push(vec![Command::Release { keys: page.expired }]);
        }
        self.propose(entries).await.map(|()| count)
    }

    /// The last log entry in the newest snapshot.
    pub fn snapshot_index(&self) -> Option<u64> {
        self.replica.status().snapshot
    }

    /// Stops the replica.
    pub async fn close(self) {
        self.replica.shutdown().await;
    }
}
