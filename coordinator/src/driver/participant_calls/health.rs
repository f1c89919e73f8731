//! Health of each participant, judged by the calls of this node.
//!
//! The log has one warning when calls start to fail, and one line when they succeed again; `unanimo status`
//! and the metrics show the state in between. Health does not indicate whether a participant has voted Yes.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tonic::{Code, Status};
use unanimo_core::{ClusterId, Generation, Members, ParticipantId};
use unanimo_proto::MalformedMessage;

use crate::metrics::{self, ParticipantGauges, Reply};

/// Minimum time between two warnings about the same failure of one participant. Without it, calls that fail
/// and succeed in turn would log two lines for each transaction.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum length of an error in reports and logs, because a participant may send any text.
const ERROR_CHARACTERS: usize = 500;
/// How long a participant counts as failing after a missed vote, if it then acknowledges decisions and misses
/// no other vote. Short enough that one missed vote fires no alert, and long enough that a participant that
/// misses every vote stays marked as failing.
const MISSED_VOTE_TTL: Duration = Duration::from_secs(10);
/// Prepare failures that last less than this expire like a missed vote, because the transaction may have
/// aborted before a retry could succeed. After longer failures, only a vote shows that the participant works.
const BRIEF_ERRORS: Duration = Duration::from_secs(2);

/// Why a participant counts as failing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// No connection, a timeout, or `UNAVAILABLE`.
    Unavailable,
    /// Replies with another error.
    Errors,
    /// Replies that break the protocol, and are discarded.
    FaultyReplies,
    /// A vote is overdue, although no call failed.
    NoVote,
}

impl Failure {
    const COUNT: usize = 4;

    pub(super) fn of(error: &Status) -> Self {
        if is_faulty_reply(error) {
            return Self::FaultyReplies;
        }
        match error.code() {
            Code::Unavailable | Code::DeadlineExceeded => Self::Unavailable,
            // Only local errors have a source: the connection broke.
            _ if error.source().is_some() => Self::Unavailable,
            _ => Self::Errors,
        }
    }
}

/// A well-formed reply that does not match the call.
#[derive(Debug, thiserror::Error)]
pub(super) enum FaultyReply {
    #[error("reply from participant {participant} in cluster {cluster} to a call to {asked} in {ours}")]
    WrongSender {
        cluster: ClusterId,
        participant: ParticipantId,
        asked: ParticipantId,
        ours: ClusterId,
    },
    #[error("reply type does not match the call")]
    OtherCall,
    #[error(
        "vote from generation {}, but generation {} is registered: a Yes vote must contain the generation of the last Register",
        voted.0, registered.0
    )]
    OtherGeneration {
        voted: Generation,
        registered: Generation,
    },
}

impl From<FaultyReply> for Status {
    fn from(fault: FaultyReply) -> Self {
        let mut status = Self::internal(fault.to_string());
        status.set_source(Arc::new(fault));
        status
    }
}

