//! Client and service together: calls carry the context, and replies report the members.

use std::convert::Infallible;
use std::time::Duration;

use http::{Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use tonic::Status;
use tower::{Layer, Service, ServiceExt as _, service_fn};
use unanimo_client::{
    Client, ClientOptions, CommitError, Decision, Doom, InteractiveTransaction, SendError, TransactionLayer,
};
use unanimo_core::{CallNumber, Vote};
use unanimo_harness::wait_until;
use unanimo_participant::{Bytes, Enlistment, JoinLayer, Participant};
use unanimo_proto::{
    BRANCH_KEY, BranchReport, BranchState, CALL_KEY, CONTEXT_KEY, CallReports, CallWork, Context,
    ErrorReason, JOIN_LIMIT_KEY, PrepareMessage,
};
use unanimo_transport::{Connector as _, TcpConnector};

use crate::join::{commit, prepare};
use crate::support::{Call, World, reason, transaction};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A service method that joins each line of the request as one operation, and reports an error as a gRPC
/// status.
async fn join_operations(request: Request<&'static str>) -> Result<Response<String>, Infallible> {
    let (parts, operations) = request.into_parts();
    let mut request = tonic::Request::new(());
    *request.extensions_mut() = parts.extensions;
    let Some(enlistment) = Enlistment::find(&request).cloned() else {
        return Ok(Response::new("no transaction".to_owned()));
    };
    for operation in operations.lines() {
        if let Err(error) = enlistment.join(Bytes::from(operation)).await {
            return Ok(Status::from(error).into_http());
        }
    }
    Ok(Response::new("done".to_owned()))
}

pub(crate) fn service(
    participant: &Participant,
) -> impl Service<
    Request<&'static str>,
    Response = Response<String>,
    Error = Infallible,
    Future = impl Future<Output = Result<Response<String>, Infallible>> + Send + use<>,
> + Clone
+ use<> {
    JoinLayer::new(participant).layer(service_fn(join_operations))
}

/// Calls the participant's service as part of a transaction.
pub(crate) async fn call(
    layer: TransactionLayer,
    participant: &Participant,
    operations: &'static str,
) -> Response<String> {
    let mut channel = layer.layer(service(participant));
    let ready = channel.ready().await.unwrap();
    let (head, body) = ready.call(Request::new(operations)).await.unwrap().into_parts();
    let text = String::from_utf8(body.collect().await.unwrap().to_bytes().into());
    Response::from_parts(head, text.unwrap())
}

/// The status that a generated gRPC client returns for a call that the channel does not send.
async fn not_sent(layer: TransactionLayer, participant: &Participant) -> Status {
    let called = layer.layer(service(participant)).oneshot(Request::new("yes"));
    let error = called.await.unwrap_err();
    assert!(matches!(error, SendError::NotSent(_)), "{error}");
    Status::from_error(error.into())
}

pub(crate) async fn begin(world: &World) -> InteractiveTransaction {
    let mut options = ClientOptions::new("test".parse().unwrap(), [world.coordinator.address.clone()]);
    // A retry would count as another call.
    options.attempt_timeout = TIMEOUT;
    let client = Client::new(options, TcpConnector::shared().as_ref()).unwrap();
    client.begin(TIMEOUT).await.unwrap()
}

pub(crate) fn refused(response: &Response<String>) -> Option<ErrorReason> {
    reason(&Status::from_header_map(response.headers())?)
}

#[tokio::test]
async fn a_reply_reports_the_joined_branch() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    assert_eq!(tx.transaction(), transaction(1));
    // A call without an operation enlists no member.
    call(tx.layer(), &participant, "").await;
    assert!(tx.participants().is_empty());
    let response = call(tx.layer(), &participant, "yes one\nyes two").await;
    assert_eq!(response.body(), "done");
    assert_eq!(tx.participants(), ["stock".parse().unwrap()].into());
    assert_eq!(world.recorder.holds(), [tx.transaction()]);
    assert_eq!(tx.doom(), None);
    assert_eq!(tx.commit(TIMEOUT).await.unwrap(), Decision::Commit);
    let commits = world.coordinator.commits();
    assert_eq!(commits.len(), 1);
    assert_eq!(commits[0].participants, ["stock"]);
    // Checks that the committed transaction sent no abort: that abort would arrive before the abort of a
    // later transaction.
    let later = begin(&world).await;
    call(later.layer(), &participant, "yes").await;
    let aborted = later.transaction().to_string();
    drop(later);
    wait_until("the later abort", async || !world.coordinator.aborts().is_empty()).await;
    assert_eq!(world.coordinator.aborts()[0].transaction, aborted);
}

