//! What each participant has done lately under this leader: when it registered, and how its transactions
//! ended.
//!
//! [`health`](super::health) judges calls, and a No is a successful call. So a participant whose storage fails
//! answers well while it aborts everything, and only its outcomes show that.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use unanimo_core::{AbortReason, Cause, Decision, Members, ParticipantId, Reason, TransactionId};
use unanimo_core::{abbreviate, in_one_line};
use unanimo_proto::v1::{ParticipantOutcomes, participant_outcomes::Aborts};

use crate::metrics::aborting_members;

/// Outcomes count for this long, and expire one [`BUCKET`] at a time.
const WINDOW: Duration = Duration::from_secs(300);
const BUCKET: Duration = Duration::from_secs(10);
/// A participant is in trouble if at least this many of its latest [`JUDGED`] votes were accidents, and at
/// least half of them. Counting votes instead of seconds judges a busy and a quiet participant alike.
const MIN_ACCIDENTS: usize = 5;
const JUDGED: usize = 20;
/// Trouble ends this long after the last accident, because the participant may get no further transaction.
const TROUBLE_TTL: Duration = Duration::from_secs(60);
/// Short, because a page of the status has the reasons of a thousand participants.
const REASON_CHARACTERS: usize = 120;

/// The activity of all participants. Empty unless this node leads.
#[derive(Default)]
pub(crate) struct ActivityRegistry(Mutex<Option<Observation>>);

struct Observation {
    began: Instant,
    participants: BTreeMap<ParticipantId, Activity>,
}

#[derive(Default)]
struct Activity {
    registered: Option<Instant>,
    /// Oldest first.
    buckets: VecDeque<Bucket>,
    /// For each of the latest votes, whether it was an accident.
    votes: VecDeque<bool>,
    last_accident: Option<(Instant, Reason)>,
}

struct Bucket {
    began: Instant,
    decided: u64,
    /// The count, and the latest transaction.
    aborts: BTreeMap<Cause, (u64, TransactionId)>,
}

impl ActivityRegistry {
    /// Starts to observe when this node becomes leader.
    pub(super) fn begin(&self) {
        *self.lock() = Some(Observation {
            began: Instant::now(),
            participants: BTreeMap::new(),
        });
    }

    pub(super) fn clear(&self) {
        *self.lock() = None;
    }

    pub(super) fn remove(&self, participant: &ParticipantId) {
        if let Some(observation) = &mut *self.lock() {
            observation.participants.remove(participant);
        }
    }

    pub(crate) fn record_registration(&self, participant: &ParticipantId) {
        if let Some(observation) = &mut *self.lock() {
            let activity = observation.participants.entry(participant.clone()).or_default();
            activity.registered = Some(Instant::now());
        }
    }

    pub(crate) fn record_decision(&self, transaction: TransactionId, members: &Members, decision: &Decision) {
        let now = Instant::now();
        let Some(observation) = &mut *self.lock() else {
            return;
        };
        for member in members {
            let activity = observation.participants.entry(member.clone()).or_default();
            match decision {
                Decision::Commit => {
                    activity.count(now, None);
                    activity.judge(now, None);
                }
                Decision::Abort(why) if aborting_members(why).any(|named| named == member) => {
                    activity.count(now, Some((why.cause(), transaction)));
                    if let AbortReason::VotedNo { reason, .. } = why {
                        let is_accident =
                            matches!(reason.cause(), Cause::Busy | Cause::Failed | Cause::NotUnderstood);
                        activity.judge(now, is_accident.then_some(reason));
                    }
                }
                Decision::Abort(_) => activity.count(now, None),
            }
        }
    }

    /// How long this node has observed the participants. None unless it leads.
    pub(crate) fn observed(&self) -> Option<Duration> {
        Some(self.lock().as_ref()?.began.elapsed())
    }

    /// Time since the participant's last registration with this leader, which a running one renews.
    pub(crate) fn registered(&self, participant: &ParticipantId) -> Option<Duration> {
        let observation = self.lock();
        let activity = observation.as_ref()?.participants.get(participant)?;
        Some(activity.registered?.elapsed())
    }