fn is_faulty_reply(error: &Status) -> bool {
    error.source().is_some_and(|source| {
        source.is::<FaultyReply>() || source.is::<MalformedMessage>() || source.is::<prost::DecodeError>()
    })
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HealthReport {
    /// None while calls succeed.
    pub(crate) failure: Option<Failure>,
    /// How long calls have been failing or succeeding.
    pub(crate) since: Duration,
    /// Time since the participant's last reply, which may have been an error.
    pub(crate) replied: Option<Duration>,
    /// Kept after calls succeed again. Empty if no call has failed.
    pub(crate) last_error: String,
    /// Number of transactions that wait for an overdue vote of the participant.
    pub(crate) overdue_votes: usize,
}

/// The participants that this node has called since it became leader.
#[derive(Default)]
pub(super) struct HealthRegistry(Mutex<LeadershipHealth>);

#[derive(Default)]
struct LeadershipHealth {
    known: BTreeMap<ParticipantId, Arc<ParticipantHealth>>,
    /// Whether this node has stopped leading. Tasks may notice that late, for example after a process pause.
    /// Without this flag, a failure that they record afterwards would never be cleared.
    has_ended: bool,
}

impl HealthRegistry {
    /// The record of a participant. After the end of a leadership the record is retired, and ignores the
    /// results of calls.
    pub(super) fn of(&self, participant: &ParticipantId) -> Arc<ParticipantHealth> {
        let mut leadership = self.lock();
        if let Some(health) = leadership.known.get(participant) {
            return Arc::clone(health);
        }
        let health = Arc::new(ParticipantHealth::new(participant.clone()));
        if leadership.has_ended {
            health.retire();
        } else {
            leadership.known.insert(participant.clone(), Arc::clone(&health));
        }
        health
    }

    /// Starts recording health when this node becomes leader.
    pub(super) fn begin(&self) {
        self.lock().has_ended = false;
    }

    /// None if no call to the participant has ended since this node became leader.
    pub(super) fn report(&self, participant: &ParticipantId) -> Option<HealthReport> {
        let health = self.lock().known.get(participant).cloned()?;
        health.report()
    }

    /// Marks participants as healthy [`MISSED_VOTE_TTL`] after a missed vote, if they acknowledge decisions
    /// and miss no other vote. To be called every second.
    pub(super) fn expire_missed_votes(&self) {
        for health in self.lock().known.values() {
            health.expire_missed_vote();
        }
    }

    /// Whether transactions wait for an overdue vote of one of these members.
    pub(super) fn have_overdue_votes(&self, members: &Members) -> bool {
        let leadership = self.lock();
        let mut members = members.iter().filter_map(|member| leadership.known.get(member));
        members.any(|health| health.overdue_votes.load(Ordering::Relaxed) > 0)
    }

    /// Retires the record of a participant that is removed from the cluster.
    pub(super) fn remove(&self, participant: &ParticipantId) {
        let removed = self.lock().known.remove(participant);
        if let Some(health) = removed {
            health.retire();
        }
    }

    /// Retires all records at the end of a leadership.
    pub(super) fn clear(&self) {
        let ended = LeadershipHealth {
            has_ended: true,
            ..Default::default()
        };
        let ended = std::mem::replace(&mut *self.lock(), ended);
        for health in ended.known.into_values() {
            health.retire();
        }
    }

    fn lock(&self) -> MutexGuard<'_, LeadershipHealth> {
        self.0.lock()
    }
}

pub(crate) struct ParticipantHealth {
    participant: ParticipantId,
    /// Number of transactions that wait for an overdue vote of the participant.
    overdue_votes: AtomicUsize,
    gauges: ParticipantGauges,
    record: Mutex<HealthRecord>,
}

struct HealthRecord {
    state: HealthState,
    since: Instant,
    replied: Option<Instant>,
    last_error: String,
    /// When each failure was last logged.
    warned_at: [Option<Instant>; Failure::COUNT],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum HealthState {
    /// No call has ended yet.
    Unknown,
    Answering,
    Failing {
        failure: Failure,
        /// The kind of call that failed.
        call: Reply,
        /// The time of the last failure.
        at: Instant,
        /// Whether the participant has acknowledged a decision since the last failure.
        acknowledges: bool,
    },
    /// The leadership has ended, or the participant was removed.
    Retired,
}

impl ParticipantHealth {
    fn new(participant: ParticipantId) -> Self {
        Self {
            gauges: ParticipantGauges::new(&participant),
            participant,
            overdue_votes: AtomicUsize::new(0),
            record: Mutex::new(HealthRecord {
                state: HealthState::Unknown,
                since: Instant::now(),
                replied: None,
                last_error: String::new(),
                warned_at: [None; Failure::COUNT],
            }),
        }
    }

    fn add_overdue_vote(&self) {
        self.overdue_votes.fetch_add(1, Ordering::Relaxed);
        self.gauges.adjust_overdue_votes(true);
    }

    fn remove_overdue_vote(&self) {
        self.overdue_votes.fetch_sub(1, Ordering::Relaxed);
        self.gauges.adjust_overdue_votes(false);
    }

