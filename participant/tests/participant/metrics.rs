//! Metrics: invalid input raises only the counters of its reason, and times in doubt are exported.

use std::time::Duration;

use http::Request;
use tonic::Status;
use tower::{Service as _, ServiceExt as _};
use unanimo_core::{ClusterId, Vote};
use unanimo_harness::{TestMetrics, once, wait_until};
use unanimo_participant::{Bytes, Context, JoinError, Participant};
use unanimo_proto::{CONTEXT_KEY, ErrorReason, ParticipantCall, ParticipantMessage, ParticipantReply};
use unanimo_transport::Clock as _;

use crate::interactive::{refused, service};
use crate::support::{Peer, World, reason, transaction};

fn context(world: &World, remaining: Duration) -> Context {
    Context {
        cluster: "test".parse().unwrap(),
        transaction: transaction(1),
        deadline: world.clock.now().after(remaining),
        remaining,
    }
}

#[tokio::test]
async fn a_commit_of_an_unprepared_branch_is_refused_and_counted() {
    let metrics = TestMetrics::start("unanimo_participant_");
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    metrics.counter_deltas();
    let status = peer.commit(transaction(2)).await.unwrap_err();
    assert_eq!(reason(&status), Some(ErrorReason::Violation));
    let expected = [
        "refusals_total{call=commit,reason=VIOLATION}",
        "violations_total{}",
    ];
    assert_eq!(metrics.counter_deltas(), once(&expected));
    assert_eq!(world.recorder.holds(), [transaction(1)]);
    assert_eq!(world.recorder.applied(transaction(2)), 0);
    assert_eq!(participant.statistics().in_flight, 1);
    // The application commits, and names this participant although it never joined: the participant votes No,
    // which aborts the transaction.
    let vote = peer.prepare_again(transaction(3)).await.unwrap().vote;
    assert!(matches!(vote, Vote::No { .. }), "{vote}");
    let expected = ["branches_total{outcome=aborted}", "votes_total{vote=no}"];
    assert_eq!(metrics.counter_deltas(), once(&expected));
    assert_eq!(world.recorder.holds(), [transaction(1)]);
}

#[tokio::test]
async fn messages_of_another_cluster_or_for_another_participant_are_counted_by_call_and_reason() {
    let metrics = TestMetrics::start("unanimo_participant_");
    let world = World::new();
    let (participant, peer) = world.start().await;
    metrics.counter_deltas();
    let foreign = Peer::message(transaction(1), Some("yes")).to_wire(&"elsewhere".parse().unwrap());
    peer.refused_prepare(foreign).await;
    assert_eq!(
        metrics.counter_deltas(),
        once(&["refusals_total{call=prepare,reason=WRONG_CLUSTER}"])
    );
    let mut commit = Peer::commit_request(transaction(1));
    commit.participant = "other".to_owned();
    peer.commit_wire(commit).await.unwrap_err();
    assert_eq!(
        metrics.counter_deltas(),
        once(&["refusals_total{call=commit,reason=WRONG_TARGET}"])
    );
    let mut abort = Peer::abort_request(transaction(1));
    abort.transaction = "t1".to_owned();
    peer.abort_wire(abort).await.unwrap_err();
    assert_eq!(
        metrics.counter_deltas(),
        once(&["refusals_total{call=abort,reason=MALFORMED}"])
    );
    assert!(world.recorder.calls().is_empty());
    assert_eq!(participant.statistics().in_flight, 0);
}

#[tokio::test]
async fn calls_on_a_stream_are_answered_and_counted_like_unary_calls() {
    let metrics = TestMetrics::start("unanimo_participant_");
    let world = World::new();
    let (_participant, peer) = world.start().await;
    let stream = peer.stream();
    let cluster: ClusterId = "test".parse().unwrap();
    let ask = async |message: ParticipantMessage| {
        let unary = |_| async { unreachable!("unexpected unary fallback") };
        let call = || ParticipantCall {
            cluster: cluster.clone(),
            message: message.clone(),
            trace: None,
        };
        let answer = stream.call(call, unary).await?;
        assert_eq!(
            (answer.cluster.as_str(), answer.participant.as_str()),
            ("test", "stock")
        );
        Ok::<_, Status>(answer.reply)
    };
    let commit = |tx| ParticipantMessage::Commit(Peer::commit_request(tx).try_into().unwrap());
    let (committed, aborted) = (transaction(1), transaction(2));
    for tx in [committed, aborted] {
        let message = Box::new(Peer::message(tx, Some("yes")));
        let voted = ask(ParticipantMessage::Prepare(message)).await.unwrap();
        assert!(
            matches!(voted, ParticipantReply::Voted(vote) if vote.vote == Vote::Yes && vote.witness.is_some())
        );
    }
    let reply = ask(commit(committed)).await.unwrap();
    assert!(matches!(reply, ParticipantReply::Committed { reached: Some(_) }));
    let abort = ParticipantMessage::Abort(Peer::abort_request(aborted).try_into().unwrap());
    assert_eq!(ask(abort).await.unwrap(), ParticipantReply::Aborted);
    assert!(world.recorder.holds().is_empty());
    assert_eq!([committed, aborted].map(|tx| world.recorder.applied(tx)), [1, 0]);
    metrics.counter_deltas();
    assert_eq!(
        reason(&ask(commit(transaction(3))).await.unwrap_err()),
        Some(ErrorReason::Violation)
    );
    let expected = [
        "refusals_total{call=commit,reason=VIOLATION}",
        "violations_total{}",
    ];
    assert_eq!(metrics.counter_deltas(), once(&expected));
}

