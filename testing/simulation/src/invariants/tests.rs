//! Each invariant detects its violation in synthetic events, and accepts correct events.

use std::rc::Rc;
use std::time::Duration;

use unanimo_core::table::{
    Addresses, Command, CommandResult, DecisionRecord, Horizon, Proposal, RegistryEntry, Witness,
};
use unanimo_core::{
    AbortReason, BranchInput, BranchPhase, Decision, Finish, Generation, Members, Prepared, RequestHash,
    Timestamp, TransactionId, TransactionPhase, Vote,
};

use super::{History, Invariants, NAMES};
use crate::event::{Conclusion, Event, ResourceCall};
use crate::idempotency_key::{Key, KeyUser};
use crate::log_message::Entry;
use crate::message::{CoordinatorReply, CoordinatorRequest, InquiryAnswer, Message, Reply};
use crate::node::{Node, participant_id};

mod answers;
mod deadlines;

const C1: Node = Node::Coordinator(0);
const P1: Node = Node::Participant(0);
const I1: Node = Node::Initiator(0);
const HASH: RequestHash = RequestHash::from_bytes([7; 32]);

fn t(n: u64) -> TransactionId {
    TransactionId::first_at(Timestamp::from_unix_ms(n))
}

fn members() -> Members {
    [participant_id(0), participant_id(1)].into()
}

fn record(decision: Decision) -> DecisionRecord {
    DecisionRecord {
        decision,
        request_hash: HASH,
        members: members(),
        unacknowledged: members(),
        decided_at: Timestamp::default(),
        recorded: Timestamp::default(),
        results: Default::default(),
    }
}

/// The prepared branch of `p1`.
fn prepared() -> Prepared {
    Prepared {
        cluster: "simulated".parse().unwrap(),
        members: members(),
        request_hash: HASH,
        redo: "-1".into(),
        deadline: Timestamp::default(),
        prepared_at: Timestamp::default(),
        result: None,
    }
}

/// A participant's reply to `c1`.
fn replied(reply: Reply) -> Message {
    Message::Replied {
        transaction: t(5),
        request_hash: HASH,
        call: 0,
        reply,
    }
}

/// A message from `c1` to a branch.
fn input(input: BranchInput) -> Message {
    Message::Input {
        transaction: t(5),
        request_hash: HASH,
        call: 0,
        remaining_ms: 1,
        input,
        watermark: None,
    }
}

fn proposal(id: TransactionId, decision: Decision) -> Command {
    let generation = Generation::of_start(1, 0);
    let position = unanimo_core::Position(1);
    Command::Decide(Proposal {
        transaction: id,
        decision,
        request_hash: HASH,
        members: members(),
        unacknowledged: members(),
        witnesses: [(participant_id(0), Witness { generation, position })].into(),
        decided_at: Timestamp::default(),
        results: Default::default(),
    })
}

/// Feeds events to all invariants.
#[derive(Default)]
struct Feed {
    history: History,
    invariants: Invariants,
    index: u64,
    kept: Vec<Rc<Entry>>,
}

impl Feed {
    fn see(&mut self, event: &Event<'_>) -> Option<&'static str> {
        self.see_at(event, 1_000_000)
    }

    fn see_at(&mut self, event: &Event<'_>, now: u64) -> Option<&'static str> {
        self.history.add(event, now);
        let broken = self.invariants.observe(&self.history, event, now);
        broken.map(|(name, _)| name)
    }

    /// Applies the next log entry for the first time.
    fn apply(&mut self, command: Command, applied: CommandResult) -> Option<&'static str> {
        self.apply_at(command, applied, 1_000_000)
    }

    fn apply_at(&mut self, command: Command, applied: CommandResult, now: u64) -> Option<&'static str> {
        self.index += 1;
        let (term, by) = (1, 0);
        let command = Some(command);
        let entry = Rc::new(Entry { term, command, by });
        self.kept.push(Rc::clone(&entry));
        let event = Event::Applied {
            node: C1,
            index: self.index,
            entry: &entry,
            first: true,
            safe: true,
            applied: Some(&applied),
            before: None,
        };
        self.see_at(&event, now)
    }

