//! Every message and record round-trips, and malformed ones are refused.

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use prost::Message as _;
use unanimo_core::access::SerialNumber;
use unanimo_core::attempt::{Attempt, Standing};
use unanimo_core::registration::RegistrationPurpose;
use unanimo_core::table::{
    Addresses, AuditEntry, ClusterIdentity, Command, DecisionRecord, Horizon, KeyBinding, KeySlot, Level,
    Proposal, RegistryEntry, Revocation, Setting, Witness,
};
use unanimo_core::{
    AbortReason, Branch, Cause, ClientId, ClusterId, Decision, Finish, Generation, IdempotencyKey, Members,
    Operation, Output, ParticipantId, Position, Prepared, PromiseState, Reason, Receipt, Record, RequestHash,
    Results, Timestamp, TransactionId, Vote,
};
use unanimo_proto::storage::{
    Bookmark, Extent, decode_binding, decode_bookmark, decode_commands, decode_decision_record,
    decode_finished_branch, decode_participant_record, decode_registration, decode_shared_promise,
    encode_binding, encode_bookmark, encode_commands, encode_decision_record, encode_finished_branch,
    encode_participant_record, encode_registration, encode_shared_promise,
};
use unanimo_proto::{
    AbortMessage, CommitMessage, ErrorReason, Inquiry, InquiryAnswer, MalformedMessage, Outcome,
    ParticipantAnswer, ParticipantCall, ParticipantMessage, ParticipantReply, PrepareMessage, PrepareVote,
    RegisterMessage, decode_members, encode_members, encode_names, receipts_from_wire, receipts_to_wire, v1,
};
use unanimo_trace::TraceContext;

const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

fn participant() -> impl Strategy<Value = ParticipantId> {
    "[a-z0-9][a-z0-9._-]{0,63}".prop_map(|name| ParticipantId::new(&name).unwrap())
}

fn members() -> impl Strategy<Value = Members> {
    prop::collection::btree_set(participant(), 1..5).prop_map(Members::from_iter)
}

fn transaction() -> impl Strategy<Value = TransactionId> {
    (any::<u64>(), any::<u128>())
        .prop_map(|(at, random)| TransactionId::new(Timestamp::from_unix_ms(at), random))
}

/// One of two values most of the time, so that some calls share fields and others do not.
fn one_of_few<T: Clone + std::fmt::Debug>(
    value: impl Strategy<Value = T>,
    few: [T; 2],
) -> impl Strategy<Value = T> {
    let [one, other] = few;
    prop_oneof![3 => Just(one), 3 => Just(other), 1 => value]
}

fn call() -> impl Strategy<Value = ParticipantCall> {
    let [shop, bank]: [ClusterId; 2] = ["shop", "bank"].map(|name| name.parse().unwrap());
    let [a, b]: [ParticipantId; 2] = ["a", "b"].map(|name| name.parse().unwrap());
    let both = Members::from([a.clone(), b.clone()]);
    let lists = one_of_few(members(), [both.clone(), both]);
    let envelope = (
        any::<bool>(),
        one_of_few(participant(), [a, b]),
        0..3_u64,
        prop::option::weighted(0.5, Just(1)),
    );
    let message = (
        0..3,
        transaction(),
        hash(),
        lists,
        prop::option::of(any::<Vec<u8>>()),
        any::<u32>(),
    );
    (envelope, message).prop_map(move |((in_bank, participant, epoch, watermark), message)| {
        let watermark = watermark.map(|at| TransactionId::new(Timestamp::from_unix_ms(at), 0));
        let (kind, transaction, request_hash, mut members, operation, remaining) = message;
        let message = match kind {
            0 => ParticipantMessage::Commit(CommitMessage {
                transaction,
                participant,
                request_hash,
                epoch,
                watermark,
                wants_notice: in_bank,
            }),
            1 => ParticipantMessage::Abort(AbortMessage {
                transaction,
                participant,
                epoch,
                watermark,
            }),
            _ => {
                if !members.contains(&participant) {
                    members.insert(participant.clone());
                }
                let operation = operation.map(Operation::new);
                let remaining = std::time::Duration::from_millis(u64::from(remaining));
                ParticipantMessage::Prepare(Box::new(PrepareMessage {
                    transaction,
                    participant,
                    members,
                    request_hash,
                    receipt: operation.is_none().then(|| receipt(epoch)),
                    operation,
                    remaining,
                    epoch,
                    watermark,
                }))
            }
        };
        ParticipantCall {
            cluster: if in_bank { bank.clone() } else { shop.clone() },
            message,
            trace: TraceContext::parse(if in_bank { TRACE } else { "" }, "bank=1"),
        }
    })
}

