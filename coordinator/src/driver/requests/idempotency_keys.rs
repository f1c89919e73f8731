//! Requests and queries under idempotency keys (R12).

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use unanimo_core::attempt::Attempt;
use unanimo_core::coordinator::{
    ClientKey, CommitRequest, Freshness, KeyQueryStep, KeyResolution, KeyStep, KeyedRequest, bind_key,
    query_key, resolve_key,
};
use unanimo_core::table::{Command, CommandResult, KeyBinding, Level};
use unanimo_core::{Decision, Members, TransactionId, Vote};

use crate::driver::transaction_usage::InFlightSlot;
use crate::driver::{Driver, DriverError, Timing};

/// The first and the longest interval at which an attempt looks whether the previous one is released.
const FIRST_POLL: Duration = Duration::from_millis(5);
const LONGEST_POLL: Duration = Duration::from_millis(100);

/// The transaction whose decision answers a request. Under a key it may be that of an earlier request.
pub(crate) struct DecidedAttempt {
    pub(crate) transaction: TransactionId,
    pub(crate) decision: Decision,
    pub(crate) attempt: Attempt,
}

impl DecidedAttempt {
    /// A transaction that no other attempt may follow.
    pub(crate) fn only(transaction: TransactionId, decision: Decision) -> Self {
        Self {
            transaction,
            decision,
            attempt: Attempt::Only,
        }
    }
}

impl Driver {
    /// Runs a request under an idempotency key. The request binds the key to its transaction if the key is
    /// unused or passes, and otherwise gets the decision of the bound transaction.
    pub(crate) async fn commit_with_key(
        &self,
        keyed: KeyedRequest<'_>,
        mut timing: Timing,
    ) -> Result<DecidedAttempt, DriverError> {
        if *keyed.attempt != Attempt::Only {
            self.require_attempts()?;
        }
        let own = keyed.request.transaction;
        if let Attempt::Interactive {
            members,
            vote: Vote::No { .. },
        } = keyed.attempt
            && self.abort(own, members.clone()).await?.is_commit()
        {
            // The initiator's own result, if it has committed under the key, is in the binding.
            let bound = self
                .outcome_of_key(keyed.key)
                .await
                .map(|found| found.map(|(binding, _)| binding));
            let attempt = match bound {
                Ok(Some(binding)) if binding.transaction == own => binding.attempt,
                Ok(_) | Err(DriverError::Mismatch { .. }) => Attempt::Only,
                Err(error) => return Err(error),
            };
            return Ok(DecidedAttempt {
                transaction: own,
                decision: Decision::Commit,
                attempt,
            });
        }
        let (binding, mut slot) = self.bind(&keyed, &mut timing).await?;
        let (transaction, bound) = (binding.transaction, keyed.request.under(binding.transaction));
        let mut resolution = resolve_key(&*self.shared, &binding, &keyed)?;
        if resolution == KeyResolution::AwaitDecision {
            self.join_or_start(bound, timing, slot.take()).await?;
            resolution = resolve_key(&*self.shared, &binding, &keyed)?;
        }
        let decision = match resolution {
            KeyResolution::Run => self.join_or_start(bound, timing, slot).await?,
            KeyResolution::Adopt(members) => {
                self.commit(CommitRequest::adopting(&binding, &members), timing)
                    .await?
            }
            // The record has been forgotten since the decision.
            KeyResolution::AwaitDecision => return Err(DriverError::Unknown),
            KeyResolution::Decided(decision) => decision,
            KeyResolution::Outlived(decision) => return Ok(DecidedAttempt::only(own, decision)),
        };
        Ok(DecidedAttempt {
            transaction,
            decision,
            attempt: binding.attempt,
        })
    }