    fn decided(decision: Decision) -> Self {
        let mut feed = Self::default();
        let request = CoordinatorRequest::Abort {
            transaction: t(5),
            members: Rc::default(),
        };
        let requested = Event::Delivered {
            from: Node::Initiator(0),
            to: C1,
            message: &Message::Call { call: 0, request },
        };
        assert_eq!(feed.see(&requested), None);
        let applied = CommandResult::Decided(record(decision.clone()));
        assert_eq!(feed.apply(proposal(t(5), decision), applied), None);
        feed
    }

    fn close_below(&mut self, watermark: TransactionId) {
        let time = Timestamp::from_unix_ms(1);
        let command = Command::Advance(Horizon { time, watermark });
        assert_eq!(self.apply(command, CommandResult::Advanced), None);
    }

    /// Records a durable promise of this participant.
    fn store_promise(&mut self, at: u8) {
        self.history.members.insert((t(5), HASH), members());
        self.history.promised.insert((at, t(5)), prepared());
    }

    /// Makes `p1` send this vote. If `has_promised`, its promise is made durable first.
    fn sees_vote(&mut self, vote: &Vote, has_promised: bool) -> Option<&'static str> {
        if has_promised {
            self.store_promise(0);
        }
        self.sees_reply(Reply::Voted(vote.clone(), None))
    }

    fn sees_reply(&mut self, reply: Reply) -> Option<&'static str> {
        let (from, to, message) = (P1, C1, &replied(reply));
        self.see(&Event::Sent { from, to, message })
    }

    fn sees_move(&mut self, from: &BranchPhase, to: &BranchPhase) -> Option<&'static str> {
        let (at, transaction) = (0, t(5));
        self.see(&Event::BranchMoved {
            at,
            transaction,
            from,
            to,
        })
    }

    fn sees_commit(&mut self, repeated: bool, balance: i64) -> Option<&'static str> {
        self.see(&Event::WorkDone {
            at: 0,
            transaction: t(5),
            what: ResourceCall::Commit,
            result: String::new(),
            repeated,
            changed: true,
            balance,
        })
    }

    fn concludes(&mut self, conclusion: &Conclusion, key: Option<KeyUser>, id: u64) -> Option<&'static str> {
        self.see(&Event::Concluded {
            initiator: I1,
            since: 2_000_000,
            transaction: t(id),
            request_hash: Some(HASH),
            key: key.map(|caller| Key {
                number: 1,
                caller,
                has_attempts: true,
            }),
            conclusion,
        })
    }
}

fn sent(message: &Message) -> Event<'_> {
    let (from, to) = (C1, P1);
    Event::Sent { from, to, message }
}

fn abort() -> Decision {
    Decision::Abort(AbortReason::Requested)
}

fn no() -> Vote {
    Vote::No { reason: "no".into() }
}

#[test]
fn invariant_names_are_unique() {
    let mut names = NAMES.to_vec();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), NAMES.len());
}

#[test]
fn the_log() {
    let elected = |complete| Event::Elected {
        node: C1,
        term: 1,
        last_index: 0,
        complete,
    };
    let mut feed = Feed::default();
    assert_eq!(feed.see(&elected(true)), None);
    assert_eq!(feed.see(&elected(true)), Some("R1, R2: the log"), "two leaders");
    assert_eq!(Feed::default().see(&elected(false)), Some("R1, R2: the log"));
    let entry = Rc::new(Entry {
        term: 1,
        command: None,
        by: 0,
    });
    let applied = |index, first, safe| Event::Applied {
        node: C1,
        index,
        entry: &entry,
        first,
        safe,
        applied: None,
        before: None,
    };
    assert_eq!(
        Feed::default().see(&applied(1, true, false)),
        Some("R1, R2: the log")
    );
    let mut feed = Feed::decided(Decision::Commit);
    assert_eq!(
        feed.see(&applied(1, false, true)),
        Some("R1, R2: the log"),
        "another entry"
    );
    let truncated = Event::Truncated {
        node: C1,
        entries: 1,
        committed: true,
    };
    assert_eq!(Feed::default().see(&truncated), Some("R1, R2: the log"));
    assert_eq!(
        Feed::default().see(&Event::TableDiverged { node: C1 }),
        Some("R1, R2: the log")
    );
}

