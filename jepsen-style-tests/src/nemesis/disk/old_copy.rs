//! Replaces a process's data with a copy taken a few seconds earlier. The process has to refuse the copy, or
//! the cluster has to refuse the process.

use std::io;
use std::path::Path;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::saved_files::FolderCopy;
use super::start::{Start, StartOutcome, TIMEOUT};
use super::{
    Fault, FaultEffect, HEALTHY_TIMEOUT, LEADER_TIMEOUT, NemesisError, Response, Target, failed, one_of,
    restore_health,
};
use crate::cluster::{Cluster, Member};
use crate::evidence::{ParticipantEvidence, read_journal};
use crate::network::{Host, Rule};

/// Log messages of a process that refuses old data: its database is bound to another folder, the cluster
/// knows a later generation, the data folder of a known process is empty, or a node's log contradicts its
/// table.
const REFUSALS: [&str; 5] = [
    "the database belongs to another data folder",
    "runs from an old copy of its data",
    "data folder is empty, but the cluster",
    "the raft log is older than the decision table",
    "the raft log is inconsistent",
];
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Fault that restarts a process from a stale copy of its data, then restores the current data.
///
/// For a participant, the whole data folder is replaced, which the cluster detects by its stale generation.
/// For a coordinator node, only the Raft log is replaced, which the node detects because its table records a
/// later term. (A consistent old copy of log and table cannot be detected; see
/// `docs/internals/durability.md`.) The node is isolated during the fault, so that an undetected copy causes
/// no further violations. If the copy goes undetected, the fault itself reports [`Response::Accepted`].
struct OldCopy {
    target: Target,
    taken: Option<NodeCopy>,
}

struct NodeCopy {
    member: Member,
    old: FolderCopy,
    /// The node's progress when the copy was made.
    at_copy: Progress,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    term: u64,
    log: u64,
    applied: u64,
}

/// One fault for each kind of process.
pub(super) fn all() -> Vec<Box<dyn Fault>> {
    [Target::Leader, Target::Participant]
        .map(|target| Box::new(OldCopy { target, taken: None }) as Box<dyn Fault>)
        .into()
}

impl Fault for OldCopy {
    fn name(&self) -> &'static str {
        match self.target {
            Target::Participant => "old-copy-participant",
            _ => "old-copy-coordinator",
        }
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(1000..3000))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let (member, process) = one_of(cluster, self.target, random).await?;
            let at_copy = progress_of(cluster, member).await?;
            cluster.kill_together(&[member])?;
            let old = FolderCopy::of(cluster, member, part(member)).await;
            let old = old.map_err(failed(format!("cannot copy the data of {member}")))?;
            cluster.start_process(member)?;
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            self.taken = Some(NodeCopy { member, old, at_copy });
            Ok(format!(
                "kill -9 of {member} (process {process}); it is restarted, and later gets an old copy of {}",
                match member {
                    Member::Coordinator(_) => "its log",
                    _ => "its data folder",
                }
            ))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some(taken) = self.taken.take() else {
                return Ok(None);
            };
            let effect = taken.restart_from_copy(cluster).await;
            restore_health(cluster, None).await?;
            effect
        }
        .boxed()
    }
}

impl NodeCopy {
    async fn restart_from_copy(&self, cluster: &mut Cluster) -> Result<Option<FaultEffect>, NemesisError> {
        let member = self.member;
        let now = self.wait_for_progress(cluster).await?;
        // Stops the process gracefully, so that the node's table on disk has all applied entries.
        cluster.terminate(member)?;
        cluster.wait_for_exit(member, SHUTDOWN_TIMEOUT).await?;
        let newest = FolderCopy::of(cluster, member, part(member)).await;
        let newest = newest.map_err(failed(format!("cannot copy the data of {member}")))?;
        self.old.restore().await.map_err(failed(member))?;
        let Member::Coordinator(_) = member else {
            let start = Start::of(cluster, member)?;
            return outcome(cluster, member, &start, Some(&self.old), &newest)
                .await
                .map(Some);
        };
        if !self.is_outdated(now) {
            newest.restore().await.map_err(failed(member))?;
            return Ok(None);
        }
        cluster.network().set_all(Host::Member(member), Rule::cut());
        let effect = match Start::of(cluster, member) {
            Ok(start) => outcome(cluster, member, &start, Some(&self.old), &newest).await,
            Err(error) => Err(error),
        };
        cluster.network().set_all(Host::Member(member), Rule::default());
        let (mut effect, at_copy) = (effect?, self.at_copy);
        effect.description = format!(
            "the copied log ends in term {} at entry {} or later, the node's table had entry {} of term {}; {}",
            at_copy.term, at_copy.log, now.applied, now.term, effect.description
        );
        Ok(Some(effect))
    }