    /// The latest transaction under a key, and its decision if it has one. None if the key is unused.
    pub(crate) async fn outcome_of_key(
        &self,
        key: &ClientKey,
    ) -> Result<Option<(KeyBinding, Option<Decision>)>, DriverError> {
        let mut freshness = Freshness::Applied;
        loop {
            let found = match query_key(&*self.shared, key, freshness)? {
                KeyQueryStep::Bound(binding, decision) => Some((binding, decision)),
                KeyQueryStep::Unused => None,
                KeyQueryStep::ReadBarrier => {
                    freshness = self.shared.confirm_leadership().await?;
                    continue;
                }
            };
            // The caller concludes from an answer that every node knows keys in a `Commit`.
            return self.require_attempts().map(|()| found);
        }
    }

    /// Refuses below the level at which every node knows attempts.
    pub(crate) fn require_attempts(&self) -> Result<(), DriverError> {
        match self.shared.level() {
            level if level >= Level::ANSWERS => Ok(()),
            level => Err(DriverError::LevelTooLow {
                feature: "a key with several attempts, or its lookup,",
                needed: Level::ANSWERS,
                level,
            }),
        }
    }

    /// Binds a key to the request's transaction, unless the key stays bound to another. Returns the binding,
    /// and the in-flight slot if the caller has to start its transaction. A wait for the previous attempt
    /// counts against the voting timeout.
    async fn bind(
        &self,
        keyed: &KeyedRequest<'_>,
        timing: &mut Timing,
    ) -> Result<(KeyBinding, Option<InFlightSlot>), DriverError> {
        let shared = &self.shared;
        let request: &CommitRequest<'_> = &keyed.request;
        let transaction = request.transaction;
        let mut freshness = Freshness::Applied;
        let (mut binding, starts) = loop {
            shared.leader.term()?;
            match bind_key(&**shared, keyed, freshness)? {
                KeyStep::Bound(binding) => return Ok((binding, None)),
                KeyStep::ReadBarrier => freshness = shared.confirm_leadership().await?,
                KeyStep::AwaitRelease(previous) => {
                    let end = Instant::now() + timing.voting_timeout;
                    match self.wait_for_release(previous, request, end).await? {
                        true => timing.voting_timeout = end.saturating_duration_since(Instant::now()),
                        false => {
                            self.abort(transaction, Members::new()).await?;
                        }
                    }
                    freshness = Freshness::Applied;
                }
                KeyStep::Bind { binding, starts } => break (binding, starts),
            }
        };
        binding.holder = binding.holder.filter(|_| shared.level() >= Level::KEY_HOLDERS);
        let slot = match starts {
            true => Some(shared.admit_request(request, &mut timing.voting_timeout).await?),
            false => None,
        };
        let (key, after) = (keyed.key.key.clone(), keyed.after);
        match shared
            .table
            .propose(Command::Bind { key, binding, after })
            .await?
        {
            CommandResult::Bound(bound) => {
                let is_ours = bound.transaction == transaction;
                Ok((bound, slot.filter(|_| is_ours)))
            }
            CommandResult::Expired { watermark } => Err(DriverError::Expired {
                transaction,
                watermark,
            }),
            other => unreachable!("unexpected result of a key binding: {other:?}"),
        }
    }

    /// Whether all members have acknowledged the abort of the previous attempt by `end`.
    async fn wait_for_release(
        &self,
        previous: TransactionId,
        request: &CommitRequest<'_>,
        end: Instant,
    ) -> Result<bool, DriverError> {
        let _waiting = self.shared.usage.admit_repeated(request.operation_bytes())?;
        let mut interval = FIRST_POLL;
        while Instant::now() < end {
            self.shared.leader.term()?;
            let Some(record) = self
                .shared
                .table
                .record(previous)?
                .filter(|record| !record.is_ended())
            else {
                return Ok(true);
            };
            self.delivery_of(previous, record);
            sleep_until(end.min(Instant::now() + interval)).await;
            interval = LONGEST_POLL.min(interval + interval / 2);
        }
        Ok(false)
    }
}
