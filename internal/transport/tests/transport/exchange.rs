//! Calls multiplexed on one stream: each call gets its own answer, independently of the others.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;
use tonic::{Code, Status};
use unanimo_core::table::Witness;
use unanimo_core::{
    Generation, Operation, Output, Position, Reason, RequestHash, Timestamp, TransactionId, Vote,
};
use unanimo_proto::v1::participant_call::{Call, Envelope};
use unanimo_proto::{
    CommitMessage, ErrorReason, MalformedMessage, ParticipantAnswer, ParticipantCall, ParticipantMessage,
    ParticipantReply, PrepareMessage, PrepareVote, reason_of, refusal, retry_after, v1, with_retry_after,
};
use unanimo_transport::MAX_MESSAGE_BYTES;
use unanimo_transport::exchange::{
    Exchange as _, Listener, MAX_PENDING, NoticeHandler, Participants, Responder, StreamClient, answer,
    answer_later,
};

/// Timeout of each step, after which the test fails.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A server without a network, with a record of received calls.
#[derive(Clone)]
struct TestServer {
    /// The number of calls and bytes of each message.
    messages: Arc<Mutex<Vec<(usize, usize)>>>,
    streams: Arc<AtomicUsize>,
    /// Each answer takes a permit.
    may_answer: Arc<Semaphore>,
    stopping: watch::Sender<bool>,
}

impl TestServer {
    fn new(answers: usize) -> Self {
        Self {
            messages: Arc::default(),
            streams: Arc::default(),
            may_answer: Arc::new(Semaphore::new(answers)),
            stopping: watch::Sender::new(false),
        }
    }

    fn client(&self) -> Arc<StreamClient<Participants>> {
        Arc::new(self.new_client())
    }

    fn new_client(&self) -> StreamClient<Participants> {
        let this = self.clone();
        StreamClient::new(move |calls| {
            let this = this.clone();
            this.streams.fetch_add(1, Ordering::SeqCst);
            async move {
                let messages = Arc::clone(&this.messages);
                let calls = calls.map(move |calls: v1::ParticipantCalls| {
                    let bytes = prost::Message::encoded_len(&calls);
                    messages.lock().unwrap().push((calls.calls.len(), bytes));
                    Ok(calls)
                });
                let mut stopping = this.stopping.subscribe();
                let stopping = async move { _ = stopping.wait_for(|stopping| *stopping).await };
                let handler = move |call| this.clone().execute(call);
                Ok(answer::<Participants, _, _>(calls, stopping, handler))
            }
            .boxed()
        })
    }

    async fn execute(self, call: ParticipantCall) -> Result<ParticipantAnswer, Status> {
        self.may_answer.acquire().await.unwrap().forget();
        match call.message {
            ParticipantMessage::Commit(message) if message.participant.as_str() == "refused" => Err(
                with_retry_after(ErrorReason::Overloaded, "too much", Duration::from_millis(70)),
            ),
            ParticipantMessage::Commit(message) => Ok(committed(&message)),
            ParticipantMessage::Prepare(_) | ParticipantMessage::Abort(_) => {
                Err(Status::internal("not used by this test"))
            }
        }
    }
}

/// A Commit whose number is in the transaction's id, and is returned as the position in the answer.
fn commit(number: u64) -> ParticipantCall {
    commit_at("stock", number)
}

fn commit_at(participant: &str, number: u64) -> ParticipantCall {
    let message = CommitMessage {
        transaction: TransactionId::new(Timestamp::from_unix_ms(number), 0),
        participant: participant.parse().unwrap(),
        request_hash: RequestHash::from_bytes([7; 32]),
        epoch: 1,
        watermark: None,
        wants_notice: false,
    };
    ParticipantCall {
        cluster: "test".parse().unwrap(),
        message: ParticipantMessage::Commit(message),
        trace: None,
    }
}