fn answer() -> impl Strategy<Value = ParticipantAnswer> {
    let cluster: ClusterId = "shop".parse().unwrap();
    let names: [ParticipantId; 2] = ["a", "b"].map(|name| name.parse().unwrap());
    let witness = (0..3_u64, any::<u64>()).prop_map(|(generation, position)| Witness {
        generation: Generation(generation),
        position: Position(position),
    });
    (
        one_of_few(participant(), names),
        0..7,
        witness,
        promise(),
        (yes(), no_reason()),
        proptest::option::of(".{0,20}"),
    )
        .prop_map(
            move |(participant, kind, witness, promise, (yes, reason), holder)| {
                let voted = |vote, witness, promise| {
                    ParticipantReply::Voted(PrepareVote {
                        holder: holder.filter(|_| Vote::is_yes(&vote)),
                        vote,
                        witness,
                        promise,
                    })
                };
                let reply = match kind {
                    0 => voted(yes, Some(witness), promise),
                    1 => voted(Vote::ReadOnly, None, None),
                    2 => voted(Vote::No { reason }, None, None),
                    3 => ParticipantReply::Committed {
                        reached: Some(witness),
                    },
                    4 => ParticipantReply::Committed { reached: None },
                    5 => ParticipantReply::Applied,
                    _ => ParticipantReply::Aborted,
                };
                ParticipantAnswer {
                    cluster: cluster.clone(),
                    participant,
                    reply,
                }
            },
        )
}

fn promise() -> impl Strategy<Value = Option<PromiseState>> {
    let states = [None, Some(PromiseState::InDoubt), Some(PromiseState::Committed)];
    prop::sample::select(states.to_vec())
}

fn hash() -> impl Strategy<Value = RequestHash> {
    any::<[u8; 32]>().prop_map(RequestHash::from_bytes)
}

/// Often empty, which is not the same as none.
fn output() -> impl Strategy<Value = Output> {
    prop::collection::vec(any::<u8>(), 0..3).prop_map(Output::new)
}

fn results() -> impl Strategy<Value = Results> {
    prop::collection::btree_map(participant(), output(), 0..3)
}

fn yes() -> impl Strategy<Value = Vote> {
    prop::option::of(output()).prop_map(Vote::promising)
}

/// Some texts imply another cause than the one that is given.
fn reason_text() -> impl Strategy<Value = String> {
    "(busy: )?.{0,20}"
}

fn refusal() -> impl Strategy<Value = Reason> {
    prop_oneof![
        reason_text().prop_map(|text| Reason::new(Cause::Refused, text)),
        (reason_text(), output()).prop_map(|(text, value)| Reason::refused_with(text, value)),
    ]
}

fn no_reason() -> impl Strategy<Value = Reason> {
    let cause = prop::sample::select(Cause::ALL.to_vec());
    prop_oneof![
        refusal(),
        (cause, reason_text()).prop_map(|(cause, text)| Reason::new(cause, text))
    ]
}

fn attempt() -> impl Strategy<Value = Attempt> {
    let vote = prop_oneof![yes(), refusal().prop_map(Vote::from)];
    // An initiator may refuse before it has called anybody.
    let members = prop_oneof![members(), Just(Members::new())];
    let interactive = (members, vote).prop_map(|(members, vote)| Attempt::Interactive { members, vote });
    prop_oneof![Just(Attempt::Only), Just(Attempt::OneShot), interactive]
}

fn reason() -> impl Strategy<Value = AbortReason> {
    prop_oneof![
        (participant(), no_reason())
            .prop_map(|(participant, reason)| AbortReason::VotedNo { participant, reason }),
        members().prop_map(|missing| AbortReason::DeadlinePassed { missing }),
        Just(AbortReason::Requested),
        Just(AbortReason::Presumed),
    ]
}