#[test]
fn one_decision() {
    let mut feed = Feed::decided(Decision::Commit);
    let applied = CommandResult::Decided(record(abort()));
    assert_eq!(
        feed.apply(proposal(t(5), abort()), applied),
        Some("R1 one decision")
    );
}

#[test]
fn write_ahead_decision() {
    let commit = input(BranchInput::Commit { request_hash: HASH });
    let abort_sent = input(BranchInput::Abort);
    let rule = Some("R2 write-ahead decision");
    assert_eq!(Feed::default().see(&sent(&commit)), rule);
    let mut feed = Feed::decided(Decision::Commit);
    assert_eq!(feed.see(&sent(&commit)), None);
    assert_eq!(feed.see(&sent(&abort_sent)), rule);
    let answer = Message::Answered {
        call: 1,
        answer: CoordinatorReply::decided(t(5), abort()),
    };
    assert_eq!(feed.see(&sent(&answer)), rule);
    let answers = vec![(t(5), HASH, InquiryAnswer::Decided(abort()))];
    let answer = CoordinatorReply::Inquired(answers);
    let answered = Message::Answered { call: 1, answer };
    let delivered = Event::Delivered {
        from: C1,
        to: P1,
        message: &answered,
    };
    assert_eq!(feed.see(&delivered), rule);
}

#[test]
fn promise() {
    let rule = Some("R3 a Yes is a promise");
    assert_eq!(Feed::default().sees_vote(&Vote::Yes, true), None);
    assert_eq!(Feed::default().sees_vote(&Vote::Yes, false), rule);
    let serving = Event::Serving {
        at: 0,
        generation: Generation::of_start(1, 0),
        without_hold: Some(t(5)),
    };
    assert_eq!(Feed::default().see(&serving), rule);
    let promised = BranchPhase::Prepared(prepared());
    let aborting = BranchPhase::Aborting {
        redo: "-1".into(),
        reason: String::new().into(),
    };
    assert_eq!(Feed::default().sees_move(&promised, &aborting), rule);
    assert_eq!(
        Feed::decided(Decision::Commit).sees_move(&promised, &aborting),
        rule
    );
    assert_eq!(Feed::decided(abort()).sees_move(&promised, &aborting), None);
    let commits = BranchPhase::Committing(prepared());
    assert_eq!(Feed::decided(abort()).sees_move(&promised, &commits), rule);
}

#[test]
fn tombstone() {
    let mut feed = Feed::default();
    let aborted = BranchPhase::Finished(Finish::Aborted {
        reason: String::new().into(),
    });
    assert_eq!(feed.sees_move(&BranchPhase::Unknown, &aborted), None);
    let works = Event::WorkBegan {
        at: 0,
        transaction: t(5),
        what: ResourceCall::Prepare,
    };
    assert_eq!(feed.see(&works), Some("R4 No is remembered"));
    assert_eq!(
        feed.see(&Event::Started {
            node: P1,
            incarnation: 2
        }),
        None
    );
    assert_eq!(feed.see(&works), None, "the tombstone was not durable");
}