fn committed(message: &CommitMessage) -> ParticipantAnswer {
    let reached = Witness {
        generation: Generation(3),
        position: Position(message.transaction.timestamp().unix_ms()),
    };
    ParticipantAnswer {
        cluster: "test".parse().unwrap(),
        participant: message.participant.clone(),
        reply: ParticipantReply::Committed {
            reached: Some(reached),
        },
    }
}

fn prepare(operation: Vec<u8>) -> ParticipantCall {
    let message = PrepareMessage {
        transaction: TransactionId::new(Timestamp::from_unix_ms(1), 0),
        participant: "stock".parse().unwrap(),
        members: ["stock".parse().unwrap()].into(),
        request_hash: RequestHash::from_bytes([7; 32]),
        operation: Some(Operation::new(operation)),
        receipt: None,
        remaining: Duration::from_secs(1),
        epoch: 1,
        watermark: None,
    };
    ParticipantCall {
        cluster: "test".parse().unwrap(),
        message: ParticipantMessage::Prepare(Box::new(message)),
        trace: None,
    }
}

async fn no_unary_call(_: ParticipantCall) -> Result<ParticipantAnswer, Status> {
    panic!("unexpected unary fallback")
}

/// The number of the call that was answered.
fn number(answer: &ParticipantAnswer) -> u64 {
    match &answer.reply {
        ParticipantReply::Committed {
            reached: Some(reached),
        } => reached.position.0,
        other => panic!("{other:?}"),
    }
}

/// Makes a call, and returns the number in its answer.
async fn ask(client: Arc<StreamClient<Participants>>, call: u64) -> Result<u64, Status> {
    let called = client.call(|| commit(call), no_unary_call);
    Ok(number(&tokio::time::timeout(TIMEOUT, called).await.unwrap()?))
}