fn decision() -> impl Strategy<Value = Decision> {
    prop_oneof![Just(Decision::Commit), reason().prop_map(Decision::Abort)]
}

fn witness() -> impl Strategy<Value = Witness> {
    (any::<u64>(), any::<u64>()).prop_map(|(generation, position)| Witness {
        generation: Generation(generation),
        position: Position(position),
    })
}

fn registration() -> impl Strategy<Value = RegistryEntry> {
    let address = || ("[a-z.]{1,20}", 1_u16..).prop_map(|(host, port)| format!("{host}:{port}"));
    let addresses = prop_oneof![
        address().prop_map(Addresses::One),
        prop::collection::btree_set(address(), 1..5).prop_map(Addresses::Shared),
    ];
    (addresses, witness()).prop_map(|(addresses, witness)| RegistryEntry { addresses, witness })
}

fn command() -> impl Strategy<Value = Command> {
    let decide = (
        transaction(),
        (decision(), results()),
        hash(),
        members(),
        members(),
        participant(),
        witness(),
        any::<u64>(),
    )
        .prop_map(
            |(
                transaction,
                (decision, results),
                request_hash,
                members,
                unacknowledged,
                voter,
                witness,
                at,
            )| {
                Command::Decide(Proposal {
                    transaction,
                    decision,
                    request_hash,
                    members,
                    unacknowledged,
                    witnesses: [(voter, witness)].into(),
                    decided_at: Timestamp::from_unix_ms(at),
                    results,
                })
            },
        );
    let acknowledge = (
        prop::collection::vec(transaction(), 1..4),
        members(),
        prop::option::of((participant(), witness())),
    )
        .prop_map(|(transactions, participants, reached)| Command::Acknowledge {
            transactions,
            participants,
            witnesses: reached.into_iter().collect(),
        });
    let register =
        (participant(), registration()).prop_map(|(participant, registration)| Command::Register {
            participant,
            registration,
        });
    let horizon = (any::<u64>(), transaction()).prop_map(|(time, watermark)| Horizon {
        time: Timestamp::from_unix_ms(time),
        watermark,
    });
    let forget =
        prop::collection::vec(transaction(), 0..4).prop_map(|transactions| Command::Forget { transactions });
    let bind = (key(), binding(), prop::option::of(transaction()))
        .prop_map(|(key, binding, after)| Command::Bind { key, binding, after });
    let slot = (key(), prop::option::of(client())).prop_map(|(key, client)| KeySlot { key, client });
    let release =
        prop::collection::vec((slot, transaction()), 0..4).prop_map(|keys| Command::Release { keys });
    prop_oneof![
        decide,
        acknowledge,
        register,
        horizon.prop_map(Command::Advance),
        forget,
        bind,
        release,
        setting().prop_map(Command::Configure),
        participant().prop_map(|participant| Command::Unregister { participant }),
        audit_entry().prop_map(Command::Audit),
        (serial(), prop::option::of(serial()), any::<u64>()).prop_map(|(serial, by, expires)| {
            let expires = Timestamp::from_unix_ms(expires);
            let revocation = Revocation { expires, by };
            Command::Revoke { serial, revocation }
        }),
    ]
}

fn serial() -> impl Strategy<Value = SerialNumber> {
    any::<u64>().prop_map(|serial| format!("{serial:x}").parse().unwrap())
}

fn client() -> impl Strategy<Value = ClientId> {
    participant().prop_map(|name| ClientId::new(name.as_str()).unwrap())
}

fn binding() -> impl Strategy<Value = KeyBinding> {
    let others = prop::collection::btree_set(client(), 0..3);
    let holder = prop::option::of(any::<[u8; 16]>().prop_map(unanimo_core::table::HolderId));
    let parts = (
        transaction(),
        hash(),
        prop::option::of(client()),
        holder,
        others,
        attempt(),
    );
    parts.prop_map(
        |(transaction, request_hash, owner, holder, others, attempt)| KeyBinding {
            holder,
            transaction,
            request_hash,
            owner,
            others,
            attempt,
        },
    )
}

fn audit_entry() -> impl Strategy<Value = AuditEntry> {
    let text = || "[ -~]{0,100}";
    let numbers = (any::<u64>(), any::<u64>(), any::<u64>());
    (numbers, text(), text(), prop::option::of(text())).prop_map(
        |((time, number, node), caller, command, failure)| AuditEntry {
            time: Timestamp::from_unix_ms(time),
            number,
            caller,
            node,
            command,
            failure,
        },
    )
}

