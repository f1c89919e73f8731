//! Evidence from the files of all processes, after they have stopped.

use std::collections::BTreeMap;
use std::path::Path;

use unanimo_table::{SledOptions, SledTable, Table as _};

use super::raft_log::{self, NodeLog};
use super::{Evidence, journal, logs};
use crate::cluster::{Cluster, Member};
use crate::history::Tx;
use crate::store::{CELLS, DECISION_TIME, reply_log};

/// Entries per read of a table.
const PAGE: usize = 1000;

/// Stops every process and reads its files: journals, recorded decisions and logs.
///
/// Has to be called last, because no process runs afterwards. Unreadable files are recorded as missing
/// evidence.
pub fn add_files(evidence: &mut Evidence, cluster: &mut Cluster) {
    for member in cluster.members() {
        if let Err(error) = cluster.kill(member) {
            // The process may still be writing, so the files cannot be trusted to be complete.
            evidence.missing.push(error.to_string());
            return;
        }
    }
    let mut raft_logs = BTreeMap::new();
    let former = cluster.former().to_vec();
    for member in cluster.members().into_iter().chain(former.iter().copied()) {
        if let Err(error) = logs::read(evidence, member.host(), &cluster.log(member)) {
            evidence
                .log_errors
                .push(format!("{member}: cannot read its log: {error}"));
        }
        if member != member.host() {
            continue;
        }
        let data = cluster.data(member);
        if let Member::Coordinator(node) = member {
            match NodeLog::read(&data.join("log")) {
                Ok(log) => drop(raft_logs.insert(node, log)),
                // Not an error for a removed node, which may have exited because its files are damaged.
                Err(_) if former.contains(&member) => {}
                Err(error) => evidence.missing.push(format!("{member}: {error}")),
            }
            continue;
        }
        let found = evidence.participants.entry(member.to_string()).or_default();
        let has_shared_journal = cluster.has_shared_journal(member);
        if !has_shared_journal
            && let Err(error) = journal::read(&data.join("participant").join("journal"), found)
        {
            found.journal_whole = false;
            evidence.missing.push(format!("{member}: {error}"));
            continue;
        }
        let has_database = cluster.database(member).is_some();
        match reply_log::read(&cluster.reply_log(member)) {
            Ok(replies) => {
                if has_shared_journal {
                    found.starts = replies.starts;
                    journal::add_logged_records(replies.records, found);
                }
                if found.has_agents {
                    // An Abort that an agent acknowledges before the Prepare binds only that process.
                    found.promised_after_end.clear();
                }
                found.decision_received_ms = replies.decision_times;
                found.voted_yes = Some(replies.yes);
                found.acknowledged_commits = Some(replies.committed);
            }
            Err(error) => evidence
                .missing
                .push(format!("{member}: cannot read its recorded replies: {error}")),
        }
        if has_database {
            continue;
        }
        match read_decision_times(&data.join(CELLS)) {
            Ok(times) => found.decision_received_ms = times,
            Err(error) => evidence
                .missing
                .push(format!("{member}: cannot read its cells: {error}")),
        }
    }
    evidence.raft_logs = raft_log::evaluate_logs(raft_logs);
}

/// The time at which a store received the decision of each prepared branch.
fn read_decision_times(cells: &Path) -> Result<BTreeMap<Tx, u64>, String> {
    if !cells.is_dir() {
        // Opening a missing table would create one.
        return Err("the table's folder is missing".to_owned());
    }
    let opened = SledTable::open(cells, SledOptions::new("cells")).map_err(|error| error.to_string())?;
    if opened.set_aside.is_some() {
        return Err("the table is damaged".to_owned());
    }
    let mut times = BTreeMap::new();
    let mut from = vec![DECISION_TIME];
    loop {
        let page = opened
            .table
            .scan(&from, Some(&[DECISION_TIME + 1]), PAGE)
            .map_err(|error| error.to_string())?;
        let Some((last, _)) = page.last() else {
            return Ok(times);
        };
        from = [last.as_slice(), &[0]].concat();
        for (key, value) in page {
            let (transaction, at) = entry(&key, &value).ok_or("malformed table entry")?;
            times.insert(transaction, at);
        }
    }
}

fn entry(key: &[u8], value: &[u8]) -> Option<(Tx, u64)> {
    let bits: [u8; 16] = key.get(1..)?.try_into().ok()?;
    let transaction = unanimo_core::TransactionId::from_u128(u128::from_be_bytes(bits)).ok()?;
    Some((Tx(transaction), u64::from_be_bytes(value.try_into().ok()?)))
}