#[tokio::test]
async fn an_outer_layer_keeps_the_report_of_an_inner_one() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    let nested = JoinLayer::new(&participant).layer(service(&participant));
    tx.layer()
        .layer(nested)
        .oneshot(Request::new("yes"))
        .await
        .unwrap();
    assert_eq!(tx.participants(), ["stock".parse().unwrap()].into());
    assert_eq!(tx.doom(), None);
}

#[tokio::test]
async fn a_transaction_without_members_is_not_committed() {
    let world = World::new();
    let error = begin(&world).await.commit(TIMEOUT).await.unwrap_err();
    assert!(matches!(error, CommitError::NoBranches { .. }) && error.is_definite());
    assert_eq!(world.coordinator.commits(), []);
}

#[tokio::test]
async fn a_refused_operation_dooms_the_transaction_and_releases_every_hold() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    let response = call(tx.layer(), &participant, "yes\nno card").await;
    // The branch is reported although the call failed.
    assert!(response.headers().contains_key(BRANCH_KEY));
    let doom = Doom::Refused {
        participant: "stock".parse().unwrap(),
        reason: "card".into(),
    };
    assert_eq!(tx.doom(), Some(doom));
    let error = tx.commit(TIMEOUT).await.unwrap_err();
    assert!(matches!(error, CommitError::Doomed { .. }) && error.is_definite());
    assert_eq!(world.coordinator.commits(), []);
    wait_until("the abort in the background", async || {
        world
            .coordinator
            .aborts()
            .iter()
            .any(|abort| abort.participants == ["stock"])
    })
    .await;
    wait_until("the holds are released", async || {
        world.recorder.holds().is_empty()
    })
    .await;
}

#[tokio::test]
async fn a_dropped_transaction_is_aborted_unless_it_was_committed() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    call(tx.layer(), &participant, "yes").await;
    drop(tx);
    wait_until("the abort", async || world.coordinator.aborts().len() == 1).await;
    let tx = begin(&world).await;
    let layer = tx.layer();
    call(tx.layer(), &participant, "yes").await;
    tx.abort(TIMEOUT).await.unwrap();
    assert_eq!(world.coordinator.aborts().len(), 2);
    // The client sends no further call for this transaction.
    let status = not_sent(layer, &participant).await;
    assert_eq!(status.code(), tonic::Code::FailedPrecondition);
    assert_eq!(world.recorder.count(Call::Prepare, transaction(2)), 1);
}

#[tokio::test]
async fn a_participant_that_restarted_between_two_calls_dooms_the_transaction() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    call(tx.layer(), &participant, "yes one").await;
    drop(participant);
    world.crash(0);
    let (participant, _) = world.start().await;
    // The branch does not have the first operation: a commit would apply half of the transaction.
    let response = call(tx.layer(), &participant, "yes two").await;
    assert_eq!(response.body(), "done");
    let error = tx.commit(TIMEOUT).await.unwrap_err();
    let restarted = matches!(
        &error,
        CommitError::Doomed {
            doom: Doom::Restarted { .. },
            ..
        }
    );
    assert!(restarted, "{error}");
    assert_eq!(world.coordinator.commits(), []);
}