fn identity() -> impl Strategy<Value = ClusterIdentity> {
    any::<u128>().prop_map(ClusterIdentity::from_u128)
}

fn window() -> impl Strategy<Value = Duration> {
    any::<u64>().prop_map(Duration::from_millis)
}

fn setting() -> impl Strategy<Value = Setting> {
    let level = (any::<u32>(), identity(), window()).prop_map(|(level, identity, window)| Setting::Level {
        level: Level(level),
        identity,
        window,
    });
    prop_oneof![
        level,
        window().prop_map(Setting::Window),
        (identity(), any::<u64>()).prop_map(|(identity, accepted)| Setting::Predecessor {
            identity,
            accepted: Timestamp::from_unix_ms(accepted)
        }),
    ]
}

fn key() -> impl Strategy<Value = IdempotencyKey> {
    "[ -~]{1,128}".prop_map(|key| IdempotencyKey::new(&key).unwrap())
}

fn record() -> impl Strategy<Value = Record> {
    let started = any::<u64>().prop_map(|generation| Record::Started {
        cluster: ClusterId::new("demo").unwrap(),
        generation: Generation(generation),
    });
    let prepared = (
        transaction(),
        members(),
        hash(),
        (any::<Vec<u8>>(), prop::option::of(output())),
        any::<u64>(),
        any::<u64>(),
    )
        .prop_map(
            |(transaction, members, request_hash, (redo, result), deadline, prepared_at)| {
                let prepared = Prepared {
                    cluster: ClusterId::new("demo").unwrap(),
                    members,
                    request_hash,
                    redo: Bytes::from(redo),
                    deadline: Timestamp::from_unix_ms(deadline),
                    prepared_at: Timestamp::from_unix_ms(prepared_at),
                    result,
                };
                Record::Prepared(transaction, prepared)
            },
        );
    let committed = (transaction(), hash()).prop_map(|(transaction, request_hash)| Record::Committed {
        transaction,
        request_hash,
    });
    let aborted = (transaction(), no_reason())
        .prop_map(|(transaction, reason)| Record::Aborted { transaction, reason });
    let registered =
        (any::<u64>(), prop::option::of(identity())).prop_map(|(generation, identity)| Record::Registered {
            generation: Generation(generation),
            identity,
        });
    let closed = (any::<u64>(), prop::option::of(identity()), transaction()).prop_map(
        |(generation, identity, below)| Record::Closed {
            cluster: ClusterId::new("demo").unwrap(),
            generation: Generation(generation),
            identity,
            below,
        },
    );
    prop_oneof![started, registered, closed, prepared, committed, aborted]
}