    /// Waits until a coordinator node can detect the copy, which needs later entries and a later term in its
    /// table.
    async fn wait_for_progress(&self, cluster: &Cluster) -> Result<Progress, NemesisError> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let now = progress_of(cluster, self.member).await?;
            let is_participant = matches!(self.member, Member::Participant(_));
            if is_participant || self.is_outdated(now) || Instant::now() >= deadline {
                return Ok(now);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the table of a coordinator node is ahead of the copy. Otherwise the node cannot detect the
    /// copy.
    fn is_outdated(&self, now: Progress) -> bool {
        now.term > self.at_copy.term && now.applied > self.at_copy.log
    }
}

/// Waits for the outcome of a start with data that the process must refuse. Restores the newest data.
/// `old` is the old copy; None for an empty folder.
pub(super) async fn outcome(
    cluster: &mut Cluster,
    member: Member,
    start: &Start,
    old: Option<&FolderCopy>,
    newest: &FolderCopy,
) -> Result<FaultEffect, NemesisError> {
    let outcome = start.outcome(cluster).await?;
    cluster.kill(member)?;
    // Reads the journal before the newest data replaces it.
    let written = match member {
        Member::Participant(_) => written_since(old.map(FolderCopy::copied), &cluster.data(member)),
        _ => Ok(None),
    };
    newest.restore().await.map_err(failed(member))?;
    let (response, description) = match (
        outcome,
        written.map_err(failed(format!("cannot read the journal of {member}")))?,
    ) {
        (_, Some(written)) => (Response::Accepted, format!("{member}, with old data, {written}")),
        (StartOutcome::Refused { why, .. }, None) if is_refusal(&why) => {
            (Response::Refused, format!("{member} was refused: {why}"))
        }
        (StartOutcome::Refused { why, .. }, None) => {
            let what = format!("{member} exited for a reason other than its old data: {why}");
            return Err(NemesisError::Other(what));
        }
        (StartOutcome::Served, None) => (Response::Accepted, format!("{member} served with old data")),
        (StartOutcome::TimedOut, None) => (
            Response::Accepted,
            format!("{member} did not exit within {TIMEOUT:?}"),
        ),
    };
    let panics = start
        .expected_panics()
        .map_err(failed("cannot read the process log"))?;
    Ok(response.described_as(description + &panics))
}

/// Whether this exit reason is a refusal of stale data.
fn is_refusal(why: &str) -> bool {
    REFUSALS.iter().any(|known| why.contains(known))
}

/// Looks for a prepare, or a commit without a prepare, that a participant has written since it started with
/// an old or empty data folder. Either is a violation, because the cluster should have refused the
/// participant. Outcomes of branches that were prepared in the old copy are allowed: a participant inquires
/// about those branches at its start.
fn written_since(old: Option<&Path>, data: &Path) -> io::Result<Option<String>> {
    let (before, now) = (
        old.map_or(Ok(ParticipantEvidence::default()), journal),
        journal(data)?,
    );
    let before = before?;
    for (transaction, at) in &now.promised {
        if before.promised.get(transaction) != Some(at) {
            return Ok(Some(format!("promised {transaction}")));
        }
    }
    let more = now
        .committed_unpromised
        .difference(&before.committed_unpromised)
        .next();
    Ok(more.map(|transaction| format!("committed {transaction}, which it never promised")))
}

/// Reads the journal in a participant's data folder; empty if there is none.
fn journal(data: &Path) -> io::Result<ParticipantEvidence> {
    let folder = data.join("participant").join("journal");
    let mut found = ParticipantEvidence::default();
    if folder.exists() {
        read_journal(&folder, &mut found).map_err(io::Error::other)?;
    }
    Ok(found)
}

/// The replaced part of the data folder.
fn part(member: Member) -> &'static str {
    match member {
        Member::Coordinator(_) => "log",
        _ => "",
    }
}

