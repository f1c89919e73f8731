//! R6: when an expired deadline justifies an abort.

use unanimo_core::{PrepareRequest, TransactionPhase};

use super::*;
use crate::message::RefusalReason;

/// Duration of the voting phase, and the retry interval.
const VOTING: u64 = 1_000;
const RETRY_INTERVAL: u64 = 500;

/// `t5` at `c1` with the members `p1` and `p2`, starting at time 0.
struct DeadlineScenario {
    feed: Feed,
    now: u64,
}

impl DeadlineScenario {
    fn new() -> Self {
        let mut run = Self {
            feed: Feed::default(),
            now: 0,
        };
        run.start_voting(true);
        run
    }

    fn see(&mut self, event: &Event<'_>) {
        assert_eq!(self.feed.see_at(event, self.now), None);
    }

    fn start_voting(&mut self, begins: bool) {
        let phase = TransactionPhase::Preparing {
            tally: unanimo_core::Tally::new(&members()),
            deadline: Timestamp::default(),
        };
        self.see(&Event::TransactionMoved {
            node: C1,
            transaction: t(5),
            request_hash: HASH,
            from: (!begins).then_some(&phase),
            to: &phase,
        });
    }

    /// Sends a call, and delivers it if `arrives`.
    fn send_prepare(&mut self, at: u8, arrives: bool) {
        let message = &input(BranchInput::Prepare(PrepareRequest {
            cluster: "simulated".parse().unwrap(),
            members: members(),
            request_hash: HASH,
            operation: None,
            receipt: None,
            deadline: Timestamp::default(),
        }));
        let (from, to) = (C1, Node::Participant(at));
        self.see(&Event::Sent { from, to, message });
        if arrives {
            self.see(&Event::Delivered { from, to, message });
        }
    }

    /// Sends a reply, and delivers it if `arrives`.
    fn send_reply(&mut self, at: u8, message: &Message, arrives: bool) {
        self.feed.store_promise(at);
        let (from, to) = (Node::Participant(at), C1);
        self.see(&Event::Sent { from, to, message });
        if arrives {
            self.see(&Event::Delivered { from, to, message });
        }
    }

    fn receive_vote(&mut self, at: u8) {
        self.see(&Event::VoteReached {
            node: C1,
            at,
            transaction: t(5),
            request_hash: HASH,
            vote: &Vote::Yes,
        });
    }

    /// Registers `p1` with this generation.
    fn register(&mut self, generation: Generation) {
        let position = unanimo_core::Position(1);
        let registration = RegistryEntry {
            witness: Witness { generation, position },
            addresses: Addresses::One("p1:1".to_owned()),
        };
        let participant = participant_id(0);
        let command = Command::Register {
            participant,
            registration,
        };
        assert_eq!(self.feed.apply(command, CommandResult::Registered), None);
    }

    /// Expires the deadline at time `at`, and records an abort that names the `missing` members.
    fn expire_deadline(&mut self, at: u64, missing: Members) -> Option<&'static str> {
        self.now = at;
        self.see(&Event::DeadlineFired {
            node: C1,
            transaction: t(5),
            voting: VOTING,
            attempt: RETRY_INTERVAL,
        });
        let decision = Decision::Abort(AbortReason::DeadlinePassed { missing });
        let applied = CommandResult::Decided(record(decision.clone()));
        self.feed.apply(proposal(t(5), decision), applied)
    }
}

fn yes_of(generation: u32) -> Message {
    let generation = Generation::of_start(generation, 0);
    let position = unanimo_core::Position(1);
    replied(Reply::Voted(Vote::Yes, Some(Witness { generation, position })))
}

fn refusal(why: RefusalReason) -> Message {
    replied(Reply::Refused { prepare: true, why })
}

const RULE: Option<&str> = Some("R6 takeover adopts");

fn p1() -> Members {
    [participant_id(0)].into()
}

/// `p1` is called at 0, `happens` runs at 600, and the abort at the deadline names `p1` as missing.
fn deadline_verdict(happens: impl FnOnce(&mut DeadlineScenario)) -> Option<&'static str> {
    let mut run = DeadlineScenario::new();
    run.send_prepare(0, false);
    run.now = 600;
    happens(&mut run);
    run.expire_deadline(VOTING, p1())
}