proptest! {
    #[test]
    fn commands_round_trip(commands in prop::collection::vec(command(), 0..8)) {
        prop_assert_eq!(decode_commands(encode_commands(&commands)).unwrap(), commands);
    }

    #[test]
    fn bindings_round_trip_and_ownerless_bindings_have_a_stable_encoding(binding in binding()) {
        prop_assert_eq!(&decode_binding(&encode_binding(&binding)).unwrap(), &binding);
        let unowned = KeyBinding { owner: None, holder: None, others: Default::default(), attempt: Attempt::Only, ..binding };
        // Fields 1 and 2: an id of 16 bytes, and a hash of 32.
        let id = unowned.transaction.as_u128().to_be_bytes();
        let stored = [&[0x0a, 16][..], &id, &[0x12, 32], unowned.request_hash.as_bytes()].concat();
        prop_assert_eq!(&encode_binding(&unowned), &stored);
        prop_assert_eq!(decode_binding(&stored).unwrap(), unowned);
    }

    #[test]
    fn decision_records_round_trip(
        decision in decision(), results in results(), request_hash in hash(), members in members(), at in any::<[u64; 2]>()
    ) {
        let [decided_at, recorded] = at.map(Timestamp::from_unix_ms);
        let unacknowledged = members.iter().skip(1).cloned().collect();
        let record = DecisionRecord { decision, request_hash, members, unacknowledged, decided_at, recorded, results };
        prop_assert_eq!(decode_decision_record(&encode_decision_record(&record)).unwrap(), record);
    }

    #[test]
    fn registrations_round_trip(registration in registration()) {
        prop_assert_eq!(decode_registration(&encode_registration(&registration)).unwrap(), registration);
    }

    #[test]
    fn participant_records_round_trip(record in record(), owner in participant()) {
        let (found, read) = decode_participant_record(&encode_participant_record(&owner, &record)).unwrap();
        prop_assert_eq!(found, matches!(record, Record::Started { .. } | Record::Closed { .. }).then_some(owner));
        prop_assert_eq!(read, record);
    }

    #[test]
    fn shared_promises_are_prepared_records_with_an_optional_identity(
        record in record(), owner in participant(), identity in prop::option::of(identity())
    ) {
        let plain = decode_shared_promise(&encode_participant_record(&owner, &record));
        if let Record::Prepared(transaction, prepared) = &record {
            prop_assert_eq!(plain.unwrap(), (prepared.clone(), None));
            let shared = encode_shared_promise(*transaction, prepared, identity);
            prop_assert_eq!(decode_shared_promise(&shared).unwrap(), (prepared.clone(), identity));
            prop_assert_eq!(decode_participant_record(&shared).unwrap().1, record);
        } else {
            prop_assert!(plain.is_err());
        }
    }

    #[test]
    fn finished_branches_round_trip(transaction in transaction(), request_hash in hash(), reason in no_reason()) {
        for finish in [Finish::Committed { request_hash }, Finish::Aborted { reason }] {
            let branch = Branch::finished(transaction, finish);
            let bytes = encode_finished_branch(&branch).unwrap();
            prop_assert_eq!(decode_finished_branch(transaction, &bytes).unwrap(), branch);
        }
        let read_only = Branch::finished(transaction, Finish::ReadOnly { request_hash });
        for unrecorded in [read_only, Branch::unknown(transaction)] {
            prop_assert!(encode_finished_branch(&unrecorded).is_none());
        }
    }

    #[test]
    fn bookmarks_round_trip(
        participant in participant(), transaction in transaction(), position in 1..u64::MAX, registration_position in any::<Option<u64>>(),
        closed in prop::option::of((transaction(), any::<u64>())), promises in any::<Vec<u64>>(), identity in prop::option::of(identity()),
        ends in prop::collection::vec((any::<u64>(), any::<u64>(), transaction()), 0..5), numbers in any::<[u64; 3]>()
    ) {
        let [generation, read_from, released] = numbers;
        let ends = ends.into_iter().map(|(first, count, highest)| Extent { first: Position(first), count, highest });
        let bookmark = Bookmark {
            cluster: "shop".parse().unwrap(),
            participant,
            position: Position(position),
            transaction,
            generation: Generation(generation),
            identity,
            registration_position: registration_position.map(Position),
            closed: closed.map(|(below, position)| (below, Position(position))),
            read_from: Position(read_from),
            promises: promises.into_iter().map(Position).collect(),
            ends: ends.collect(),
            released: Position(released),
        };
        prop_assert_eq!(&decode_bookmark(&encode_bookmark(&bookmark)).unwrap(), &bookmark);
        let without_position = Bookmark { position: Position(0), ..bookmark };
        prop_assert!(decode_bookmark(&encode_bookmark(&without_position)).is_err());
    }

    #[test]
    fn prepares_and_votes_round_trip(
        transaction in transaction(), members in members(), request_hash in hash(),
        operation in prop::option::of(any::<Vec<u8>>()), remaining in any::<u32>(), epoch in any::<u64>(),
        witness in witness(), promise in promise(), yes in yes(), reason in no_reason(), watermark in prop::option::of(transaction())
    ) {
        let cluster = ClusterId::new("demo").unwrap();
        let participant = members.first().unwrap().clone();
        let remaining = std::time::Duration::from_millis(u64::from(remaining));
        let operation = operation.map(Operation::new);
        let receipt = operation.is_none().then(|| receipt(epoch));
        let message = PrepareMessage { transaction, participant, members, request_hash, operation, receipt, remaining, epoch, watermark };
        prop_assert_eq!(&PrepareMessage::try_from(message.to_wire(&cluster)).unwrap(), &message);
        let votes = [(yes, Some(witness), promise), (Vote::ReadOnly, None, None), (Vote::No { reason }, None, None)];
        for (vote, witness, promise) in votes {
            let vote = PrepareVote { vote, witness, promise, holder: None };
            let wire = vote.to_wire(&cluster, &message.participant, transaction);
            let answer = ParticipantAnswer {
                cluster: cluster.clone(),
                participant: message.participant.clone(),
                reply: ParticipantReply::Voted(vote),
            };
            prop_assert_eq!(ParticipantAnswer::of_vote(wire.clone(), transaction).unwrap(), answer);
            let other = TransactionId::new(Timestamp::from_unix_ms(1), 7);
            let about_another = matches!(ParticipantAnswer::of_vote(wire, other), Err(MalformedMessage::OfAnother { .. }));
            prop_assert!(about_another);
        }
    }

    #[test]
    fn batched_calls_and_answers_round_trip(
        calls in prop::collection::vec(call(), 0..20), replies in prop::collection::vec(answer(), 0..20)
    ) {
        let calls: Vec<_> = (1..).zip(calls).collect();
        let read = unanimo_proto::calls_from_wire(unanimo_proto::calls_to_wire(calls.clone()));
        let read: Vec<_> = read.into_iter().map(|(number, call)| (number, call.unwrap())).collect();
        prop_assert_eq!(read, calls);
        let answers: Vec<_> = (1..).zip(replies.into_iter().map(Ok)).collect();
        let read = unanimo_proto::answers_from_wire(unanimo_proto::answers_to_wire(answers.clone()));
        prop_assert_eq!(format!("{read:?}"), format!("{answers:?}"));
    }

    #[test]
    fn decisions_for_members_round_trip(
        transaction in transaction(), participant in participant(), request_hash in hash(), epoch in any::<u64>(),
        watermark in prop::option::of(transaction()),
    ) {
        let cluster = ClusterId::new("bank").unwrap();
        let commit = CommitMessage { transaction, participant: participant.clone(), request_hash, epoch, watermark, wants_notice: false };
        prop_assert_eq!(CommitMessage::try_from(commit.to_wire(&cluster)).unwrap(), commit);
        let abort = AbortMessage { transaction, participant, epoch, watermark };
        prop_assert_eq!(AbortMessage::try_from(abort.to_wire(&cluster)).unwrap(), abort);
    }

    #[test]
    fn outcomes_and_answers_round_trip(decision in decision(), transaction in transaction()) {
        let outcome = Outcome(decision.clone());
        prop_assert_eq!(Outcome::try_from(Some(v1::Outcome::from(outcome.clone()))).unwrap(), outcome);
        let refused = |reason| InquiryAnswer::Refused { reason, message: "ghost never registered".to_owned() };
        for answer in [
            InquiryAnswer::Decided(decision),
            InquiryAnswer::Undecided,
            refused(Some(ErrorReason::UnknownParticipant)),
            refused(None),
        ] {
            let read: (TransactionId, InquiryAnswer) = answer.clone().to_wire(transaction).try_into().unwrap();
            prop_assert_eq!(read, (transaction, answer));
        }
    }

    #[test]
    fn results_and_the_states_of_keys_round_trip(results in results(), attempt in attempt(), decision in decision()) {
        prop_assert_eq!(v1::Outcome::committed(&results, None).results().unwrap(), results);
        let own = match &attempt {
            Attempt::Interactive { vote, .. } if decision.is_commit() || !vote.is_yes() => vote.clone(),
            _ => Vote::Yes,
        };
        let state = v1::KeyState::of(&attempt, &decision);
        prop_assert_eq!(v1::KeyState::parse(Some(state)), (attempt.standing(&decision), own));
        prop_assert_eq!(v1::KeyState::parse(None), (Standing::Final, Vote::Yes));
    }

    #[test]
    fn inquiries_and_registrations_on_the_wire_round_trip(
        transaction in transaction(), request_hash in hash(), members in members(), registration in registration()
    ) {
        let cluster = ClusterId::new("demo").unwrap();
        let inquirer = members.last().unwrap().clone();
        let inquiry = Inquiry { transaction, request_hash, members };
        prop_assert_eq!(Inquiry::from_wire(inquiry.clone().into(), &inquirer).unwrap(), inquiry);
        let registering = RegisterMessage { participant: inquirer, registration, purpose: RegistrationPurpose::Start };
        let renewal = RegisterMessage { purpose: RegistrationPurpose::Renewal, ..registering.clone() };
        prop_assert_eq!(RegisterMessage::try_from(renewal.to_wire(&cluster)).unwrap(), renewal);
        let wire = registering.to_wire(&cluster);
        prop_assert_eq!(RegisterMessage::try_from(wire).unwrap(), registering);
    }

    #[test]
    fn random_bytes_never_cause_a_panic(noise in any::<Vec<u8>>()) {
        let _ = decode_commands(Bytes::from(noise.clone()));
        let _ = decode_decision_record(&noise);
        let _ = decode_registration(&noise);
        let _ = decode_participant_record(&noise);
    }
}