#[test]
fn final_no() {
    let mut feed = Feed::default();
    let moved = |from, to| Event::TransactionMoved {
        node: C1,
        transaction: t(5),
        request_hash: HASH,
        from,
        to,
    };
    let tally = unanimo_core::Tally::new(&members());
    let deadline = Timestamp::default();
    let preparing = TransactionPhase::Preparing {
        tally: tally.clone(),
        deadline,
    };
    let commits = TransactionPhase::Deciding {
        proposed: Decision::Commit,
        tally,
        deadline,
    };
    assert_eq!(feed.see(&moved(None, &preparing)), None);
    assert_eq!(feed.see(&moved(Some(&preparing), &commits)), None);
    let vote = no();
    let reached = Event::VoteReached {
        node: C1,
        at: 0,
        transaction: t(5),
        request_hash: HASH,
        vote: &vote,
    };
    assert_eq!(feed.see(&reached), None);
    assert_eq!(
        feed.see(&moved(Some(&preparing), &commits)),
        Some("R4 No is remembered by the leader")
    );
    assert_eq!(feed.see(&moved(None, &preparing)), None, "another run");
    assert_eq!(feed.see(&moved(Some(&preparing), &commits)), None);
}

#[test]
fn presumed_abort() {
    let answers = vec![(t(5), HASH, InquiryAnswer::Decided(abort()))];
    let answer = CoordinatorReply::Inquired(answers);
    let message = Message::Answered { call: 1, answer };
    let sent = Event::Sent {
        from: C1,
        to: P1,
        message: &message,
    };
    assert_eq!(
        Feed::default().see(&sent),
        Some("R5 presumed abort is recorded first")
    );
    assert_eq!(Feed::decided(abort()).see(&sent), None);
    let mut feed = Feed::default();
    feed.close_below(t(6));
    assert_eq!(feed.see(&sent), None);
}

#[test]
fn takeover() {
    let reasons = [
        abort(),
        Decision::Abort(AbortReason::Presumed),
        Decision::Abort(AbortReason::DeadlinePassed { missing: members() }),
        Decision::Abort(AbortReason::VotedNo {
            participant: participant_id(0),
            reason: "no".into(),
        }),
    ];
    for decision in &reasons {
        let applied = CommandResult::Decided(record(decision.clone()));
        let broken = Feed::default().apply(proposal(t(5), decision.clone()), applied);
        assert_eq!(broken, Some("R6 takeover adopts"), "{decision}");
    }
    let mut feed = Feed::default();
    assert_eq!(feed.sees_vote(&no(), true), None);
    let applied = CommandResult::Decided(record(reasons[3].clone()));
    assert_eq!(feed.apply(proposal(t(5), reasons[3].clone()), applied), None);
}

#[test]
fn closing() {
    let rule = Some("R7 retention");
    let kept = record(Decision::Commit);
    let forgotten = Event::Forgotten {
        transaction: t(5),
        record: &kept,
    };
    let mut feed = Feed::decided(Decision::Commit);
    assert_eq!(feed.sees_vote(&Vote::Yes, true), None);
    assert_eq!(feed.see(&forgotten), rule, "forgotten before the id was closed");
    feed.close_below(t(6));
    assert_eq!(feed.see(&forgotten), rule, "the commit is not durable at p1");
    let committed = unanimo_core::Record::Committed {
        transaction: t(5),
        request_hash: HASH,
    };
    let on_disk = Event::OnDisk {
        at: 0,
        position: 3,
        record: &committed,
    };
    assert_eq!(feed.see(&on_disk), None);
    assert_eq!(feed.see(&forgotten), None);
    let applied = CommandResult::Decided(record(Decision::Commit));
    assert_eq!(
        feed.apply(proposal(t(4), Decision::Commit), applied),
        rule,
        "decided after the id was closed"
    );
    let closed = |below| Event::Closed { at: 0, below };
    assert_eq!(feed.see(&closed(t(6))), None);
    assert_eq!(feed.see(&closed(t(7))), rule, "ahead of the table's watermark");
    let works = Event::WorkBegan {
        at: 0,
        transaction: t(3),
        what: ResourceCall::Prepare,
    };
    assert_eq!(feed.see(&works), rule);
}

