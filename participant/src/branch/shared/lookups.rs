//! Finds the source of the answer to a coordinator's message: the shared journal, another process, or the local branch.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use unanimo_core::participant::{Backoff, is_inherited, shared_commit_witness};
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Branch, BranchInput, Finish, Generation, RequestHash, SharedPromise, TransactionId};
use unanimo_proto::PrepareVote;

use super::local_branches::{LocalBranches, Replacement};
use crate::branch::dependencies::Dependencies;
use crate::error::Refusal;
use crate::peers::{PeerAnswer, UnappliedDecision};
use crate::resource_manager::{
    CallSupervisor, JournaledBranch, MAX_POLL_BACKOFF, POLL_INTERVAL, ResourceCalls, SharedJournalClient,
};

/// Maximum concurrent lookups for messages.
const MAX_LOOKUPS: usize = 32;

/// Load shedding: maximum wait of a message for its lookup to start. Well below the coordinator's call timeout, because in a longer queue
/// every answer would come too late, and the retries would keep the queue full.
const LOOKUP_QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

/// The source of the answer to a message, as determined by a read of the shared journal.
pub(super) enum AnswerSource {
    LocalBranch,
    /// The process that works on the branch has voted.
    Peer(PrepareVote),
    /// The journal has the commit, and a sync with this witness covers it.
    Journal(Witness),
    /// This branch, read from the journal, answers regardless of the local entry.
    Detached(Branch),
}

pub(super) struct Lookups {
    local: LocalBranches,
    shared: Arc<SharedJournalClient>,
    calls: Arc<ResourceCalls>,
    supervisor: Arc<CallSupervisor>,
    permits: Semaphore,
}

/// The state of one message's lookup.
struct MessageLookup<'a> {
    transaction: TransactionId,
    input: &'a BranchInput,
    /// Released before the lookup waits for an operation or another process, because either may be waiting for a decision whose message is
    /// queued for a permit.
    permit: Option<SemaphorePermit<'a>>,
    backoff: Backoff,
    /// The cluster for which all other processes have reported that they have no unapplied decision.
    cleared_for: Option<ClusterIdentity>,
}

/// The next step after one read of the journal.
enum LookupStep {
    Answer(AnswerSource),
    ReadAgainAfter(Duration),
}

const LOCAL_BRANCH: LookupStep = LookupStep::Answer(AnswerSource::LocalBranch);

impl MessageLookup<'_> {
    fn back_off(&mut self) -> LookupStep {
        self.permit = None;
        LookupStep::ReadAgainAfter(self.backoff.next_delay())
    }
}

// The private methods that return an `Option` return None if the participant stops.
impl Lookups {
    pub(super) fn new(
        local: LocalBranches,
        shared: &Arc<SharedJournalClient>,
        dependencies: &Dependencies,
    ) -> Self {
        Self {
            local,
            shared: Arc::clone(shared),
            calls: Arc::clone(&dependencies.calls),
            supervisor: Arc::clone(&dependencies.supervisor),
            permits: Semaphore::new(MAX_LOOKUPS),
        }
    }

    /// Reads the journal until the source is known. Cancel-safe; the caller sets the timeout.
    pub(super) async fn find_source(
        &self,
        transaction: TransactionId,
        input: &BranchInput,
    ) -> Result<AnswerSource, Refusal> {
        let mut lookup = MessageLookup {
            transaction,
            input,
            permit: Some(self.admit().await?),
            backoff: Backoff::new(POLL_INTERVAL, MAX_POLL_BACKOFF),
            cleared_for: None,
        };
        loop {
            let delay = match self.read(&mut lookup).await.ok_or(Refusal::ShuttingDown)? {
                LookupStep::Answer(source) => return Ok(source),
                LookupStep::ReadAgainAfter(delay) => delay,
            };
            self.supervisor.wait(delay).await.ok_or(Refusal::ShuttingDown)?;
        }
    }

