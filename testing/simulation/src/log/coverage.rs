//! Raises the coverage counters for the first application of a log entry. It has no effect on the run.

use unanimo_core::RequestHash;
use unanimo_core::table::{Command, CommandResult, DecisionRecord};

use crate::counters::Sometimes;
use crate::log_message::Entry;
use crate::observer::Observer;

pub(super) fn count_forgotten(observer: &mut Observer, record: &DecisionRecord) {
    observer.sometimes(if record.decision.is_commit() {
        Sometimes::CommitForgotten
    } else {
        Sometimes::AbortForgotten
    });
}

/// `before` is the record that the table held before the entry.
pub(super) fn count_applied(
    observer: &mut Observer,
    entry: &Entry,
    applied: Option<&CommandResult>,
    before: Option<&DecisionRecord>,
) {
    match (&entry.command, applied) {
        (Some(Command::Decide(proposal)), Some(CommandResult::Decided(record))) => match before {
            None => {
                observer.sometimes(if record.decision.is_commit() {
                    Sometimes::Committed
                } else {
                    Sometimes::Aborted
                });
                if record.request_hash == RequestHash::NONE {
                    observer.sometimes(Sometimes::AbortRecordedWithoutMembers);
                }
                if record.decision.is_commit() && record.unacknowledged.is_empty() {
                    observer.sometimes(Sometimes::OnlyRead);
                }
            }
            Some(_) => {
                // Both proposals come from the same leader, because a new leader applies all earlier
                // decisions before it starts transactions.
                observer.sometimes(Sometimes::SecondDecisionFoundTheFirst);
                if proposal.decision.is_commit() && !record.decision.is_commit() {
                    observer.sometimes(Sometimes::CommitLostItsRace);
                }
            }
        },
        (Some(Command::Decide(_)), Some(CommandResult::Superseded { .. })) => {
            observer.sometimes(Sometimes::VotesSuperseded);
        }
        (Some(Command::Release { .. }), _) => observer.sometimes(Sometimes::KeyReleased),
        _ => {}
    }
}