#[tokio::test]
async fn concurrent_calls_are_batched_and_each_gets_its_own_answer() {
    let server = TestServer::new(0);
    let client = server.client();
    let calls: Vec<_> = (0..1000)
        .map(|number| tokio::spawn(ask(Arc::clone(&client), number)))
        .collect();
    // The client sends all calls before the server answers the first.
    while server
        .messages
        .lock()
        .unwrap()
        .iter()
        .map(|(calls, _)| calls)
        .sum::<usize>()
        < 1000
    {
        tokio::task::yield_now().await;
    }
    server.may_answer.add_permits(1000);
    for (number, call) in calls.into_iter().enumerate() {
        assert_eq!(call.await.unwrap().unwrap(), number as u64);
    }
    let messages = server.messages.lock().unwrap().len();
    assert!(messages <= 10, "{messages} messages for a thousand calls");
    assert_eq!(server.streams.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_stream_returns_the_same_errors_as_a_unary_call() {
    let client = TestServer::new(1).client();
    let refused = client.call(|| commit_at("refused", 1), no_unary_call);
    let error = refused.await.unwrap_err();
    assert_eq!(reason_of(&error), Some(ErrorReason::Overloaded));
    assert_eq!(retry_after(&error), Some(Duration::from_millis(70)));
    assert_eq!(
        (error.code(), error.message()),
        (Code::ResourceExhausted, "too much")
    );
}

/// The answers to these calls, in order.
async fn answers(calls: v1::ParticipantCalls) -> Vec<Result<u64, Status>> {
    let server = TestServer::new(calls.calls.len());
    let handler = move |call| server.clone().execute(call);
    let answers = answer::<Participants, _, _>(stream::iter([Ok(calls)]), pending(), handler);
    let mut answers: Vec<_> = answers
        .map(|answers| Participants::unpack_answers(answers.unwrap()))
        .concat()
        .await;
    answers.sort_by_key(|(number, _)| *number);
    let answers = answers.into_iter();
    answers
        .map(|(_, answer)| answer.map(|answer| number(&answer)))
        .collect()
}

#[tokio::test]
async fn an_empty_call_is_refused_and_the_others_are_served() {
    let mut calls = Participants::pack_calls((1..4).map(|number| (number, commit(number))).collect());
    calls.calls[1].call = None;
    let [first, second, third] = &answers(calls).await[..] else {
        panic!("a call has no answer")
    };
    assert_eq!((first.as_ref().unwrap(), third.as_ref().unwrap()), (&1, &3));
    let refused = second.as_ref().unwrap_err();
    assert_eq!(reason_of(refused), Some(ErrorReason::Malformed));
    assert!(refused.message().contains("call is missing"), "{refused}");
}

#[tokio::test]
async fn a_malformed_envelope_is_not_replaced_by_the_previous() {
    let called = ["stock", "seats", "seats", "stock"];
    let called = called
        .iter()
        .zip(1..)
        .map(|(name, number)| (number, commit_at(name, number)));
    let mut calls = Participants::pack_calls(called.collect());
    let has_envelope = |call: &v1::ParticipantCall| call.envelope.is_some();
    let envelopes: Vec<_> = calls.calls.iter().map(has_envelope).collect();
    assert_eq!(
        envelopes,
        [true, true, false, true],
        "an envelope must be sent only when it changes"
    );
    calls.calls[1].envelope.as_mut().unwrap().participant = "No Name".to_owned();
    let [first, second, third, fourth] = &answers(calls).await[..] else {
        panic!("a call has no answer")
    };
    assert_eq!((first.as_ref().unwrap(), fourth.as_ref().unwrap()), (&1, &4));
    for (refused, why) in [(second, "No Name"), (third, "envelope is missing")] {
        let refused = refused.as_ref().unwrap_err();
        assert!(refused.message().contains(why), "{refused}");
    }
}

#[test]
fn a_malformed_prepare_invalidates_the_previous_member_list() {
    let calls = (1..4).map(|number| (number, prepare(vec![])));
    let mut calls = Participants::pack_calls(calls.collect());
    let prepares = calls.calls.iter_mut().map(|call| match &mut call.call {
        Some(Call::Prepare(prepare)) => prepare,
        other => panic!("{other:?}"),
    });
    let [first, second, third] = &mut prepares.collect::<Vec<_>>()[..] else {
        unreachable!("the batch has three calls")
    };
    assert!(second.members.is_none() && third.members.is_none(), "sent once");
    second.members = first.members.clone();
    // The envelope is parsed before the members.
    calls.calls[1].envelope = Some(Envelope::default());
    calls.calls[2].envelope = calls.calls[0].envelope.clone();
    let read = Participants::unpack_calls(calls);
    let [(1, Ok(_)), (2, Err(_)), (3, Err(last))] = &read[..] else {
        panic!("{read:?}")
    };
    assert_eq!(last, &MalformedMessage::Missing { field: "members" });
}

#[tokio::test]
async fn no_more_calls_are_accepted_while_4096_answers_are_unsent() {
    const LIMIT: usize = 4096;
    let taken = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&taken);
    let refuse = move |_, responder: Responder<Participants>| {
        counted.fetch_add(1, Ordering::SeqCst);
        responder.send(Err(Status::resource_exhausted("too much")));
    };
    let message = Participants::pack_calls((1..513).map(|number| (number, commit(number))).collect());
    let calls = stream::iter((0..100).map(move |_| Ok(message.clone())));
    let mut answers = answer_later::<Participants, _>(calls, pending(), LIMIT, refuse);
    let mut answered = 0;
    while let Some(message) = answers.next().await {
        answered += message.unwrap().answers.len();
        let waiting = taken.load(Ordering::SeqCst) - answered;
        assert!(waiting <= LIMIT, "{waiting} answers are unsent");
    }
    assert_eq!(answered, 51_200);
}

#[tokio::test]
async fn an_unreadable_answer_is_an_error_of_that_call_only() {
    let commits = (1..4).map(|number| match commit(number).message {
        ParticipantMessage::Commit(message) => (number, Ok(committed(&message))),
        _ => unreachable!("`commit` returns a Commit"),
    });
    let mut answers = Participants::pack_answers(commits.collect());
    assert!(answers.answers[1].sender.is_none(), "sent once");
    answers.answers[1].answer = None;
    let [(1, Ok(_)), (2, Err(error)), (3, Ok(last))] = &Participants::unpack_answers(answers.clone())[..]
    else {
        panic!("{answers:?}")
    };
    assert_eq!(number(last), 3);
    assert_eq!(
        (error.code(), reason_of(error)),
        (Code::Internal, None),
        "{error}"
    );
    answers.answers[0].sender = None;
    assert!(
        Participants::unpack_answers(answers)
            .iter()
            .all(|(_, answer)| answer.is_err())
    );
}

#[tokio::test]
async fn batches_of_large_calls_stay_below_the_message_limit() {
    let server = TestServer::new(100);
    let client = server.client();
    let large = |number: u8| client.call(move || prepare(vec![number; 200_000]), no_unary_call);
    let calls = (0..100).map(large);
    let answers = futures::future::join_all(calls).await;
    assert!(
        answers
            .iter()
            .all(|answer| answer.as_ref().unwrap_err().code() == Code::Internal)
    );
    let messages = server.messages.lock().unwrap().clone();
    assert_eq!(messages.iter().map(|(calls, _)| calls).sum::<usize>(), 100);
    let largest = messages.iter().map(|(_, bytes)| *bytes).max().unwrap();
    assert!(largest < MAX_MESSAGE_BYTES / 2, "{largest} bytes");
    assert!(messages.len() < 100, "no calls were batched");
}

#[tokio::test]
async fn pending_calls_fail_when_the_stream_breaks_and_the_next_call_opens_another() {
    let broken = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&broken);
    let server = TestServer::new(1);
    let healthy_client = server.client();
    let client: StreamClient<Participants> = StreamClient::new(move |mut calls| {
        let first = counted.fetch_add(1, Ordering::SeqCst) == 0;
        async move {
            if !first {
                return Err(refusal(ErrorReason::ShuttingDown, "going"));
            }
            // Breaks once three calls have been sent.
            let mut seen = 0;
            while seen < 3 {
                seen += calls
                    .next()
                    .await
                    .map_or(3, |calls: v1::ParticipantCalls| calls.calls.len());
            }
            Ok(stream::iter([Err(Status::unavailable("the connection broke"))]).boxed())
        }
        .boxed()
    });
    let calls = (0..3).map(|number| client.call(move || commit(number), no_unary_call));
    for answer in futures::future::join_all(calls).await {
        assert_eq!(answer.unwrap_err().message(), "the connection broke");
    }
    let error = client.call(|| commit(4), no_unary_call).await.unwrap_err();
    assert_eq!(reason_of(&error), Some(ErrorReason::ShuttingDown));
    assert_eq!(broken.load(Ordering::SeqCst), 2);
    assert_eq!(ask(healthy_client, 5).await.unwrap(), 5);
}