    /// Records the time between a vote request and the vote.
    pub(super) fn record_vote_latency(&self, time: Duration) {
        self.gauges.record_vote_time(time);
    }

    pub(super) fn note_success(&self, call: Reply) {
        let mut record = self.lock();
        record.replied = Some(Instant::now());
        match &mut record.state {
            HealthState::Retired | HealthState::Answering => return,
            // Any reply clears `Unavailable`. Other failures clear only when the kind of call that failed
            // succeeds, because a participant that acknowledges decisions may still miss the next vote.
            HealthState::Failing {
                failure,
                call: failed,
                acknowledges,
                ..
            } if *failure != Failure::Unavailable && *failed != call => {
                *acknowledges = call == Reply::Acknowledgement;
                return;
            }
            HealthState::Unknown | HealthState::Failing { .. } => {}
        }
        self.mark_answering(&mut record);
    }

    /// Marks the participant as answering, and logs the recovery if its failure was logged.
    fn mark_answering(&self, record: &mut HealthRecord) {
        let since = record.since;
        if record.warned_at.iter().flatten().any(|at| *at >= since) {
            let (participant, failed_for) = (&self.participant, since.elapsed());
            tracing::info!(%participant, ?failed_for, "participant answers again");
        }
        (record.state, record.since) = (HealthState::Answering, Instant::now());
        metrics::set_participant_failing(&self.participant, false);
    }

    /// Clears an expired missed vote without waiting for a successful one, because the participant may get no
    /// further transaction.
    fn expire_missed_vote(&self) {
        let mut record = self.lock();
        let HealthState::Failing {
            failure,
            call: Reply::Vote,
            at,
            acknowledges: true,
        } = record.state
        else {
            return;
        };
        let can_expire = failure == Failure::NoVote || at - record.since < BRIEF_ERRORS;
        if can_expire && at.elapsed() >= MISSED_VOTE_TTL && self.overdue_votes.load(Ordering::Relaxed) == 0 {
            self.mark_answering(&mut record);
        }
    }

    pub(super) fn note_failure(&self, call: Reply, address: &str, error: &Status) {
        self.record_failure(Failure::of(error), call, address, &one_line(error));
    }

    /// Records that a transaction has waited this long for the participant's vote. An earlier call failure
    /// stays recorded, because it explains the missing vote.
    pub(super) fn record_missing_vote(&self, address: &str, waited: Duration) {
        let calls_fail =
            matches!(self.lock().state, HealthState::Failing { failure, .. } if failure != Failure::NoVote);
        if !calls_fail {
            let error = format!("no vote within {waited:?}");
            self.record_failure(Failure::NoVote, Reply::Vote, address, &error);
        }
    }

    fn record_failure(&self, failure: Failure, call: Reply, address: &str, error: &str) {
        let now = Instant::now();
        let mut record = self.lock();
        match record.state {
            HealthState::Retired => return,
            HealthState::Failing { .. } => {}
            HealthState::Unknown | HealthState::Answering => {
                record.since = now;
                metrics::set_participant_failing(&self.participant, true);
            }
        }
        record.state = HealthState::Failing {
            failure,
            call,
            at: now,
            acknowledges: false,
        };
        error.clone_into(&mut record.last_error);
        if failure == Failure::Errors {
            record.replied = Some(now);
        }
        let since = record.since;
        let warned_at = &mut record.warned_at[failure as usize];
        if warned_at.is_some_and(|at| at >= since || now - at < WARNING_INTERVAL) {
            return;
        }
        *warned_at = Some(now);
        drop(record);
        let participant = &self.participant;
        match failure {
            Failure::Unavailable => {
                tracing::warn!(%participant, address, error, "participant is unavailable; calls are retried");
            }
            Failure::Errors => {
                tracing::warn!(%participant, address, error, "participant replies with errors; calls are retried");
            }
            Failure::FaultyReplies => tracing::warn!(
                %participant, address, error,
                "participant breaks the protocol: its reply is discarded, and the call is retried; correct the participant"
            ),
            Failure::NoVote => tracing::warn!(
                %participant, address, error,
                "participant is slow to vote; transactions wait for it until their voting deadline"
            ),
        }
    }

