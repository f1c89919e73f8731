//! The invariants of attempts, results and refusals.

use unanimo_core::attempt::{Attempt, Standing};
use unanimo_core::table::{Command, CommandResult, DecisionRecord, KeyBinding};
use unanimo_core::{AbortReason, BranchPhase, Decision, Output, Prepared, Reason, Results};

use super::{Feed, HASH, abort, prepared, proposal, record, sent, t};
use crate::event::Conclusion;
use crate::idempotency_key::KeyUser;
use crate::message::{Answer, CoordinatorReply, Message};
use crate::node::participant_id;

fn refused(value: u8) -> Decision {
    let (participant, reason) = (participant_id(0), Reason::refuse(value));
    Decision::Abort(AbortReason::VotedNo { participant, reason })
}

impl Feed {
    fn binds(&mut self, id: u64, attempt: Attempt, after: Option<u64>) -> Option<&'static str> {
        let binding = KeyBinding {
            transaction: t(id),
            request_hash: HASH,
            attempt,
            owner: None,
            holder: None,
            others: Default::default(),
        };
        let (key, after) = ("k1".parse().unwrap(), after.map(t));
        let applied = CommandResult::Bound(binding.clone());
        self.apply(Command::Bind { key, binding, after }, applied)
    }

    fn refused() -> Self {
        let mut feed = Self::default();
        assert_eq!(feed.sees_vote(&Reason::refuse(1).into(), false), None);
        let applied = CommandResult::Decided(record(refused(1)));
        assert_eq!(feed.apply(proposal(t(5), refused(1)), applied), None);
        feed
    }

    fn committed_with(result: &'static str) -> Self {
        let mut feed = Self::default();
        let applied = CommandResult::Decided(DecisionRecord {
            results: results(result),
            ..record(Decision::Commit)
        });
        assert_eq!(feed.apply(proposal(t(5), Decision::Commit), applied), None);
        feed
    }

    fn answers(&mut self, decision: Decision, results: Results) -> Option<&'static str> {
        let standing = Standing::Final;
        let answer = CoordinatorReply::Decided(t(5), decision, Answer { results, standing });
        self.see(&sent(&Message::Answered { call: 1, answer }))
    }
}

fn results(result: &'static str) -> Results {
    [(participant_id(0), Output::new(result))].into()
}

#[test]
fn attempts() {
    let rule = Some("R12 attempts");
    let mut closed = Feed::default();
    closed.close_below(t(6));
    for (mut feed, attempt, after, verdict) in [
        (Feed::decided(abort()), Attempt::OneShot, Some(5), None),
        (closed, Attempt::Only, None, None),
        (Feed::decided(abort()), Attempt::OneShot, None, rule),
        (Feed::decided(abort()), Attempt::Only, Some(5), rule),
        (Feed::default(), Attempt::OneShot, Some(5), rule),
        (Feed::decided(Decision::Commit), Attempt::OneShot, Some(5), rule),
        (Feed::refused(), Attempt::OneShot, Some(5), rule),
    ] {
        assert_eq!(feed.binds(5, attempt, None), None);
        assert_eq!(feed.binds(6, Attempt::OneShot, after), verdict);
    }
    let (failed, caller) = (&Conclusion::Failed, Some(KeyUser::Client));
    assert_eq!(Feed::refused().concludes(failed, caller, 5), rule);
    let mut feed = Feed::decided(abort());
    assert_eq!(feed.concludes(failed, caller, 5), None);
    assert_eq!(feed.concludes(&Conclusion::Aborted, caller, 5), None);
    assert_eq!(
        feed.concludes(failed, caller, 5),
        Some("R12 idempotent initiators")
    );
}

#[test]
fn outputs() {
    let rule = Some("results and refusals");
    let mut feed = Feed::committed_with("1");
    assert_eq!(feed.answers(Decision::Commit, results("1")), None);
    assert_eq!(feed.answers(Decision::Commit, results("2")), rule);
    assert_eq!(feed.answers(Decision::Commit, Results::new()), rule);
    assert_eq!(Feed::refused().answers(refused(1), Results::new()), None);
    assert_eq!(Feed::refused().answers(refused(2), Results::new()), rule);
    for (given, verdict) in [("1", None), ("2", rule)] {
        let promise = Prepared {
            result: Some(Output::new(given)),
            ..prepared()
        };
        let mut feed = Feed::committed_with("1");
        assert_eq!(
            feed.sees_move(&BranchPhase::Unknown, &BranchPhase::Promising(promise)),
            None
        );
        // The record has lost the result.
        let (from, to) = (
            BranchPhase::Prepared(prepared()),
            BranchPhase::Committing(prepared()),
        );
        assert_eq!(feed.sees_move(&from, &to), verdict);
    }
}