#[tokio::test]
async fn invalid_contexts_are_counted_by_kind() {
    let metrics = TestMetrics::start("unanimo_participant_");
    let world = World::new();
    let (participant, _) = world.start().await;
    let good = context(&world, Duration::from_secs(5));
    let foreign = Context {
        cluster: "elsewhere".parse().unwrap(),
        ..good.clone()
    };
    let expired = context(&world, Duration::ZERO);
    let tampered = good.to_wire().replace(";5000;", ";9000;");
    let cases = [
        (tampered, ErrorReason::BadContext, "wrong_tag"),
        ("nonsense".to_owned(), ErrorReason::BadContext, "other_form"),
        (expired.to_wire(), ErrorReason::BadContext, "expired"),
        (foreign.to_wire(), ErrorReason::WrongCluster, "other_cluster"),
    ];
    metrics.counter_deltas();
    for (text, expected, kind) in cases {
        let mut request = Request::new("yes");
        request.headers_mut().append(CONTEXT_KEY, text.parse().unwrap());
        let mut service = service(&participant);
        let response = service.ready().await.unwrap().call(request).await.unwrap();
        assert_eq!(refused(&response), Some(expected), "{text}");
        assert_eq!(
            metrics.counter_deltas(),
            once(&[&format!("bad_contexts_total{{kind={kind}}}")]),
            "{text}"
        );
    }
    // A bad context is also counted if the service parses it itself, without `JoinLayer`.
    let error = participant.join(&foreign, Bytes::from("yes")).await.unwrap_err();
    assert!(matches!(error, JoinError::BadContext(_)), "{error}");
    let expected = [
        "bad_contexts_total{kind=other_cluster}",
        "joins_total{result=bad_context}",
    ];
    assert_eq!(metrics.counter_deltas(), once(&expected));
    assert!(world.recorder.calls().is_empty());
    assert_eq!(in_flight(&participant), 0);
    participant.join(&good, Bytes::from("yes")).await.unwrap();
    assert_eq!(metrics.counter_deltas(), once(&["joins_total{result=joined}"]));
}

fn in_flight(participant: &Participant) -> usize {
    participant.statistics().in_flight
}

#[tokio::test]
async fn times_in_doubt_are_exported_by_decision_with_a_gauge_of_the_oldest() {
    let metrics = TestMetrics::start("unanimo_participant_");
    let world = World::new();
    let (_participant, peer) = world.start().await;
    let (committed, aborted, waiting) = (transaction(1), transaction(2), transaction(3));
    for tx in [committed, aborted, waiting] {
        peer.yes(tx).await;
    }
    peer.no(transaction(4), "no").await;
    let votes = metrics.counter_deltas();
    assert_eq!(
        (votes["votes_total{vote=yes}"], votes["votes_total{vote=no}"]),
        (3, 1)
    );
    world.clock.advance(Duration::from_secs(2));
    peer.commit(committed).await.unwrap();
    world.clock.advance(Duration::from_secs(3));
    peer.abort(aborted).await.unwrap();
    let times = metrics.histograms();
    assert_eq!(times["in_doubt_seconds{decision=commit}"], [2.0]);
    assert_eq!(times["in_doubt_seconds{decision=abort}"], [5.0]);
    world.clock.advance(Duration::from_secs(7));
    wait_until("the gauges show the branch in doubt", async || {
        let gauges = metrics.gauges();
        gauges["oldest_in_doubt_seconds{}"] == 12.0
            && (
                gauges["in_doubt{}"],
                gauges["in_flight{}"],
                gauges["registered{}"],
            ) == (1.0, 1.0, 1.0)
    })
    .await;
    peer.commit(waiting).await.unwrap();
    assert_eq!(metrics.histograms()["in_doubt_seconds{decision=commit}"], [12.0]);
    wait_until("nothing is in doubt", async || {
        let gauges = metrics.gauges();
        gauges["registered{}"] == 1.0
            && (gauges["oldest_in_doubt_seconds{}"], gauges["in_doubt{}"]) == (0.0, 0.0)
    })
    .await;
}

#[tokio::test]
async fn inquiries_are_counted_in_calls_and_in_branches() {
    let metrics = TestMetrics::start("unanimo_participant_");
    let world = World::new();
    let mut options = world.options();
    options.inquiry_after = Duration::from_millis(20);
    let (participant, peer) = world.start_with(options).await;
    for n in 1..=3 {
        world.coordinator.commit(transaction(n));
        peer.yes(transaction(n)).await;
    }
    wait_until("all branches have their decision", async || {
        participant.statistics().in_doubt == 0
    })
    .await;
    let (deltas, statistics) = (metrics.counter_deltas(), participant.statistics());
    assert!(statistics.inquiries >= 3);
    assert_eq!(deltas["inquiries_total{}"], statistics.inquiries);
    assert_eq!(deltas["inquiry_calls_total{}"], statistics.inquiry_calls);
}