    fn report(&self) -> Option<HealthReport> {
        let record = self.lock();
        let failure = match record.state {
            HealthState::Unknown | HealthState::Retired => return None,
            HealthState::Answering => None,
            HealthState::Failing { failure, .. } => Some(failure),
        };
        Some(HealthReport {
            failure,
            since: record.since.elapsed(),
            replied: record.replied.map(|at| at.elapsed()),
            last_error: record.last_error.clone(),
            overdue_votes: self.overdue_votes.load(Ordering::Relaxed),
        })
    }

    fn retire(&self) {
        let mut record = self.lock();
        if matches!(record.state, HealthState::Failing { .. }) {
            metrics::set_participant_failing(&self.participant, false);
        }
        record.state = HealthState::Retired;
    }

    fn lock(&self) -> MutexGuard<'_, HealthRecord> {
        self.record.lock()
    }
}

/// The error with its causes in one line, for a terminal.
pub(crate) fn one_line(error: &Status) -> String {
    sanitize(&unanimo_proto::describe(error))
}

/// A participant's text in one line of bounded length, for a terminal.
pub(super) fn sanitize(text: &str) -> String {
    unanimo_core::abbreviate(&unanimo_core::in_one_line(text), ERROR_CHARACTERS)
}

/// Members whose votes are overdue, or to which calls fail. Their health records count the transaction until
/// this guard is dropped.
#[derive(Default)]
pub(crate) struct OverdueVotes(Vec<Arc<ParticipantHealth>>);

impl OverdueVotes {
    pub(crate) fn add(&mut self, member: Arc<ParticipantHealth>) {
        if self.0.iter().any(|known| Arc::ptr_eq(known, &member)) {
            return;
        }
        member.add_overdue_vote();
        self.0.push(member);
    }
}