#[tokio::test]
async fn a_participant_with_a_shorter_hold_time_reports_it() {
    let world = World::new();
    let mut options = world.options();
    options.joined_for_at_most = Duration::from_millis(500);
    let (participant, _) = world.start_with(options).await;
    let tx = begin(&world).await;
    let response = call(tx.layer(), &participant, "yes").await;
    assert_eq!(response.headers()[JOIN_LIMIT_KEY], "500");
    wait_until("the holds are released", async || {
        world.recorder.holds().is_empty()
    })
    .await;
    let error = tx.commit(TIMEOUT).await.unwrap_err();
    assert!(matches!(error, CommitError::Doomed { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains("stock released its work after 500ms"), "{text}");
    // A participant that holds its work for the whole transaction reports no hold time.
    let world = World::new();
    let (participant, _) = world.start().await;
    let response = call(begin(&world).await.layer(), &participant, "yes").await;
    assert!(!response.headers().contains_key(JOIN_LIMIT_KEY));
}

#[tokio::test]
async fn a_call_without_an_answer_dooms_the_transaction() {
    #[derive(Debug, thiserror::Error)]
    #[error("the connection broke")]
    struct ConnectionBroken;
    let world = World::new();
    let broken =
        service_fn(|_: Request<&'static str>| async { Err::<Response<String>, _>(ConnectionBroken) });
    let silent = service_fn(|_: Request<&'static str>| async {
        Ok::<_, ConnectionBroken>(Response::new(String::new()))
    });
    let tx = begin(&world).await;
    let mut channel = tx.channel(broken);
    assert!(
        channel
            .ready()
            .await
            .unwrap()
            .call(Request::new(""))
            .await
            .is_err()
    );
    assert!(matches!(tx.doom(), Some(Doom::Unanswered { .. })));
    // A call that the caller did not await.
    let tx = begin(&world).await;
    let mut channel = tx.channel(silent);
    let dropped = channel.ready().await.unwrap().call(Request::new(""));
    assert_eq!(tx.doom(), None, "a running call must not doom the transaction");
    drop(dropped);
    assert!(matches!(tx.doom(), Some(Doom::Unanswered { .. })));
    // A service that does not take part in transactions.
    let tx = begin(&world).await;
    let mut channel = tx.channel(silent);
    channel
        .ready()
        .await
        .unwrap()
        .call(Request::new(""))
        .await
        .unwrap();
    assert!(matches!(tx.doom(), Some(Doom::Unreported { .. })));
    // A running call.
    let tx = begin(&world).await;
    let mut channel = tx.channel(silent);
    let _in_flight = channel.ready().await.unwrap().call(Request::new(""));
    let error = tx.commit(TIMEOUT).await.unwrap_err();
    assert!(
        matches!(error, CommitError::CallsUnderWay { calls: 1, .. }),
        "{error}"
    );
    assert_eq!(world.coordinator.commits(), []);
}

#[tokio::test]
async fn a_call_that_was_never_sent_does_not_doom_the_transaction() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    // No server listens on the discard port of the loopback interface.
    let channel = TcpConnector::default().channel("127.0.0.1:9").unwrap();
    let mut channel = tx.channel(channel);
    let request = Request::new(tonic::body::Body::empty());
    assert!(channel.ready().await.unwrap().call(request).await.is_err());
    assert_eq!(tx.doom(), None);
    call(tx.layer(), &participant, "yes").await;
    assert_eq!(tx.commit(TIMEOUT).await.unwrap(), Decision::Commit);
}

#[tokio::test]
async fn an_operation_that_its_method_does_not_await_dooms_the_transaction() {
    let world = World::new();
    let (participant, _) = world.start().await;
    world.recorder.hold(Call::Prepare);
    let tx = begin(&world).await;
    let cancelling_service = service_fn(|request: Request<&'static str>| async move {
        let enlistment = request.extensions().get::<Enlistment>().cloned().unwrap();
        let joining = enlistment.join(Bytes::from("yes"));
        // The operation begins, and is then dropped.
        assert!(futures::poll!(Box::pin(joining)).is_pending());
        Ok::<_, Infallible>(Response::new(String::new()))
    });
    let mut channel = tx.channel(JoinLayer::new(&participant).layer(cancelling_service));
    channel
        .ready()
        .await
        .unwrap()
        .call(Request::new(""))
        .await
        .unwrap();
    assert!(matches!(tx.doom(), Some(Doom::Refused { .. })));
    world.recorder.release(Call::Prepare);
    tx.abort(TIMEOUT).await.unwrap();
    assert_eq!(world.coordinator.aborts()[0].participants, ["stock"]);
}