#[test]
fn forgetting_within_the_window() {
    let forgotten = |time_ms, recorded_ms| {
        let mut feed = Feed::default();
        feed.history.window = Duration::from_secs(64);
        let aborted = DecisionRecord {
            recorded: Timestamp::from_unix_ms(recorded_ms),
            ..record(Decision::Abort(AbortReason::Requested))
        };
        let (time, watermark) = (Timestamp::from_unix_ms(time_ms), t(time_ms - 65_000));
        let advance = Command::Advance(Horizon { time, watermark });
        assert_eq!(feed.apply(advance, CommandResult::Advanced), None);
        feed.see(&Event::Forgotten {
            transaction: t(5),
            record: &aborted,
        })
    };
    assert_eq!(forgotten(100_000, 100_000 - 64_000), None);
    assert_eq!(forgotten(100_000, 100_000 - 63_999), Some("R7 retention"));
}

#[test]
fn closing_within_the_window() {
    let closes = |watermark_ms| {
        let mut feed = Feed::default();
        feed.history.window = Duration::from_secs(64);
        let (time, watermark) = (Timestamp::from_unix_ms(100_000), t(watermark_ms));
        feed.apply(
            Command::Advance(Horizon { time, watermark }),
            CommandResult::Advanced,
        )
    };
    assert_eq!(closes(100_000 - 65_000), None);
    // The watermark lags by the window, but not by the extra margin that allows for cluster time running
    // fast.
    assert_eq!(closes(100_000 - 64_999), Some("R7 retention"));
    assert_eq!(closes(100_000), Some("R7 retention"));
}

#[test]
fn closing_by_simulated_time() {
    const SECOND: u64 = 1_000_000;
    /// Records three cluster times: 100 s at simulated time 0; 101 s at simulated time 100 s, read at
    /// `read_at`; and `time_ms` at `now`.
    fn closes(read_at: u64, time_ms: u64, now: u64) -> Option<&'static str> {
        let advance = |time_ms: u64| {
            let time = Timestamp::from_unix_ms(time_ms);
            let watermark = t(time_ms - 65_000);
            Command::Advance(Horizon { time, watermark })
        };
        let mut feed = Feed::default();
        feed.history.window = Duration::from_secs(64);
        assert_eq!(feed.apply_at(advance(100_000), CommandResult::Advanced, 0), None);
        let (time, is_first) = (Timestamp::from_unix_ms(101_000), false);
        let read = Event::TimeRead { time, is_first };
        assert_eq!(feed.see_at(&read, read_at), None);
        let applied = feed.apply_at(advance(101_000), CommandResult::Advanced, 100 * SECOND);
        assert_eq!(applied, None);
        feed.apply_at(advance(time_ms), CommandResult::Advanced, now)
    }
    let rule = Some("R7 retention");
    assert_eq!(closes(100 * SECOND, 166_001, 164 * SECOND), None);
    // Cluster time catches up, and closes ids that are 10 s old.
    assert_eq!(closes(100 * SECOND, 166_001, 110 * SECOND), rule);
    assert_eq!(closes(100 * SECOND, 166_000, 110 * SECOND), None);
    assert_eq!(
        closes(46 * SECOND, 166_001, 110 * SECOND),
        None,
        "the time was read a window ago"
    );
}

#[test]
fn time() {
    let advance = |ms| {
        let (time, watermark) = (Timestamp::from_unix_ms(ms), t(0));
        Command::Advance(Horizon { time, watermark })
    };
    let mut feed = Feed::default();
    assert_eq!(feed.apply_at(advance(10_000), CommandResult::Advanced, 0), None);
    assert_eq!(
        feed.apply_at(advance(20_000), CommandResult::Advanced, 10_000_000),
        None
    );
    let jumped = feed.apply_at(advance(31_000), CommandResult::Advanced, 20_000_000);
    assert_eq!(jumped, Some("R8 no correctness from clocks"));
}

#[test]
fn alarm() {
    let alarm = Event::Alarm {
        node: P1,
        transaction: t(5),
        what: String::new(),
    };
    assert_eq!(Feed::default().see(&alarm), Some("R9 no alarm"));
    let copied = |old| Event::DiskReplaced {
        node: P1,
        end: 0,
        old,
    };
    let mut feed = Feed::default();
    assert_eq!(feed.see(&copied(true)), None);
    assert_eq!(feed.see(&alarm), None, "the copy is undetected");
    assert_eq!(feed.see(&copied(false)), None);
    assert_eq!(feed.see(&alarm), Some("R9 no alarm"));
}