/// A field of less than 128 bytes.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2, bytes.len() as u8], bytes].concat()
}

/// A decision record with a No of `a`, whose fields after the text are `rest`.
fn stored_abort(text: &str, rest: &[u8]) -> Vec<u8> {
    let no = [&field(1, b"a")[..], &field(2, text.as_bytes()), rest].concat();
    let (members, decision) = (field(1, b"a"), field(2, &field(1, &no)));
    [
        field(2, &[7; 32]),
        field(3, &members),
        field(4, &members),
        field(6, &decision),
    ]
    .concat()
}

/// The No in such a record.
fn read_abort(stored: &[u8]) -> Reason {
    match decode_decision_record(stored).unwrap().decision {
        Decision::Abort(AbortReason::VotedNo { reason, .. }) => reason,
        other => panic!("{other}"),
    }
}

#[test]
fn a_record_without_a_cause_gets_it_from_its_text() {
    for (text, cause) in [
        ("insufficient funds", Cause::Refused),
        ("busy: a lock", Cause::Busy),
        ("this participant never saw its operation", Cause::WorkLost),
    ] {
        assert_eq!(read_abort(&stored_abort(text, &[])), Reason::new(cause, text));
    }
}

#[test]
fn an_unknown_cause_is_a_failure_without_a_value() {
    let failed = Reason::failed("busy: or not");
    let rest = [&[3 << 3, 99][..], &field(4, b"7")].concat();
    assert_eq!(read_abort(&stored_abort(&failed, &rest)), failed);
    let no = v1::prepare_reply::No {
        reason: failed.to_string(),
        cause: 99,
        value: Some("7".into()),
    };
    assert_eq!(Reason::from(no), failed);
}