#[test]
fn a_voting_timeout_is_valid_only_at_the_deadline_and_after_prepare_retries() {
    assert_eq!(
        deadline_verdict(|run| run.send_prepare(0, false)),
        None,
        "the call is lost or late"
    );
    assert_eq!(deadline_verdict(|_| {}), RULE, "no second call");
    let ends = |at, missing| {
        let mut run = DeadlineScenario::new();
        run.now = 600;
        run.send_prepare(0, false);
        run.expire_deadline(at, missing)
    };
    assert_eq!(ends(VOTING, p1()), None);
    assert_eq!(ends(VOTING - 1, p1()), RULE, "too early");
    assert_eq!(ends(VOTING, Members::new()), RULE, "no vote is missing");
    assert_eq!(ends(VOTING, members()), RULE, "p2 was not called");
}

#[test]
fn a_member_that_received_prepare_is_silent_only_with_a_cause() {
    let (at, transaction) = (0, t(5));
    let began = Event::WorkBegan {
        at,
        transaction,
        what: ResourceCall::Prepare,
    };
    let done = Event::WorkDone {
        at,
        transaction,
        what: ResourceCall::Prepare,
        result: String::new(),
        repeated: false,
        changed: false,
        balance: 0,
    };
    let promise = unanimo_core::Record::Prepared(t(5), prepared());
    let written = Event::Written {
        at,
        position: 3,
        record: &promise,
        forced: true,
    };
    let crashed = Event::Crashed {
        node: P1,
        journal_tail: None,
        lost: 0,
    };
    let verdict_after_prepare = |events: &[&Event<'_>]| {
        deadline_verdict(|run| {
            run.send_prepare(0, true);
            for event in events {
                run.see(event);
            }
        })
    };
    assert_eq!(verdict_after_prepare(&[]), RULE, "p1 ignores a delivered Prepare");
    assert_eq!(
        verdict_after_prepare(&[&began]),
        None,
        "the resource manager is busy"
    );
    assert_eq!(
        verdict_after_prepare(&[&began, &done]),
        RULE,
        "the resource manager has finished"
    );
    assert_eq!(
        verdict_after_prepare(&[&written]),
        None,
        "the promise is not on disk"
    );
    assert_eq!(
        verdict_after_prepare(&[&written, &Event::Synced { at, upto: 2 }]),
        None,
        "only earlier records are on disk"
    );
    assert_eq!(
        verdict_after_prepare(&[&written, &Event::Synced { at, upto: 3 }]),
        RULE,
        "the promise is on disk"
    );
    assert_eq!(
        verdict_after_prepare(&[&crashed]),
        None,
        "the call is lost with the process"
    );
}

#[test]
fn a_delivered_vote_counts_unless_its_generation_is_not_registered() {
    let answered = |message: &Message, arrives, counts| {
        deadline_verdict(|run| {
            run.register(Generation::of_start(1, 0));
            run.send_prepare(0, true);
            run.send_reply(0, message, arrives);
            if counts {
                run.receive_vote(0);
            }
        })
    };
    assert_eq!(
        answered(&yes_of(1), false, false),
        None,
        "the vote is lost or late"
    );
    assert_eq!(answered(&yes_of(1), true, true), RULE, "p1 voted");
    assert_eq!(
        answered(&yes_of(1), true, false),
        RULE,
        "the leader ignored the vote"
    );
    assert_eq!(
        answered(&yes_of(2), true, false),
        None,
        "unregistered generation (R11)"
    );
    assert_eq!(answered(&refusal(RefusalReason::Overloaded), true, false), None);
}

#[test]
fn prepare_is_resent_for_a_superseded_vote() {
    let voted_before = |is_retried| {
        deadline_verdict(|run| {
            run.send_prepare(0, true);
            run.send_reply(0, &yes_of(1), true);
            run.receive_vote(0);
            run.start_voting(false);
            if is_retried {
                run.send_prepare(0, false);
            }
        })
    };
    assert_eq!(voted_before(true), None);
    assert_eq!(voted_before(false), RULE);
}

#[test]
fn a_prepared_branch_does_not_refuse_a_duplicate_prepare() {
    let refuses = |why| {
        let mut run = DeadlineScenario::new();
        assert_eq!(run.feed.sees_vote(&Vote::Yes, true), None);
        let (from, to, message) = (P1, C1, &refusal(why));
        run.feed.see(&Event::Sent { from, to, message })
    };
    assert_eq!(refuses(RefusalReason::Overloaded), RULE);
    assert_eq!(refuses(RefusalReason::NoLeader), None, "p1 is still recovering");
    let mut run = DeadlineScenario::new();
    run.send_prepare(0, true);
    run.send_reply(0, &refusal(RefusalReason::Overloaded), true);
}