#[test]
fn exactly_once() {
    let rule = Some("R9 once");
    let mut feed = Feed::decided(Decision::Commit);
    assert_eq!(feed.sees_commit(false, 1), None);
    assert_eq!(feed.sees_commit(true, 0), rule);
    assert_eq!(feed.sees_vote(&Vote::Yes, true), None);
    let acknowledged = Reply::Acknowledged(Some(Witness::default()));
    assert_eq!(feed.sees_reply(acknowledged), rule);
    let mut feed = Feed::default();
    assert_eq!(feed.sees_vote(&Vote::Yes, true), None);
    assert_eq!(feed.sees_vote(&no(), true), rule);
}

#[test]
fn fail_stop() {
    let mut feed = Feed::default();
    let message = replied(Reply::Acknowledged(None));
    let sent = Event::Sent {
        from: P1,
        to: C1,
        message: &message,
    };
    assert_eq!(feed.see(&sent), None);
    assert_eq!(feed.see(&Event::SyncFailed { node: P1 }), None);
    assert_eq!(feed.see(&sent), Some("R10 fail stop"));
    assert_eq!(
        feed.see(&Event::Started {
            node: P1,
            incarnation: 2
        }),
        None
    );
    assert_eq!(feed.see(&sent), None);
}

#[test]
fn identity() {
    let rule = Some("R11 identity checks and fencing");
    let registered = Event::Registered {
        at: 0,
        generation: Generation::of_start(2, 0),
    };
    let mut feed = Feed::decided(Decision::Commit);
    assert_eq!(feed.sees_vote(&Vote::Yes, true), None);
    assert_eq!(feed.see(&registered), None);
    feed.history.promised.clear();
    assert_eq!(feed.see(&registered), rule);
    feed.close_below(t(6));
    assert_eq!(feed.see(&registered), None);
    let mut feed = Feed::default();
    let registration = RegistryEntry {
        addresses: Addresses::One("p1:1".to_owned()),
        witness: Witness {
            generation: Generation::of_start(2, 0),
            position: unanimo_core::Position(1),
        },
    };
    let participant = participant_id(0);
    let register = Command::Register {
        participant,
        registration,
    };
    assert_eq!(feed.apply(register, CommandResult::Registered), None);
    let applied = CommandResult::Decided(record(Decision::Commit));
    assert_eq!(feed.apply(proposal(t(5), Decision::Commit), applied), rule);
}

#[test]
fn idempotent() {
    let mut feed = Feed::decided(Decision::Commit);
    let applied = CommandResult::Decided(record(Decision::Commit));
    assert_eq!(feed.apply(proposal(t(6), Decision::Commit), applied), None);
    for (caller, id, verdict) in [
        (KeyUser::PlainText, 5, None),
        (KeyUser::Client, 5, None),
        (KeyUser::Other, 6, None),
        (KeyUser::Client, 6, Some("R12 idempotent initiators")),
    ] {
        let concluded = feed.concludes(&Conclusion::Committed, Some(caller), id);
        assert_eq!(concluded, verdict, "{caller:?}");
    }
    let refused = Conclusion::Refused(crate::message::RefusalReason::Mismatch);
    let concluded = feed.concludes(&refused, Some(KeyUser::PlainText), 7);
    assert_eq!(concluded, Some("R12 idempotent initiators"));
}

#[test]
fn definite() {
    let rule = Some("R13 definite answers");
    assert_eq!(Feed::default().concludes(&Conclusion::Unknown, None, 5), None);
    assert_eq!(Feed::default().concludes(&Conclusion::Aborted, None, 5), rule);
    let mut feed = Feed::decided(Decision::Commit);
    assert_eq!(feed.concludes(&Conclusion::Aborted, None, 5), rule);
    assert_eq!(
        feed.concludes(&Conclusion::Undecided, None, 5),
        rule,
        "decided before the query"
    );
    let mismatch = Conclusion::Refused(crate::message::RefusalReason::Mismatch);
    assert_eq!(feed.concludes(&mismatch, None, 5), rule);
}