#[test]
fn a_missing_field_is_refused_with_its_name() {
    let errors = [
        decode_decision_record(&[]).unwrap_err().to_string(),
        decode_participant_record(&[]).unwrap_err().to_string(),
        Outcome::try_from(None).unwrap_err().to_string(),
        Outcome::try_from(Some(v1::Outcome { outcome: None }))
            .unwrap_err()
            .to_string(),
        <(TransactionId, InquiryAnswer)>::try_from(v1::InquiryAnswer {
            transaction: "018bcfe5-687b-7fff-bfff-ffffffffffff".to_owned(),
            answer: None,
        })
        .unwrap_err()
        .to_string(),
    ];
    for text in errors {
        assert!(text.contains("is missing"), "{text}");
    }
    // A batch may be empty.
    assert_eq!(decode_commands(Bytes::new()).unwrap(), []);
}

#[test]
fn a_list_of_members_is_a_protobuf_message_in_any_order() {
    /// A Prepare as generated by another implementation.
    #[derive(Clone, PartialEq, prost::Message)]
    struct ForeignPrepare {
        #[prost(message, optional, tag = "4")]
        members: Option<v1::MemberList>,
    }
    let members = Members::from(["p2", "p1"].map(|name| ParticipantId::new(name).unwrap()));
    let ours = v1::PrepareRequest {
        members: Some(encode_members(&members)),
        ..v1::PrepareRequest::default()
    };
    let theirs = ForeignPrepare::decode(ours.encode_to_vec().as_slice()).unwrap();
    assert_eq!(theirs.members.unwrap().names, ["p1", "p2"]);
    for names in [["p2", "p1"], ["p1", "p2"], ["p2", "p1"]] {
        let read = decode_members("members", Some(encode_names(names)).as_ref()).unwrap();
        assert_eq!(read, members);
        assert_eq!(
            encode_members(&read),
            encode_names(["p1", "p2"]),
            "names are encoded in sorted order"
        );
    }
}