impl Drop for OverdueVotes {
    fn drop(&mut self) {
        for member in &self.0 {
            member.remove_overdue_vote();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use metrics_util::debugging::{DebugValue, DebuggingRecorder};

    use super::*;

    const ADDRESS: &str = "127.0.0.1:1";

    fn health() -> (HealthRegistry, Arc<ParticipantHealth>, ParticipantId) {
        let (registry, name) = (HealthRegistry::default(), ParticipantId::new("a").unwrap());
        let health = registry.of(&name);
        (registry, health, name)
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_clears_when_the_failed_kind_of_call_succeeds() {
        let (registry, health, name) = health();
        let failure = || registry.report(&name).and_then(|report| report.failure);
        assert_eq!(registry.report(&name), None, "no report before the first call");
        let cases = [
            (Status::unavailable("x"), Failure::Unavailable),
            (Status::deadline_exceeded("x"), Failure::Unavailable),
            (Status::unknown("x"), Failure::Errors),
            (FaultyReply::OtherCall.into(), Failure::FaultyReplies),
        ];
        for (error, expected) in cases {
            health.note_failure(Reply::Acknowledgement, ADDRESS, &error);
            assert_eq!(failure(), Some(expected), "{error}");
            health.note_success(Reply::Vote);
            let is_over = expected == Failure::Unavailable;
            assert_eq!(failure().is_none(), is_over, "{error}");
            health.note_success(Reply::Acknowledgement);
            assert_eq!(failure(), None, "{error}");
        }
        health.record_missing_vote(ADDRESS, Duration::from_secs(1));
        assert_eq!(failure(), Some(Failure::NoVote));
        registry.clear();
        health.note_failure(Reply::Vote, ADDRESS, &Status::unavailable("late"));
        assert_eq!(
            registry.report(&name),
            None,
            "a former leader must report nothing"
        );
    }

    #[test]
    fn a_task_that_outlives_the_leadership_records_no_failure() {
        let (registry, _, name) = health();
        let miss = || {
            registry
                .of(&name)
                .record_missing_vote(ADDRESS, Duration::from_secs(2))
        };
        registry.clear();
        miss();
        assert_eq!(registry.report(&name), None);
        registry.begin();
        miss();
        assert!(
            registry.report(&name).is_some(),
            "a re-elected leader must report health"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_missed_vote_expires_unless_more_votes_are_missed() {
        let (registry, health, name) = health();
        let is_failing = || {
            registry.expire_missed_votes();
            registry.report(&name).unwrap().failure == Some(Failure::NoVote)
        };
        let miss = || health.record_missing_vote(ADDRESS, Duration::from_secs(1));
        miss();
        tokio::time::advance(MISSED_VOTE_TTL * 10).await;
        assert!(
            is_failing(),
            "a missed vote must not expire without a later reply"
        );
        health.add_overdue_vote();
        health.note_success(Reply::Acknowledgement);
        assert!(
            is_failing(),
            "a missed vote must not expire while a vote is overdue"
        );
        health.remove_overdue_vote();
        assert!(!is_failing());
        // Each transaction aborts, and the participant acknowledges that.
        for _ in 0..10 {
            miss();
            health.note_success(Reply::Acknowledgement);
            tokio::time::advance(MISSED_VOTE_TTL * 9 / 10).await;
            assert!(is_failing());
        }
        health.note_success(Reply::Vote);
        assert!(!is_failing());
    }

    #[tokio::test(start_paused = true)]
    async fn a_vote_error_expires_only_if_it_was_brief() {
        let (registry, health, name) = health();
        let is_failing = || {
            registry.expire_missed_votes();
            registry.report(&name).unwrap().failure == Some(Failure::Errors)
        };
        for (lasted, is_lasting) in [(Duration::ZERO, false), (BRIEF_ERRORS, true)] {
            health.note_failure(Reply::Vote, ADDRESS, &Status::unknown("x"));
            tokio::time::advance(lasted).await;
            health.note_failure(Reply::Vote, ADDRESS, &Status::unknown("x"));
            // Another member has voted No, and participant `a` acknowledges the abort.
            health.note_success(Reply::Acknowledgement);
            assert!(is_failing());
            tokio::time::advance(MISSED_VOTE_TTL).await;
            assert_eq!(is_failing(), is_lasting, "{lasted:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_missing_vote_does_not_hide_why_calls_fail() {
        let (registry, health, name) = health();
        health.note_failure(Reply::Vote, ADDRESS, &Status::unknown("out of memory"));
        tokio::time::advance(Duration::from_secs(7)).await;
        health.record_missing_vote(ADDRESS, Duration::from_secs(1));
        let report = registry.report(&name).unwrap();
        assert_eq!(report.since, Duration::from_secs(7));
        assert_eq!(report.last_error, "Unknown: out of memory");
    }

    #[test]
    fn removing_a_participant_clears_its_failing_gauge() {
        let recorder = DebuggingRecorder::new();
        let _here = ::metrics::set_default_local_recorder(&recorder);
        let (registry, health, name) = health();
        health.note_failure(Reply::Vote, ADDRESS, &Status::unavailable("x"));
        registry.remove(&name);
        let gauges = recorder.snapshotter().snapshot().into_vec().into_iter();
        let mut failing = gauges.filter(|(key, ..)| key.key().name().ends_with("_participant_failing"));
        let (.., value) = failing.next().unwrap();
        assert_eq!(value, DebugValue::Gauge(0.0_f64.into()));
    }

    #[test]
    fn an_error_is_one_line_with_its_causes() {
        let mut error = Status::unavailable("cannot\nconnect");
        error.set_source(Arc::new(io::Error::other("no route to host")));
        assert_eq!(one_line(&error), "Unavailable: cannot connect: no route to host");
        let long = one_line(&Status::unknown("ö".repeat(9999)));
        assert_eq!(long.chars().count(), ERROR_CHARACTERS + 1);
    }
}
