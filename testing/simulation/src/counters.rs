//! Coverage counters: situations and faults that a large set of runs has to contain. A counter at zero shows
//! a gap in the runs' coverage.

use std::collections::BTreeMap;
use std::marker::PhantomData;

/// A counted event. All names are present from the start, so that missing events show as zero.
pub(crate) trait CounterName: Copy {
    const NAMES: &'static [&'static str];

    fn index(self) -> usize;
}

/// Defines the counters: their variants and their names in reports.
macro_rules! counted {
    ($(#[$doc:meta])* $kind:ident: $($variant:ident $name:literal;)*) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $kind {
            $($variant,)*
        }

        impl CounterName for $kind {
            const NAMES: &'static [&'static str] = &[$($name),*];

            fn index(self) -> usize {
                self as usize
            }
        }
    };
}

counted! {
    /// Faults.
    FaultCounter:
    Crash "crash";
    CrashAtAStep "crash_at_a_step";
    CrashOfAll "crash_of_all";
    FailedSync "failed_sync";
    OneWayCut "one_way_cut";
    Isolation "isolation";
    SlowNode "slow_node";
    Replay "replay";
    ClockJump "clock_jump";
    DiskCopied "disk_copied";
    OldDisk "old_disk";
    RestartByOperator "restart_by_operator";
    LeadershipMovedByOperator "leadership_moved_by_operator";
    Crashes "crashes";
    CrashesThatLostRecords "crashes_that_lost_records";
    MessagesCutOff "messages_cut_off";
    MessagesLost "messages_lost";
    MessagesRepeated "messages_repeated";
    MessagesReplayedLate "messages_replayed_late";
    MessagesHeld "messages_held";
}

counted! {
    /// Situations that have to occur.
    Sometimes:
    Committed "committed";
    Aborted "aborted";
    CrashedBetweenVoteAndDecision "crashed_between_vote_and_decision";
    CrashedBeforeThePromiseWasOnDisk "crashed_before_the_promise_was_on_disk";
    CrashedBetweenEffectAndRecord "crashed_between_effect_and_record";
    CrashedInRecovery "crashed_in_recovery";
    LeaderCrashedWhileVoting "leader_crashed_while_voting";
    LeaderCrashedWhileDeciding "leader_crashed_while_deciding";
    LeaderCrashedWhileDelivering "leader_crashed_while_delivering";
    AdoptedByANewLeader "adopted_by_a_new_leader";
    AdoptedByTheLeaderThatDroppedIt "adopted_by_the_leader_that_dropped_it";
    AdoptedAndCommitted "adopted_and_committed";
    ResumedByANewLeader "resumed_by_a_new_leader";
    ResumedByTheSameLeader "resumed_by_the_same_leader";
    TombstoneRefusedAPrepare "tombstone_refused_a_prepare";
    RepeatedPrepareAnsweredYes "repeated_prepare_answered_yes";
    DuplicateAnsweredFromTheTable "duplicate_answered_from_the_table";
    DuplicateJoinedARun "duplicate_joined_a_run";
    RivalRequestWaited "rival_request_waited";
    RivalRequestRefused "rival_request_refused";
    SecondDecisionFoundTheFirst "second_decision_found_the_first";
    CommitLostItsRace "commit_lost_its_race";
    VotesSuperseded "votes_superseded";
    ProposalLostWithItsLeader "proposal_lost_with_its_leader";
    ProposalTimedOut "proposal_timed_out";
    TimedOutProposalApplied "timed_out_proposal_applied";
    ConcurrentLeaders "two_leaders_at_once";
    SnapshotInstalled "snapshot_installed";
    EntriesAppliedAgain "entries_applied_again";
    StaleLeaderFoundOut "stale_leader_found_out";
    InquiryAnsweredByAFollower "inquiry_answered_by_a_follower";
    ClosedWithoutARecordMeantAbort "closed_without_a_record_meant_abort";
    ForgottenAndLateMessageExpired "forgotten_and_late_message_expired";
    LateCommitOfTheForgottenAcknowledged "late_commit_of_the_forgotten_acknowledged";
    CommitForgotten "commit_forgotten";
    AbortForgotten "abort_forgotten";
    CommitKeptBeyondTheWindow "commit_kept_beyond_the_window";
    InitiatorReceivedExpired "initiator_received_expired";
    IdTooFarAhead "id_too_far_ahead";
    KeyFoundItsTransaction "key_found_its_transaction";
    EqualKeyOfAnotherClient "equal_key_of_another_client";
    KeyPassed "key_passed";
    KeyLeftOpen "key_left_open";
    KeyReleased "key_released";
    PartOfTheTailSurvived "part_of_the_tail_survived";
    UnforcedRecordSurvived "unforced_record_survived";
    DiskFailedAndNodeStopped "disk_failed_and_node_stopped";
    OldCopyRefused "old_copy_refused";
    OldCopyAccepted "old_copy_accepted";
    MessageOutlivedItsSender "message_outlived_its_sender";
    LateMessageReachedALaterIncarnation "late_message_reached_a_later_incarnation";
    CommitRepeatedAfterItsEffect "commit_repeated_after_its_effect";
    OnlyRead "only_read";
    OverloadedCoordinatorRefused "overloaded_coordinator_refused";
    OverloadedParticipantRefused "overloaded_participant_refused";
    DeliveryParked "delivery_parked";
    InteractiveCommitted "interactive_committed";
    NestedCommitted "nested_committed";
    RepeatedCallRefused "repeated_call_refused";
    JoinedWorkExpired "joined_work_expired";
    JoinedWorkLostInACrash "joined_work_lost_in_a_crash";
    AbortRecordedWithoutMembers "abort_recorded_without_members";
    OutcomeUnknownToItsInitiator "outcome_unknown_to_its_initiator";
    UnknownOutcomeRetried "unknown_outcome_retried";
    ResultLostAndCallRepeated "result_lost_and_call_repeated";
    UndecidedReported "undecided_reported";
    UnknownMemberFoundRegistered "unknown_member_found_registered";
    RenewalOvertaken "renewal_overtaken";
}

/// The number of occurrences of each event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Counters<T> {
    counts: Vec<u64>,
    of: PhantomData<T>,
}

impl<T: CounterName> Default for Counters<T> {
    fn default() -> Self {
        Self {
            counts: vec![0; T::NAMES.len()],
            of: PhantomData,
        }
    }
}

impl<T: CounterName> Counters<T> {
    pub(crate) fn count(&mut self, what: T) {
        self.counts[what.index()] += 1;
    }

    pub(crate) fn add(&mut self, others: &Self) {
        for (count, other) in self.counts.iter_mut().zip(&others.counts) {
            *count += other;
        }
    }

    /// All counters, by name.
    pub(crate) fn list(&self) -> BTreeMap<&'static str, u64> {
        T::NAMES
            .iter()
            .copied()
            .zip(self.counts.iter().copied())
            .collect()
    }

    /// The counters at zero.
    pub(crate) fn missing(&self) -> Vec<&'static str> {
        let zero = T::NAMES
            .iter()
            .zip(&self.counts)
            .filter(|(_, count)| **count == 0);
        zero.map(|(name, _)| *name).collect()
    }
}