#[test]
fn a_malformed_list_of_members_is_refused_with_the_name_of_the_field() {
    let refused = |encoded: Option<Bytes>| {
        decode_members("members", encoded.as_ref())
            .unwrap_err()
            .to_string()
    };
    assert_eq!(refused(None), "field members is missing");
    assert_eq!(refused(Some(encode_names([]))), "members is empty");
    assert_eq!(
        refused(Some(encode_names(["p1", "p1"]))),
        "p1 is named twice in members"
    );
    let garbage = refused(Some(Bytes::from_static(b"\x0a\x05p1")));
    assert!(
        garbage.starts_with("field members is not a list of members"),
        "{garbage}"
    );
    // Field 1 of a command is reserved, so this one has no kind.
    let reserved = decode_commands(Bytes::from_static(&[0x0a, 2, 0x0a, 0])).unwrap_err();
    assert!(
        reserved.to_string().contains("field command is missing"),
        "{reserved}"
    );
    let record = unanimo_proto::internal::DecisionRecord {
        decision: Some(unanimo_proto::internal::Decision {
            decision: Some(unanimo_proto::internal::decision::Decision::Commit(
                unanimo_proto::internal::decision::Commit {},
            )),
        }),
        request_hash: vec![1; 32].into(),
        ..unanimo_proto::internal::DecisionRecord::default()
    };
    let refused = decode_decision_record(&record.encode_to_vec()).unwrap_err();
    assert!(
        refused.to_string().contains("field members is missing"),
        "{refused}"
    );
}

#[test]
fn a_prepare_for_a_participant_that_is_not_a_member_is_refused() {
    let cluster = ClusterId::new("demo").unwrap();
    let names = |names: &[&str]| -> Members {
        names
            .iter()
            .map(|name| ParticipantId::new(name).unwrap())
            .collect()
    };
    let message = PrepareMessage {
        transaction: TransactionId::new(Timestamp::from_unix_ms(1), 2),
        participant: ParticipantId::new("c").unwrap(),
        members: names(&["a", "b"]),
        request_hash: RequestHash::from_bytes([0; 32]),
        operation: None,
        receipt: None,
        remaining: std::time::Duration::ZERO,
        epoch: 1,
        watermark: None,
    };
    let error = PrepareMessage::try_from(message.to_wire(&cluster)).unwrap_err();
    assert!(
        error.to_string().contains("c is not among the members"),
        "{error}"
    );
    let mut repeated = message.to_wire(&cluster);
    repeated.members = Some(encode_names(["c", "c"]));
    assert!(
        PrepareMessage::try_from(repeated)
            .unwrap_err()
            .to_string()
            .contains("named twice")
    );
    let mut short = message.to_wire(&cluster);
    short.members = Some(encode_names(["a", "b", "c"]));
    short.request_hash = vec![1; 31].into();
    assert!(
        PrepareMessage::try_from(short)
            .unwrap_err()
            .to_string()
            .contains("31 bytes")
    );
}

fn receipt(generation: u64) -> Box<Receipt> {
    let calls = [("1", 2), ("3.1", 1)].map(|(call, operations)| (call.parse().unwrap(), operations));
    Box::new(Receipt {
        generation: Generation(generation),
        calls: calls.into(),
    })
}

#[test]
fn receipts_need_a_member_and_call_numbers() {
    let [a, b] = ["a", "b"].map(|name| ParticipantId::new(name).unwrap());
    let receipts = [(a.clone(), *receipt(7))].into();
    let (mut wire, members) = (receipts_to_wire(&receipts), Members::from([a]));
    assert_eq!(receipts_from_wire(&wire, &members), Ok(receipts));
    let error = receipts_from_wire(&wire, &[b].into()).unwrap_err();
    assert!(
        error.to_string().contains("a is not among the members"),
        "{error}"
    );
    wire.get_mut("a").unwrap().calls[0].number.clear();
    let error = receipts_from_wire(&wire, &members).unwrap_err();
    assert!(error.to_string().contains("a call's number"), "{error}");
}