/// An initiator's commit request.
fn commit_call(initiator: u16, call: u64, transaction: TransactionId) -> (Node, Message) {
    let members = Rc::new(members());
    let request = CoordinatorRequest::Commit {
        transaction,
        members,
        receipts: Rc::default(),
    };
    (Node::Initiator(initiator), Message::Call { call, request })
}

impl Feed {
    fn sees_call(&mut self, (from, message): &(Node, Message)) {
        let (from, to) = (*from, C1);
        assert_eq!(self.see(&Event::Sent { from, to, message }), None);
        assert_eq!(self.see(&Event::Delivered { from, to, message }), None);
    }

    fn is_refused(&mut self, initiator: u16) -> Option<&'static str> {
        let why = crate::message::RefusalReason::UnknownParticipant;
        self.ends_call(initiator, &Conclusion::Refused(why))
    }

    fn ends_call(&mut self, initiator: u16, conclusion: &Conclusion) -> Option<&'static str> {
        self.see(&Event::Concluded {
            initiator: Node::Initiator(initiator),
            since: 2_000_000,
            transaction: t(5),
            request_hash: Some(RequestHash::of_members(&members())),
            key: None,
            conclusion,
        })
    }

    fn commits_members(&mut self) -> Option<&'static str> {
        let request_hash = RequestHash::of_members(&members());
        let mut committed = record(Decision::Commit);
        committed.request_hash = request_hash;
        self.apply(
            proposal(t(5), Decision::Commit),
            CommandResult::Decided(committed),
        )
    }
}

#[test]
fn definite_refusals() {
    let rule = Some("R13 definite answers");
    let mut feed = Feed::default();
    feed.sees_call(&commit_call(1, 1, t(5)));
    assert_eq!(feed.is_refused(1), None);
    assert_eq!(feed.commits_members(), rule);

    let mut feed = Feed::default();
    feed.sees_call(&commit_call(1, 1, t(5)));
    assert_eq!(feed.commits_members(), None);
    assert_eq!(feed.is_refused(1), rule, "already committed");

    let mut feed = Feed::default();
    feed.sees_call(&commit_call(1, 1, t(5)));
    feed.sees_call(&commit_call(2, 2, t(5)));
    assert_eq!(feed.is_refused(1), None);
    assert_eq!(feed.commits_members(), None, "another initiator sent the request");
    assert_eq!(feed.is_refused(2), rule);

    let mut feed = Feed::default();
    feed.sees_call(&commit_call(1, 1, t(5)));
    feed.sees_call(&commit_call(1, 1, t(5)));
    assert_eq!(feed.is_refused(1), None);
    assert_eq!(feed.commits_members(), None, "the call was duplicated");
}

#[test]
fn a_call_that_started_nothing() {
    let rule = Some("R13 definite answers");
    let mut feed = Feed::default();
    feed.sees_call(&commit_call(1, 1, t(5)));
    assert_eq!(feed.ends_call(1, &Conclusion::NotStarted), None);
    assert_eq!(feed.commits_members(), rule);

    let mut feed = Feed::default();
    feed.sees_call(&commit_call(1, 1, t(5)));
    assert_eq!(feed.commits_members(), None);
    assert_eq!(feed.ends_call(1, &Conclusion::NotStarted), rule);

    let mut feed = Feed::default();
    feed.sees_call(&commit_call(1, 1, t(5)));
    assert_eq!(feed.ends_call(1, &Conclusion::NotStarted), None);
    feed.sees_call(&commit_call(1, 2, t(5)));
    assert_eq!(feed.commits_members(), None, "the next call started the request");
}