#[tokio::test]
async fn a_bad_context_is_refused_and_counted_without_effect() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let context = Context {
        cluster: "test".parse().unwrap(),
        transaction: transaction(1),
        deadline: transaction(1).timestamp(),
        remaining: Duration::from_secs(5),
    };
    let foreign = Context {
        cluster: "elsewhere".parse().unwrap(),
        ..context.clone()
    };
    let expired = Context {
        remaining: Duration::ZERO,
        ..context.clone()
    };
    let bad = |text: &str| text.to_owned();
    let cases = [
        (
            bad(&context.to_wire().replace(";5000;", ";9000;")),
            ErrorReason::BadContext,
        ),
        (bad("nonsense"), ErrorReason::BadContext),
        (bad(""), ErrorReason::BadContext),
        (expired.to_wire(), ErrorReason::BadContext),
        (foreign.to_wire(), ErrorReason::WrongCluster),
    ];
    let send = async |values: &[String]| {
        let mut request = Request::new("yes");
        request.headers_mut().insert(CALL_KEY, 1.into());
        for value in values {
            request.headers_mut().append(CONTEXT_KEY, value.parse().unwrap());
        }
        let mut service = service(&participant);
        service.ready().await.unwrap().call(request).await.unwrap()
    };
    for (count, (text, expected)) in cases.iter().enumerate() {
        let response = send(std::slice::from_ref(text)).await;
        assert_eq!(refused(&response), Some(*expected), "{text}");
        assert!(response.status().is_client_error(), "{text}: {response:?}");
        assert_eq!(participant.statistics().bad_contexts, count as u64 + 1);
    }
    let twice = [context.to_wire(), context.to_wire()];
    assert_eq!(refused(&send(&twice).await), Some(ErrorReason::BadContext));
    assert_eq!(world.recorder.calls(), []);
    // A call without a transaction passes unchanged.
    let response = send(&[]).await;
    assert_eq!(response.body(), "no transaction");
    assert!(!response.headers().contains_key(BRANCH_KEY));
    // A valid context is accepted.
    assert_eq!(send(&[context.to_wire()]).await.body(), "done");
    assert_eq!(participant.statistics().bad_contexts, 6);
}

#[tokio::test]
async fn a_replayed_context_changes_nothing_once_its_transaction_has_ended() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let tx = transaction(1);
    let context = Context {
        cluster: "test".parse().unwrap(),
        transaction: tx,
        deadline: tx.timestamp(),
        remaining: TIMEOUT,
    };
    let replay = async || {
        let mut request = Request::new("yes");
        let context = context.to_wire().parse().unwrap();
        request.headers_mut().insert(CONTEXT_KEY, context);
        request.headers_mut().insert(CALL_KEY, 1.into());
        let mut service = service(&participant);
        service.ready().await.unwrap().call(request).await.unwrap()
    };
    let reply = replay().await;
    assert_eq!(reply.body(), "done");
    let mut reports = CallReports::new(context.cluster.clone(), tx);
    reports.note_reply(&CallNumber::new(1), reply.status(), reply.headers());
    let message = PrepareMessage {
        receipt: reports.receipts().into_values().next().map(Box::new),
        ..prepare(tx)
    };
    assert_eq!(peer.prepare_message(&message).await.unwrap().vote, Vote::Yes);
    peer.commit_wire(commit(tx)).await.unwrap();
    let refused = Status::from_header_map(replay().await.headers()).unwrap();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition, "{refused}");
    assert!(
        refused.message().contains("takes no more operations"),
        "{refused}"
    );
    assert_eq!((world.recorder.holds(), world.recorder.applied(tx)), (vec![], 1));
}

#[tokio::test]
async fn after_the_deadline_no_call_is_sent() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    tokio::time::pause();
    tokio::time::advance(TIMEOUT).await;
    let status = not_sent(tx.layer(), &participant).await;
    assert_eq!(reason(&status), Some(ErrorReason::BadContext));
    assert_eq!(tx.doom(), Some(Doom::DeadlinePassed));
    // The client refuses the call before it reaches the service.
    assert_eq!(participant.statistics().bad_contexts, 0);
    assert_eq!(world.recorder.calls(), []);
}

#[tokio::test]
async fn a_join_after_the_reply_is_refused() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    let (sender, enlistment) = tokio::sync::oneshot::channel();
    let sender = std::sync::Mutex::new(Some(sender));
    let leaking_service = service_fn(move |request: Request<&'static str>| {
        let enlistment = request.extensions().get::<Enlistment>().cloned().unwrap();
        let sender = sender.lock().unwrap().take().unwrap();
        assert!(sender.send(enlistment).is_ok());
        async { Ok::<_, Infallible>(Response::new(String::new())) }
    });
    let mut channel = tx.channel(JoinLayer::new(&participant).layer(leaking_service));
    channel
        .ready()
        .await
        .unwrap()
        .call(Request::new(""))
        .await
        .unwrap();
    let late = enlistment.await.unwrap();
    assert!(late.join(Bytes::from("yes")).await.is_err());
    assert_eq!(world.recorder.calls(), []);
    assert_eq!(tx.doom(), None);
}

#[tokio::test]
async fn a_refused_grpc_call_gets_a_grpc_error() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let request = Request::builder()
        .header("content-type", "application/grpc+proto")
        .header(CONTEXT_KEY, "nonsense");
    let response = service(&participant).oneshot(request.body("yes").unwrap());
    let response = response.await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(refused(&response), Some(ErrorReason::BadContext));
}