    async fn admit(&self) -> Result<SemaphorePermit<'_>, Refusal> {
        let acquired = timeout(LOOKUP_QUEUE_TIMEOUT, self.permits.acquire()).await;
        acquired.ok().and_then(Result::ok).ok_or(Refusal::Overloaded {
            what: "lookups in the shared journal are running",
            limit: MAX_LOOKUPS,
        })
    }

    async fn read<'a>(&'a self, lookup: &mut MessageLookup<'a>) -> Option<LookupStep> {
        let (transaction, generation) = (lookup.transaction, self.shared.generation());
        let found = self.calls.find(&self.shared, transaction).await?;
        if matches!(found, JournaledBranch::Closed) {
            self.local.raise_watermark();
        }
        if found.precludes_promise() {
            self.local.release_joined_work(transaction);
        }
        let is_commit = matches!(lookup.input, BranchInput::Commit { .. });
        Some(match found {
            JournaledBranch::Unreadable => {
                lookup.permit = None;
                LookupStep::ReadAgainAfter(POLL_INTERVAL)
            }
            JournaledBranch::Held { by } => self.handle_holder(lookup, by).await,
            JournaledBranch::Committed { request_hash } => {
                self.handle_commit(lookup, request_hash, generation).await?
            }
            JournaledBranch::Promised(promise) => self.handle_promise(lookup, promise).await?,
            // The coordinator commits only after a Yes, so the promise is lost. The resource manager reports the loss, and an operator has
            // to intervene.
            JournaledBranch::Unprepared(promise) if is_commit => self.handle_promise(lookup, promise).await?,
            // The transaction was committed and forgotten (R7). Repeated work here would refuse the Commit as a violation.
            JournaledBranch::Closed if is_commit => {
                LookupStep::Answer(AnswerSource::Detached(Branch::unknown(transaction)))
            }
            JournaledBranch::Nothing | JournaledBranch::Unprepared(_) | JournaledBranch::Closed => {
                self.local.forget_outdated(transaction);
                LOCAL_BRANCH
            }
        })
    }

    /// A process has unpromised work. `holder` is None if that process is this one, or dead.
    async fn handle_holder(&self, lookup: &mut MessageLookup<'_>, holder: Option<String>) -> LookupStep {
        let (transaction, input) = (lookup.transaction, lookup.input);
        if self.local.answers_from_own_work(transaction, input) {
            return LOCAL_BRANCH;
        }
        lookup.permit = None;
        let answer = match &holder {
            Some(address) => {
                self.calls
                    .forward_to_holder(&self.shared, address, transaction, input)
                    .await
            }
            None => None,
        };
        let is_own = holder.is_none() && self.local.has_branch(transaction, Branch::is_in_flight);
        match answer {
            Some(PeerAnswer::Voted(vote)) => LookupStep::Answer(AnswerSource::Peer(vote)),
            // The local branch also needs the Abort, to refuse a late Prepare (R4).
            Some(PeerAnswer::Acknowledged) => LOCAL_BRANCH,
            None if is_own && matches!(input, BranchInput::Abort) => LOCAL_BRANCH,
            // A dead holder keeps its lock until the database ends its session.
            None => LookupStep::ReadAgainAfter(POLL_INTERVAL),
        }
    }

    /// The journal had the commit of this request in `generation`.
    async fn handle_commit(
        &self,
        lookup: &MessageLookup<'_>,
        request_hash: RequestHash,
        generation: Generation,
    ) -> Option<LookupStep> {
        let branch = Branch::finished(lookup.transaction, Finish::Committed { request_hash });
        Some(match lookup.input {
            // The local entry cannot vote: another message may evict the entry, or begin a branch, before this message reaches the entry.
            BranchInput::Prepare(_) => {
                self.local.forget_outdated(lookup.transaction);
                LookupStep::Answer(AnswerSource::Detached(branch))
            }
            // Answered here and not by the branch, because this process may be running the operation again.
            BranchInput::Commit { request_hash: asked } if *asked == request_hash => {
                // The committing process may have died before it synced the commit.
                let synced = self.calls.sync_shared(&self.shared).await?;
                match shared_commit_witness(generation, synced) {
                    Some(witness) => LookupStep::Answer(AnswerSource::Journal(witness)),
                    None => LookupStep::ReadAgainAfter(POLL_INTERVAL),
                }
            }
            // The branch refuses any other decision as a violation (R9).
            _ => {
                self.local.remember_committed(branch);
                LOCAL_BRANCH
            }
        })
    }

    async fn handle_promise<'a>(
        &'a self,
        lookup: &mut MessageLookup<'a>,
        mut promise: SharedPromise,
    ) -> Option<LookupStep> {
        promise.identity = lookup.cleared_for.or(promise.identity);
        let needs_peers = matches!(lookup.input, BranchInput::Prepare(_))
            && is_inherited(promise.identity, self.shared.identity());
        Some(match self.local.adopt(lookup.transaction, promise) {
            // The branch can take over the promise once this process's call to the resource manager has returned.
            Replacement::Unresolved => lookup.back_off(),
            Replacement::Done if needs_peers => self.ask_peers(lookup).await?,
            Replacement::Done | Replacement::Stale => LOCAL_BRANCH,
        })
    }

    /// Asks all other processes about an inherited promise. If one is applying the lost cluster's decision, relays its vote.
    async fn ask_peers<'a>(&'a self, lookup: &mut MessageLookup<'a>) -> Option<LookupStep> {
        // Another process has made the first registration; the next heartbeat returns the cluster's identity.
        let Some(current) = self.shared.identity() else {
            return Some(lookup.back_off());
        };
        let (peers, transaction) = (&self.shared.peers, lookup.transaction);
        lookup.permit = None;
        loop {
            match peers.find_decision(transaction).await {
                // A process may have finished applying its decision since the last read.
                UnappliedDecision::None => {
                    lookup.cleared_for = Some(current);
                    lookup.permit = self.permits.acquire().await.ok();
                    return Some(LookupStep::ReadAgainAfter(Duration::ZERO));
                }
                UnappliedDecision::At(address) => {
                    if let Some(PeerAnswer::Voted(vote)) =
                        peers.forward(&address, transaction, lookup.input).await
                    {
                        return Some(LookupStep::Answer(AnswerSource::Peer(vote)));
                    }
                }
                UnappliedDecision::Unknown => {}
            }
            self.supervisor.wait(lookup.backoff.next_delay()).await?;
        }
    }
}