#[test]
fn a_retry_that_started_nothing_rules_out_the_earlier_call() {
    let rule = Some("R13 definite answers");
    let repeated = || {
        let mut feed = Feed::default();
        feed.sees_call(&commit_call(1, 1, t(5)));
        feed.sees_call(&commit_call(2, 2, t(5)));
        feed
    };
    let mut feed = repeated();
    assert_eq!(feed.commits_members(), None);
    assert_eq!(feed.ends_call(2, &Conclusion::NotStarted), rule);

    let mut feed = repeated();
    assert_eq!(feed.ends_call(2, &Conclusion::NotStarted), None);
    assert_eq!(feed.commits_members(), rule, "the first call started the request");

    let mut feed = Feed::default();
    feed.sees_call(&commit_call(1, 1, t(5)));
    assert_eq!(feed.ends_call(1, &Conclusion::NotStarted), None);
    let (from, message) = &commit_call(2, 2, t(5));
    let (from, to) = (*from, C1);
    assert_eq!(feed.see_at(&Event::Sent { from, to, message }, 3_000_000), None);
    assert_eq!(feed.commits_members(), None, "a later call started the request");
}

#[test]
fn registered() {
    let rule = Some("R13 registered participants are known");
    let register = |feed: &mut Feed, node_index| {
        let witness = Witness {
            generation: Generation::of_start(1, 0),
            position: unanimo_core::Position(0),
        };
        let registration = RegistryEntry {
            addresses: Addresses::None,
            witness,
        };
        let participant = participant_id(node_index);
        let command = Command::Register {
            participant,
            registration,
        };
        assert_eq!(feed.apply(command, CommandResult::Registered), None);
    };
    let refused = |call| Message::Answered {
        call,
        answer: CoordinatorReply::Refused(crate::message::RefusalReason::UnknownParticipant),
    };
    let mut feed = Feed::default();
    register(&mut feed, 0);
    feed.sees_call(&commit_call(1, 1, t(5)));
    register(&mut feed, 1);
    feed.sees_call(&commit_call(1, 2, t(5)));
    assert_eq!(
        feed.see(&sent(&refused(1))),
        None,
        "p2 registered after that call"
    );
    assert_eq!(feed.see(&sent(&refused(2))), rule);
}

#[test]
fn definite_expiry() {
    let rule = Some("R13 definite answers");
    let refused = Conclusion::Refused(crate::message::RefusalReason::Expired);
    for conclusion in [&Conclusion::Expired, &refused] {
        let mut feed = Feed::default();
        assert_eq!(feed.concludes(conclusion, None, 5), rule, "{conclusion:?}");
        feed.close_below(t(6));
        assert_eq!(feed.concludes(conclusion, None, 5), None, "{conclusion:?}");
    }

    let mut feed = Feed::default();
    feed.sees_call(&commit_call(1, 1, t(5)));
    assert_eq!(feed.commits_members(), None);
    feed.close_below(t(6));
    assert_eq!(feed.ends_call(1, &Conclusion::Expired), None);
    assert_eq!(feed.ends_call(1, &refused), rule, "already committed");
}

#[test]
fn bounded() {
    let load = |count| Event::Load {
        node: C1,
        count,
        limit: 2,
    };
    assert_eq!(Feed::default().see(&load(2)), None);
    assert_eq!(Feed::default().see(&load(3)), Some("R14 bounded everything"));
}

#[test]
fn atomicity() {
    assert_eq!(Feed::decided(Decision::Commit).sees_commit(false, 1), None);
    assert_eq!(Feed::decided(abort()).sees_commit(false, 1), Some("atomicity"));
    assert_eq!(Feed::default().sees_commit(false, 1), Some("atomicity"));
}

#[test]
fn conservation() {
    let settled = |balance| Event::Settled {
        at: 0,
        balance,
        expected: 5,
    };
    assert_eq!(Feed::default().see(&settled(5)), None);
    assert_eq!(Feed::default().see(&settled(6)), Some("conservation"));
    let overdrawn = Feed::decided(Decision::Commit).sees_commit(false, -1);
    assert_eq!(overdrawn, Some("conservation"));
}

#[test]
fn progress() {
    let what = "p1 waits".to_owned();
    assert_eq!(Feed::default().see(&Event::Stuck { what }), Some("progress"));
}
