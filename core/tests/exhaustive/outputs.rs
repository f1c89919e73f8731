//! Results and typed refusals.
//!
//! An operation runs again if its member has lost the promise or the tombstone of the first run. Each run
//! gives another value, which names the run, and so does the redo data. So a decision that has the result of
//! one run while its member commits another shows up as two different numbers.
//!
//! A node answers every caller from the decision's record, so the checks are on that record.

use std::sync::Arc;

use unanimo_core::table::{DecisionRecord, View as _};
use unanimo_core::{AbortReason, Cause, Decision, Output, Reason, Vote};

use super::Protocol;
use super::message::Message;
use super::names::MEMBERS;
use super::rule::{Outcome, Rule};
use super::state::State;

impl Protocol {
    /// The result or refusal of a run. Runs count from 1.
    pub(crate) fn output(&self, run: Option<u8>) -> Option<Output> {
        run.map(|run| Output::new(vec![run; self.scope.output_bytes + usize::from(run) - 1]))
    }

    /// The reason of a No: the refusal of a run, or one of the protocol's own.
    pub(crate) fn reason(&self, run: Option<u8>) -> Reason {
        match (self.output(run), self.scope.output_bytes) {
            (Some(value), _) => Reason::refused_with("", value),
            (None, 0) => "".into(),
            (None, _) => Reason::new(Cause::Ended, ""),
        }
    }

    fn run_of(&self, output: &Output) -> u8 {
        let run = output.as_bytes()[0];
        assert_eq!(self.output(Some(run)).as_ref(), Some(output), "a damaged output");
        run
    }

    /// For each member, the run whose result or refusal the record has.
    pub(crate) fn runs_in(&self, record: &DecisionRecord) -> [Option<u8>; MEMBERS] {
        std::array::from_fn(|number| {
            let member = self.names.participant(number as u8);
            let refusal = match &record.decision {
                Decision::Abort(AbortReason::VotedNo { participant, reason }) if participant == member => {
                    reason.value()
                }
                Decision::Commit | Decision::Abort(_) => None,
            };
            let output = record.results.get(member).or(refusal);
            output.map(|output| self.run_of(output))
        })
    }
}

impl State {
    /// The number of the run that has just ended; none in a scope without outputs.
    pub(crate) fn count_run(&mut self, model: &Protocol, member: u8, transaction: u8) -> Option<u8> {
        (model.scope.output_bytes > 0).then(|| {
            let runs = &mut Arc::make_mut(&mut self.facts).runs;
            let run = runs.entry((member, transaction)).or_default();
            *run += 1;
            *run
        })
    }

    /// The run whose output a vote has. A repeated refusal must not lose its value.
    pub(crate) fn run_in_vote(&mut self, model: &Protocol, vote: &Vote) -> Option<u8> {
        let Vote::No { reason } = vote else {
            return vote.result().map(|result| model.run_of(result));
        };
        if model.scope.output_bytes > 0 && reason.cause() == Cause::Refused && reason.value().is_none() {
            self.record_violation(Rule::Outputs, "a refusal without its value");
        }
        reason.value().map(|value| model.run_of(value))
    }

    /// Each output of a new decision is from a vote of its member.
    pub(crate) fn check_recorded_outputs(&mut self, transaction: u8, outcome: Outcome) {
        let is_voted = |(member, recorded): (u8, Option<u8>)| {
            let mut sent = self.network.iter();
            recorded.is_none()
                || sent.any(|envelope| {
                    matches!(envelope.message, Message::Voted { run, .. } if run == recorded)
                        && (envelope.member, envelope.transaction) == (member, transaction)
                })
        };
        if !(0..).zip(outcome.runs).all(is_voted) {
            self.record_violation(Rule::Outputs, "the decision has an output that no vote had");
        }
    }

    /// A member commits the run whose result the decision has. That excludes a member that was counted as
    /// read-only, and an old copy that the cluster has not accepted.
    pub(crate) fn check_committed_run(
        &mut self,
        model: &Protocol,
        member: u8,
        transaction: u8,
        run: Option<u8>,
    ) {
        let at = self.member(member);
        let Ok(known) = self.raft.table.witness(model.names.participant(member));
        let is_accepted = !at.has_old_copy || known.is_some_and(|known| known.generation == at.generation);
        if let Some(outcome) = self.facts.decided.get(&transaction)
            && is_accepted
            && outcome.recipients & (1 << member) != 0
            && outcome.runs[usize::from(member)] != run
        {
            self.record_violation(
                Rule::Outputs,
                "the decision lacks the result of the run that commits",
            );
        }
    }

    /// Whether a rerun has made the results too large together.
    pub(crate) fn has_too_large_results(&self, model: &Protocol) -> bool {
        let outputs = self
            .facts
            .runs
            .values()
            .filter_map(|run| model.output(Some(*run)));
        outputs.map(|output| output.as_bytes().len()).sum::<usize>() > Output::MAX_BYTES
    }

    /// The outputs in a record never change, and are within the limit. An abort has no results.
    pub(crate) fn records_keep_their_outputs(&self, model: &Protocol) -> bool {
        self.facts.decided.iter().all(|(transaction, first)| {
            let record = self.raft.table.records().get(&model.names.id(*transaction));
            record.is_none_or(|record| {
                let bytes: usize = record.results.values().map(|one| one.as_bytes().len()).sum();
                let limit = if first.commit { Output::MAX_BYTES } else { 0 };
                bytes <= limit && model.runs_in(record) == first.runs
            })
        })
    }
}