    /// None unless this node leads.
    pub(crate) fn outcomes(&self, participant: &ParticipantId) -> Option<ParticipantOutcomes> {
        let observation = self.lock();
        let activity = observation.as_ref()?.participants.get(participant);
        Some(activity.map(Activity::outcomes).unwrap_or_default())
    }

    fn lock(&self) -> MutexGuard<'_, Option<Observation>> {
        self.0.lock()
    }
}

impl Activity {
    fn count(&mut self, now: Instant, abort: Option<(Cause, TransactionId)>) {
        if self.buckets.back().is_none_or(|last| now - last.began >= BUCKET) {
            self.buckets.retain(|bucket| now - bucket.began < WINDOW);
            self.buckets.push_back(Bucket {
                began: now,
                decided: 0,
                aborts: BTreeMap::new(),
            });
        }
        let Some(bucket) = self.buckets.back_mut() else {
            return;
        };
        bucket.decided += 1;
        if let Some((cause, transaction)) = abort {
            let entry = bucket.aborts.entry(cause).or_insert((0, transaction));
            *entry = (entry.0 + 1, transaction);
        }
    }

    fn judge(&mut self, now: Instant, accident: Option<&Reason>) {
        if self.votes.len() == JUDGED {
            self.votes.pop_front();
        }
        self.votes.push_back(accident.is_some());
        if let Some(reason) = accident {
            self.last_accident = Some((now, reason.clone()));
        }
    }

    fn outcomes(&self) -> ParticipantOutcomes {
        let (mut decided, mut aborts) = (0, BTreeMap::<Cause, Aborts>::new());
        for bucket in self
            .buckets
            .iter()
            .filter(|bucket| bucket.began.elapsed() < WINDOW)
        {
            decided += bucket.decided;
            for (cause, (count, latest)) in &bucket.aborts {
                let sum = aborts.entry(*cause).or_default();
                sum.cause = cause.name().to_owned();
                sum.count += count;
                sum.latest_transaction = latest.to_string();
            }
        }
        let accidents = self.votes.iter().filter(|is_accident| **is_accident).count();
        let is_frequent = accidents >= MIN_ACCIDENTS && accidents * 2 >= self.votes.len();
        let trouble = self.last_accident.as_ref();
        let trouble = trouble.filter(|(at, _)| is_frequent && at.elapsed() < TROUBLE_TTL);
        ParticipantOutcomes {
            decided,
            aborts: aborts.into_values().collect(),
            trouble: trouble.map(|(_, reason)| abbreviate(&in_one_line(reason.text()), REASON_CHARACTERS)),
        }
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn trouble_and_counts_follow_the_latest_outcomes() {
        let (registry, bank) = (ActivityRegistry::default(), ParticipantId::new("bank").unwrap());
        let record = |times, cause: Option<Cause>| {
            let decision = cause.map_or(Decision::Commit, |cause| {
                let (participant, reason) = (bank.clone(), Reason::new(cause, "disk"));
                Decision::Abort(AbortReason::VotedNo { participant, reason })
            });
            let transaction = TransactionId::new(Timestamp::from_unix_ms(1), 1);
            for _ in 0..times {
                registry.record_decision(transaction, &Members::from([bank.clone()]), &decision);
            }
            registry.outcomes(&bank).unwrap()
        };
        registry.begin();
        assert_eq!(record(1000, Some(Cause::Refused)).trouble, None);
        assert_eq!(record(9, Some(Cause::Failed)).trouble, None);
        assert_eq!(record(1, Some(Cause::Failed)).trouble.unwrap(), "disk");
        assert_eq!(record(11, None).trouble, None);
        assert!(record(20, Some(Cause::Busy)).trouble.is_some());
        tokio::time::advance(TROUBLE_TTL).await;
        let later = record(0, None);
        assert_eq!(
            (later.trouble, later.decided, later.aborts.len()),
            (None, 1041, 3)
        );
        tokio::time::advance(WINDOW).await;
        assert_eq!(record(0, None), ParticipantOutcomes::default());
        registry.clear();
        assert_eq!(registry.outcomes(&bank), None);
    }
}
