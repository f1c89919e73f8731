//! Finds the source of the answer to a coordinator's message: the shared journal, another process, or the
//! local branch. [`route`] decides, and this module does the reads and calls.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use unanimo_core::participant::{
    Adoption, Backoff, JournaledBranch, Route, after_adoption, route, shared_commit_witness, without_promise,
};
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Branch, BranchInput, SharedPromise, TransactionId};
use unanimo_proto::PrepareVote;

use super::local_branches::LocalBranches;
use crate::branch::Dependencies;
use crate::error::Refusal;
use crate::journal::{DatabaseJournal, MAX_POLL_BACKOFF, POLL_INTERVAL, SharedJournalClient};
use crate::peers::{PeerAnswer, UnappliedDecision};
use crate::resource_manager::CallSupervisor;

/// Maximum concurrent lookups for messages.
const MAX_LOOKUPS: usize = 32;

/// Load shedding: maximum wait of a message for its lookup to start. Well below the coordinator's call
/// timeout, because in a longer queue every answer would come too late, and the retries would keep the queue
/// full.
const LOOKUP_QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

/// The source of the answer to a message, as determined by a read of the shared journal.
pub(super) enum AnswerSource {
    LocalBranch,
    /// The process that works on the branch has voted.
    Peer(PrepareVote),
    /// The journal has the commit, and a sync with this witness covers it.
    BranchJournal(Witness),
    /// This branch, read from the journal, answers regardless of the local entry.
    Detached(Branch),
}

pub(super) struct Lookups {
    local: LocalBranches,
    shared: Arc<SharedJournalClient>,
    journal: Arc<DatabaseJournal>,
    supervisor: Arc<CallSupervisor>,
    permits: Semaphore,
}

/// The state of one message's lookup.
struct MessageLookup<'a> {
    transaction: TransactionId,
    input: &'a BranchInput,
    /// Released before the lookup waits for an operation or another process, because either may be waiting
    /// for a decision whose message is queued for a permit.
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
        journal: &Arc<DatabaseJournal>,
        dependencies: &Dependencies,
    ) -> Self {
        Self {
            local,
            shared: Arc::clone(journal.client()),
            journal: Arc::clone(journal),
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
        let expects_promise = self.local.expects_promise(transaction, lookup.input);
        let found = self.journal.find(transaction).await?;
        if matches!(found, JournaledBranch::Closed) {
            self.local.raise_watermark();
        }
        self.local.release_superseded(transaction, &found);
        let local = self.local.branch(transaction);
        Some(match route(found, lookup.input, &local, expects_promise) {
            Route::PromiseLost => LookupStep::Answer(AnswerSource::Detached(without_promise(transaction))),
            Route::Local => LOCAL_BRANCH,
            Route::DropPromise => {
                self.local.forget_outdated(transaction);
                LOCAL_BRANCH
            }
            Route::Detached(branch) => {
                self.local.forget_outdated(transaction);
                LookupStep::Answer(AnswerSource::Detached(branch))
            }
            Route::Refuse(committed) => {
                self.local.remember_committed(committed);
                LOCAL_BRANCH
            }
            Route::SyncCommit => {
                match shared_commit_witness(generation, self.journal.sync_commits().await?) {
                    Some(witness) => LookupStep::Answer(AnswerSource::BranchJournal(witness)),
                    None => LookupStep::ReadAgainAfter(POLL_INTERVAL),
                }
            }
            Route::Adopt(promise) => self.handle_promise(lookup, promise).await?,
            Route::Forward(holder) => self.forward(lookup, &holder).await,
            Route::ReadAgain => {
                lookup.permit = None;
                LookupStep::ReadAgainAfter(POLL_INTERVAL)
            }
        })
    }

    async fn forward(&self, lookup: &mut MessageLookup<'_>, holder: &str) -> LookupStep {
        lookup.permit = None;
        let forwarded = self
            .journal
            .forward_to_holder(holder, lookup.transaction, lookup.input);
        match forwarded.await {
            Some(PeerAnswer::Voted(vote)) => LookupStep::Answer(AnswerSource::Peer(vote)),
            Some(PeerAnswer::Acknowledged) => LOCAL_BRANCH,
            None => LookupStep::ReadAgainAfter(POLL_INTERVAL),
        }
    }

    async fn handle_promise<'a>(
        &'a self,
        lookup: &mut MessageLookup<'a>,
        mut promise: SharedPromise,
    ) -> Option<LookupStep> {
        promise.identity = lookup.cleared_for.or(promise.identity);
        let (promised_to, current) = (promise.identity, self.shared.identity());
        let replacement = self.local.adopt(lookup.transaction, promise);
        Some(
            match after_adoption(replacement, lookup.input, promised_to, current) {
                Adoption::Local => LOCAL_BRANCH,
                Adoption::BackOff => lookup.back_off(),
                Adoption::AskPeers => self.ask_peers(lookup).await?,
            },
        )
    }

    /// Asks all other processes about an inherited promise. If one is applying the lost cluster's decision,
    /// relays its vote.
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