#[tokio::test]
async fn a_server_without_streams_gets_unary_calls() {
    let opened = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&opened);
    let client: StreamClient<Participants> = StreamClient::new(move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        async { Err(Status::unimplemented("no streams")) }.boxed()
    });
    let mut answered = BTreeSet::new();
    for number in 0..3 {
        let unary = async |call: ParticipantCall| match call.message {
            ParticipantMessage::Commit(message) => Ok(committed(&message)),
            other => panic!("{other:?}"),
        };
        let answer = client.call(|| commit(number), unary).await.unwrap();
        assert!(answered.insert(self::number(&answer)));
    }
    assert_eq!(answered.len(), 3);
    assert_eq!(
        opened.load(Ordering::SeqCst),
        1,
        "the client must not retry the stream for each call"
    );
}

#[tokio::test(start_paused = true)]
async fn calls_time_out_individually() {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let server = TestServer::new(0);
    let client = Arc::new(server.new_client().with_timeout(TIMEOUT));
    let begun = Instant::now();
    let first = tokio::spawn(ask(Arc::clone(&client), 1));
    tokio::time::sleep(TIMEOUT * 3 / 4).await;
    let second = tokio::spawn(ask(Arc::clone(&client), 2));
    let overdue = first.await.unwrap().unwrap_err();
    assert_eq!(overdue.code(), Code::DeadlineExceeded);
    let waited = begun.elapsed();
    assert!(waited >= TIMEOUT && waited <= TIMEOUT * 12 / 10, "{waited:?}");
    // The server answers both; the late answer is dropped.
    server.may_answer.add_permits(2);
    assert_eq!(second.await.unwrap().unwrap(), 2);
    // A call after a long idle time does not time out early.
    tokio::time::sleep(TIMEOUT * 10).await;
    server.may_answer.add_permits(1);
    assert_eq!(ask(client, 3).await.unwrap(), 3);
    assert_eq!(server.streams.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn any_task_may_answer_later_and_a_dropped_responder_is_an_error() {
    let responders = Arc::new(Mutex::new(Vec::new()));
    let begun = Arc::clone(&responders);
    let begin = move |call: Result<_, _>, answer| begun.lock().unwrap().push((call.unwrap(), answer));
    let calls = Participants::pack_calls((1..4).map(|number| (number, commit(number))).collect());
    let calls = stream::iter([Ok(calls)]).chain(stream::pending());
    let mut answers = answer_later::<Participants, _>(calls, pending(), MAX_PENDING, begin);
    assert!(answers.next().now_or_never().is_none());
    let mut responders = std::mem::take(&mut *responders.lock().unwrap()).into_iter();
    let (call, first): (ParticipantCall, Responder<Participants>) = responders.next().unwrap();
    drop(responders.next());
    let answering = tokio::task::spawn_blocking(move || match call.message {
        ParticipantMessage::Commit(message) => first.send(Ok(committed(&message))),
        other => panic!("{other:?}"),
    });
    let mut answered = Vec::new();
    while answered.len() < 2 {
        answered.extend(Participants::unpack_answers(
            answers.next().await.unwrap().unwrap(),
        ));
    }
    answering.await.unwrap();
    answered.sort_by_key(|(number, _)| *number);
    assert_eq!(number(answered[0].1.as_ref().unwrap()), 1);
    assert_eq!(answered[1].1.as_ref().unwrap_err().code(), Code::Unavailable);
    let (_, last) = responders.next().unwrap();
    assert!(!last.is_closed());
    drop(answers);
    assert!(last.is_closed());
}

#[tokio::test]
async fn a_stopping_server_sends_its_pending_answers_and_ends_the_stream() {
    let server = TestServer::new(0);
    let client = server.client();
    let pending_call = tokio::spawn(ask(Arc::clone(&client), 1));
    while server.messages.lock().unwrap().is_empty() {
        tokio::task::yield_now().await;
    }
    server.stopping.send_replace(true);
    server.may_answer.add_permits(2);
    assert_eq!(pending_call.await.unwrap().unwrap(), 1);
    // The next call either fails on the ended stream or opens a new one.
    server.stopping.send_replace(false);
    while ask(Arc::clone(&client), 2).await.is_err() {}
    assert_eq!(server.streams.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn a_message_that_cannot_be_read_ends_the_stream_also_while_calls_are_pending() {
    let server = TestServer::new(0);
    let handler = move |call| server.clone().execute(call);
    let first = Participants::pack_calls(vec![(1, commit(1))]);
    let late = Status::deadline_exceeded("the request was not complete");
    let calls = stream::iter([Ok(first), Err(late)]);
    let mut answers = answer::<Participants, _, _>(calls, pending(), handler);
    let ended = tokio::time::timeout(TIMEOUT, answers.next()).await.unwrap();
    let error = ended.unwrap().unwrap_err();
    // The first call has started, so the error must leave its outcome unknown.
    assert_eq!((error.code(), reason_of(&error)), (Code::Unavailable, None));
    assert!(error.message().contains("not complete"), "{error}");
}

#[tokio::test]
async fn a_call_that_is_too_large_for_a_batch_is_made_as_a_unary_call() {
    let server = TestServer::new(0);
    let client = server.client();
    let other = tokio::spawn(ask(Arc::clone(&client), 1));
    while server.messages.lock().unwrap().is_empty() {
        tokio::task::yield_now().await;
    }
    let large = || prepare(vec![1; MAX_MESSAGE_BYTES]);
    let unary = async |_| Err(Status::out_of_range("too large"));
    let refused = client.call(large, unary).await.unwrap_err();
    assert_eq!(refused.code(), Code::OutOfRange);
    server.may_answer.add_permits(1);
    assert_eq!(other.await.unwrap().unwrap(), 1);
    assert_eq!(server.messages.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn a_call_that_is_dropped_while_it_is_queued_is_not_sent() {
    let (room, has_room) = tokio::sync::oneshot::channel::<()>();
    let has_room = Arc::new(Mutex::new(Some(has_room)));
    let server = TestServer::new(1);
    let messages = Arc::clone(&server.messages);
    let client: StreamClient<Participants> = StreamClient::new(move |calls| {
        let (server, has_room) = (server.clone(), has_room.lock().unwrap().take().unwrap());
        async move {
            // Simulates backpressure: the server reads no call until the test signals `has_room`.
            has_room.await.unwrap();
            let messages = Arc::clone(&server.messages);
            let calls = calls.map(move |calls: v1::ParticipantCalls| {
                messages.lock().unwrap().push((calls.calls.len(), 0));
                Ok(calls)
            });
            let handler = move |call| server.clone().execute(call);
            Ok(answer::<Participants, _, _>(calls, pending(), handler))
        }
        .boxed()
    });
    let client = Arc::new(client);
    for number in 0..100 {
        let dropped = tokio::time::timeout(Duration::ZERO, ask(Arc::clone(&client), number)).await;
        assert!(dropped.is_err());
    }
    let awaited = ask(Arc::clone(&client), 100);
    let (answered, ()) = tokio::join!(awaited, async { room.send(()).unwrap() });
    assert_eq!(answered.unwrap(), 100);
    assert_eq!(*messages.lock().unwrap(), [(1, 0)]);
}

#[test]
fn a_stream_is_reopened_after_its_runtime_ends() {
    let server = TestServer::new(2);
    let client = server.client();
    for number in 0..2 {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        assert_eq!(
            runtime.block_on(ask(Arc::clone(&client), number)).unwrap(),
            number
        );
    }
    assert_eq!(server.streams.load(Ordering::SeqCst), 2);
}

/// Collects the answers of many calls, with their numbers.
#[derive(Default)]
struct Answers {
    received: Mutex<Vec<(usize, Result<u64, String>)>>,
    changed: Notify,
}

impl Listener<ParticipantAnswer> for Answers {
    fn on_answer(&self, call: usize, answer: Result<ParticipantAnswer, Status>) {
        let answer = answer.map(|answer| number(&answer));
        let answer = answer.map_err(|error| error.message().to_owned());
        self.received.lock().unwrap().push((call, answer));
        self.changed.notify_one();
    }
}

impl Answers {
    /// Waits for this many answers.
    async fn wait_for(&self, count: usize) -> Vec<(usize, Result<u64, String>)> {
        let waiting = async {
            while self.received.lock().unwrap().len() < count {
                self.changed.notified().await;
            }
        };
        tokio::time::timeout(TIMEOUT, waiting).await.unwrap();
        self.received.lock().unwrap().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn a_listener_gets_each_answer_with_the_number_of_its_call() {
    let (server, answers) = (TestServer::new(2), Arc::new(Answers::default()));
    let client = server.new_client().with_timeout(Duration::from_millis(50));
    for (call, index) in [(11, 5), (12, 0), (13, 7)] {
        client
            .call_for(Arc::clone(&answers) as _, index, commit(call), None)
            .unwrap();
    }
    let mut received = answers.wait_for(3).await;
    // The server has no permit for the last answer.
    let overdue = received.pop();
    assert_eq!(received, [(5, Ok(11)), (0, Ok(12))]);
    assert_eq!(overdue, Some((7, Err("call timed out after 50ms".to_owned()))));
    let large = prepare(vec![0; MAX_MESSAGE_BYTES]);
    let refused = client.call_for(Arc::clone(&answers) as _, 1, large.clone(), None);
    assert_eq!(
        refused.err(),
        Some(large),
        "an oversized call would break the stream"
    );
}

#[tokio::test]
async fn a_broken_stream_fails_every_call_of_a_listener_that_is_not_forgotten() {
    let answers = Arc::new(Answers::default());
    let sent = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&sent);
    let client: StreamClient<Participants> = StreamClient::new(move |mut calls| {
        let sent = Arc::clone(&counted);
        async move {
            let first = calls.next().await;
            sent.fetch_add(
                first.map_or(0, |calls: v1::ParticipantCalls| calls.calls.len()),
                Ordering::SeqCst,
            );
            Err(Status::unavailable("the connection broke"))
        }
        .boxed()
    });
    let begin = |call| {
        client
            .call_for(Arc::clone(&answers) as _, call, commit(1), None)
            .ok()
            .unwrap()
    };
    let [first, ..] = [1, 2, 3].map(begin);
    first.forget();
    let broke = Err("the connection broke".to_owned());
    assert_eq!(answers.wait_for(2).await, [(2, broke.clone()), (3, broke)]);
    assert_eq!(sent.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn a_notice_reaches_its_caller_once_and_leaves_the_call_pending() {
    let (responders, mut begun) = tokio::sync::mpsc::unbounded_channel();
    let client: StreamClient<Participants> = StreamClient::new(move |calls| {
        let responders = responders.clone();
        let begin = move |call, responder| drop(responders.send((call, responder)));
        let answers = answer_later::<Participants, _>(calls.map(Ok), pending(), MAX_PENDING, begin);
        std::future::ready(Ok(answers)).boxed()
    });
    let answers = Arc::new(Answers::default());
    let (noticed, notice) = tokio::sync::oneshot::channel();
    let on_notice: NoticeHandler<ParticipantAnswer> = Box::new(move |notice| drop(noticed.send(notice)));
    let called = client.call_for(Arc::clone(&answers) as _, 5, commit(11), Some(on_notice));
    called.unwrap();
    let (call, responder) = begun.recv().await.unwrap();
    let ParticipantMessage::Commit(message) = call.unwrap().message else {
        panic!("expected a Commit")
    };
    let applied = ParticipantAnswer {
        reply: ParticipantReply::Applied,
        ..committed(&message)
    };
    responder.notify(applied.clone());
    assert_eq!(notice.await.unwrap(), applied);
    responder.notify(applied);
    responder.send(Ok(committed(&message)));
    assert_eq!(answers.wait_for(1).await, [(5, Ok(11))]);
}

#[tokio::test]
async fn votes_with_the_largest_values_are_split_into_messages_within_the_limit() {
    const CALLS: u64 = 512;
    let value = Output::new(vec![7; Output::MAX_BYTES]);
    for vote in [
        Vote::YesWith(value.clone()),
        Reason::refused_with("no", value).into(),
    ] {
        let calls =
            Participants::pack_calls((0..CALLS).map(|number| (number, prepare(Vec::new()))).collect());
        let voted = ParticipantAnswer {
            cluster: "test".parse().unwrap(),
            participant: "stock".parse().unwrap(),
            reply: ParticipantReply::Voted(PrepareVote {
                vote,
                witness: None,
                promise: None,
                holder: None,
            }),
        };
        let handler = move |_| std::future::ready(Ok(voted.clone()));
        let mut messages = answer::<Participants, _, _>(stream::iter([Ok(calls)]), pending(), handler);
        let mut answers = 0;
        while let Some(message) = messages.next().await {
            let message = message.unwrap();
            let bytes = prost::Message::encoded_len(&message);
            assert!(bytes <= MAX_MESSAGE_BYTES, "{bytes}");
            answers += Participants::unpack_answers(message).len() as u64;
        }
        assert_eq!(answers, CALLS);
    }
}