async fn progress_of(cluster: &Cluster, member: Member) -> Result<Progress, NemesisError> {
    let Member::Coordinator(node) = member else {
        return Ok(Progress::default());
    };
    let status = cluster.wait_for_status(node, LEADER_TIMEOUT).await;
    let status = status.ok_or_else(|| NemesisError::Other(format!("status query to {member} timed out")))?;
    Ok(Progress {
        term: status.epoch,
        log: status.last_log_index,
        applied: status.applied_index,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use unanimo_core::{Generation, Members, Prepared, Record, RequestHash, Timestamp, TransactionId};
    use unanimo_journal::{Journal, Options, RealDisk};
    use unanimo_proto::storage::encode_participant_record;

    use super::*;

    fn started(generation: u32) -> Record {
        Record::Started {
            cluster: "jepsen".parse().unwrap(),
            generation: Generation::of_start(generation, 7),
        }
    }

    fn tx(number: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(number), 0)
    }

    fn prepared(number: u64) -> Record {
        let prepared = Prepared {
            cluster: "jepsen".parse().unwrap(),
            members: Members::from(["p1".parse().unwrap(), "p2".parse().unwrap()]),
            request_hash: RequestHash::from_bytes([7; 32]),
            redo: bytes::Bytes::new(),
            deadline: Timestamp::from_unix_ms(9000),
            prepared_at: Timestamp::from_unix_ms(100 + number),
            result: None,
        };
        Record::Prepared(tx(number), prepared)
    }

    fn committed(number: u64) -> Record {
        Record::Committed {
            transaction: tx(number),
            request_hash: RequestHash::from_bytes([7; 32]),
        }
    }

    /// A participant's data folder with these journal records.
    fn folder(records: &[Record]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("participant").join("journal");
        std::fs::create_dir_all(&path).unwrap();
        let disk = Arc::new(RealDisk::open(&path).unwrap());
        let (journal, writer) =
            Journal::open(disk, Options::new("participant journal"), &mut |_, _| Ok(())).unwrap();
        let writer = writer.spawn().unwrap();
        for record in records {
            let bytes = encode_participant_record(&"p1".parse().unwrap(), record);
            journal.append(bytes, |durable| assert!(durable.is_ok())).unwrap();
        }
        journal.close();
        writer.join().unwrap();
        folder
    }

    #[test]
    fn a_prepare_after_data_loss_is_found() {
        let old = [started(1), prepared(1)];
        let written = |more: &[Record]| {
            let (old, now) = (folder(&old), folder(&[&old, more].concat()));
            written_since(Some(old.path()), now.path()).unwrap()
        };
        assert_eq!(written(&[]), None);
        // The participant starts, and inquires about the branches that the copy has prepared.
        assert_eq!(written(&[started(2), committed(1)]), None);
        let promised = written(&[started(2), prepared(2)]).unwrap();
        assert!(promised.starts_with("promised "), "{promised}");
        let committed = written(&[started(2), committed(3)]).unwrap();
        assert!(committed.contains("never promised"), "{committed}");
    }

    #[test]
    fn an_empty_folder_has_no_prepares() {
        let nothing = tempfile::tempdir().unwrap();
        assert_eq!(written_since(None, nothing.path()).unwrap(), None);
        assert!(!nothing.path().join("participant").exists());
        assert_eq!(written_since(None, folder(&[started(1)]).path()).unwrap(), None);
        let promised = written_since(None, folder(&[started(1), prepared(1)]).path());
        assert!(promised.unwrap().is_some());
    }

    #[test]
    fn a_refusal_is_recognised_by_its_log() {
        for known in [
            "the participant stopped: it runs from an old copy of its data, or is running twice: participant p3 at \
             10.77.2.3:7000 starts as g2.2c97 with its journal at @1236, but the cluster has seen g2.21db and @1290",
            "this node's data folder is empty, but the cluster already knows node n3, as 10.77.1.1:7000 reports",
            "the raft log is older than the decision table: its last vote is of term 9, but entry 5473 of term 10 is applied",
        ] {
            assert!(is_refusal(known), "{known}");
        }
        for other in [
            "no reason, signal: 6 (SIGABRT)",
            "cannot listen on 10.77.2.3:7000: Address already in use",
            "the participant stopped: its storage failed: the participant journal could not write: No space left",
        ] {
            assert!(!is_refusal(other), "{other}");
        }
    }
}