#[tokio::test]
async fn after_the_deadline_no_commit_is_sent() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    call(tx.layer(), &participant, "yes").await;
    tokio::time::pause();
    tokio::time::advance(TIMEOUT).await;
    tokio::time::resume();
    let error = tx.commit(TIMEOUT).await.unwrap_err();
    assert!(
        matches!(&error, CommitError::Doomed { doom, .. } if *doom == Doom::DeadlinePassed),
        "{error}"
    );
    assert_eq!(world.coordinator.commits(), []);
}

#[tokio::test]
async fn an_error_status_dooms_the_transaction_unless_the_call_joined_nothing() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let http: fn() -> Response<String> = || Response::builder().status(500).body(String::new()).unwrap();
    let grpc: fn() -> Response<String> = || Status::internal("the second step failed").into_http();
    for error in [http, grpc] {
        let tx = begin(&world).await;
        let failing =
            service_fn(move |request| async move { join_operations(request).await.map(|_| error()) });
        let channel = tx.channel(JoinLayer::new(&participant).layer(failing));
        channel.clone().oneshot(Request::new("")).await.unwrap();
        assert_eq!(tx.doom(), None);
        channel.oneshot(Request::new("yes")).await.unwrap();
        assert!(matches!(tx.doom(), Some(Doom::Failed { .. })), "{:?}", tx.doom());
    }
}

#[tokio::test]
async fn a_service_that_gets_a_copy_of_the_headers_does_not_join() {
    let (world, other_world) = (World::new(), World::new());
    let ((participant, _), (other, _)) = (world.start().await, other_world.start().await);
    let tx = begin(&world).await;
    let forwarding = service_fn(move |request: Request<&'static str>| {
        let mut copy = Request::new("yes");
        *copy.headers_mut() = request.headers().clone();
        let forwarded = JoinLayer::new(&other)
            .layer(service_fn(join_operations))
            .call(copy);
        async {
            let body = forwarded.await?.into_body();
            join_operations(request).await?;
            Ok::<_, Infallible>(Response::new(body))
        }
    });
    let channel = tx.channel(JoinLayer::new(&participant).layer(forwarding));
    let response = channel.oneshot(Request::new("yes")).await.unwrap();
    assert_eq!(response.collect().await.unwrap().to_bytes(), "no transaction");
    assert_eq!(world.recorder.holds(), [tx.transaction()]);
    assert_eq!(other_world.recorder.calls(), []);
}

#[tokio::test]
async fn a_reply_keeps_forwarded_reports_of_work_in_its_transaction() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    let reports = [
        ("other", tx.transaction(), BranchState::Joined),
        ("idle", tx.transaction(), BranchState::Untouched),
        ("foreign", transaction(99), BranchState::Joined),
    ];
    let forwarding = service_fn(move |request| async move {
        let mut reply = join_operations(request).await?;
        for (name, transaction, state) in reports {
            let report = BranchReport {
                cluster: "test".parse().unwrap(),
                transaction,
                participant: name.parse().unwrap(),
                generation: unanimo_core::Generation(1),
                state,
                work: CallWork {
                    call: CallNumber::new(1),
                    operations: 1,
                },
            };
            reply
                .headers_mut()
                .append(BRANCH_KEY, report.to_wire().parse().unwrap());
        }
        Ok::<_, Infallible>(reply)
    });
    let channel = tx.channel(JoinLayer::new(&participant).layer(forwarding));
    channel.oneshot(Request::new("yes")).await.unwrap();
    assert_eq!(
        tx.participants(),
        ["other", "stock"].map(|name| name.parse().unwrap()).into()
    );
    assert_eq!(tx.doom(), None);
}

#[tokio::test]
async fn the_innermost_layer_selects_the_participant() {
    let (world, inner_world) = (World::new(), World::new());
    let mut options = inner_world.options();
    options.name = "seats".parse().unwrap();
    let ((outer, _), (inner, _)) = (world.start().await, inner_world.start_with(options).await);
    let tx = begin(&world).await;
    let nested = JoinLayer::new(&outer).layer(service(&inner));
    tx.channel(nested).oneshot(Request::new("yes")).await.unwrap();
    assert_eq!(tx.participants(), ["seats".parse().unwrap()].into());
    assert_eq!(inner_world.recorder.holds(), [tx.transaction()]);
    assert_eq!(world.recorder.calls(), []);
}
