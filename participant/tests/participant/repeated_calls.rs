//! Calls of interactive transactions that a proxy repeats or delivers late (R9).

use std::convert::Infallible;
use std::time::Duration;

use http::{HeaderMap, Request, Response};
use tower::{Layer as _, Service as _, ServiceExt as _, service_fn};
use unanimo_client::{Doom, InteractiveTransaction};
use unanimo_core::Vote;
use unanimo_harness::wait_until;
use unanimo_participant::{Bytes, Enlistment, JoinError, JoinLayer, Participant};
use unanimo_proto::{CALL_KEY, Context, PrepareMessage, receipts_from_wire};

use crate::interactive::{begin, call, service};
use crate::join::{prepare, vote};
use crate::support::{Call, Peer, World};

/// A call that a proxy has buffered, and may deliver any number of times.
#[derive(Clone)]
struct BufferedCall {
    headers: HeaderMap,
    operations: &'static str,
}

impl BufferedCall {
    async fn deliver(&self, participant: &Participant) -> Response<String> {
        let mut request = Request::new(self.operations);
        *request.headers_mut() = self.headers.clone();
        service(participant).call(request).await.unwrap()
    }
}

/// Makes a call through a proxy that produces its reply with `forward`. Returns the proxy's copy of the call.
async fn call_through(
    tx: &InteractiveTransaction,
    operations: &'static str,
    forward: impl AsyncFnOnce(&mut BufferedCall) -> Response<String>,
) -> BufferedCall {
    let (reply, replied) = tokio::sync::oneshot::channel();
    let (mut replied, mut headers) = (Some(replied), HeaderMap::new());
    let proxy = service_fn(|request: Request<()>| {
        headers = request.headers().clone();
        replied.take().unwrap()
    });
    let called = tx.channel(proxy).call(Request::new(()));
    let mut buffered = BufferedCall { headers, operations };
    reply.send(forward(&mut buffered).await).unwrap();
    called.await.unwrap();
    buffered
}

/// Commits the transaction, and requests the participant's vote with the receipt that the client has sent.
async fn vote_on(world: &World, peer: &Peer, tx: InteractiveTransaction) -> Vote {
    let message = prepare(tx.transaction());
    tx.commit(Duration::from_secs(60)).await.unwrap();
    let commit = world.coordinator.commits().pop().unwrap();
    let mut receipts = receipts_from_wire(&commit.receipts, &message.members).unwrap();
    let message = PrepareMessage {
        receipt: receipts.remove(&message.participant).map(Box::new),
        ..message
    };
    peer.prepare_message(&message).await.unwrap().vote
}

async fn assert_released(world: &World, vote: Vote) {
    assert!(
        matches!(&vote, Vote::No { reason } if reason.contains("receipt")),
        "{vote:?}"
    );
    wait_until("the holds are released", async || {
        world.recorder.holds().is_empty()
    })
    .await;
}

#[tokio::test]
async fn late_copies_of_a_call_have_no_effect() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let tx = begin(&world).await;
    let first = call_through(&tx, "yes one\nyes two", async |call| {
        call.deliver(&participant).await
    })
    .await;
    assert_ne!(first.deliver(&participant).await.body(), "done");
    call(tx.layer(), &participant, "yes three").await;
    assert_ne!(first.deliver(&participant).await.body(), "done");
    assert_eq!(participant.statistics().joined, 3);
    assert_eq!(vote_on(&world, &peer, tx).await, Vote::Yes);
}

#[tokio::test]
async fn the_reply_to_a_retry_dooms_the_transaction_and_names_the_participant() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    call_through(&tx, "yes", async |call| {
        call.deliver(&participant).await;
        call.deliver(&participant).await
    })
    .await;
    assert_eq!(participant.statistics().joined, 1);
    assert!(matches!(tx.doom(), Some(Doom::Refused { .. })), "{:?}", tx.doom());
    assert_eq!(tx.participants(), ["stock".parse().unwrap()].into());
}

#[tokio::test]
async fn a_retry_that_overtakes_a_slow_call_dooms_the_transaction() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    world.recorder.hold(Call::Prepare);
    call_through(&tx, "yes", async |call| {
        assert!(futures::poll!(Box::pin(call.deliver(&participant))).is_pending());
        call.deliver(&participant).await
    })
    .await;
    world.recorder.release(Call::Prepare);
    assert!(matches!(tx.doom(), Some(Doom::Refused { .. })), "{:?}", tx.doom());
}

#[tokio::test]
async fn a_late_copy_after_a_restart_gets_no_promise() {
    // With a single call the restarted participant holds the same calls, but the client has seen the reply of
    // another run.
    for later in ["yes two", ""] {
        let world = World::new();
        let (participant, _) = world.start().await;
        let tx = begin(&world).await;
        let first = call_through(&tx, "yes one", async |call| call.deliver(&participant).await).await;
        call(tx.layer(), &participant, later).await;
        drop(participant);
        world.crash(0);
        let (participant, peer) = world.start().await;
        assert_eq!(first.deliver(&participant).await.body(), "done");
        assert_released(&world, vote_on(&world, &peer, tx).await).await;
    }
}

#[tokio::test]
async fn a_late_copy_of_a_call_that_joined_nothing_gets_no_promise() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let tx = begin(&world).await;
    let mut first = call_through(&tx, "", async |call| call.deliver(&participant).await).await;
    call(tx.layer(), &participant, "yes").await;
    first.operations = "yes";
    assert_eq!(first.deliver(&participant).await.body(), "done");
    assert_released(&world, vote_on(&world, &peer, tx).await).await;
}

#[tokio::test]
async fn a_leader_without_the_receipt_gets_no_new_promise() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let (promised, joined) = (begin(&world).await, begin(&world).await);
    call(joined.layer(), &participant, "yes").await;
    assert_released(&world, vote(&peer, joined.transaction()).await).await;
    let id = promised.transaction();
    call(promised.layer(), &participant, "yes").await;
    assert_eq!(vote_on(&world, &peer, promised).await, Vote::Yes);
    assert_eq!(vote(&peer, id).await, Vote::Yes);
}

#[tokio::test]
async fn a_concurrent_operation_of_the_same_call_is_not_taken_for_a_copy() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let tx = begin(&world).await;
    let recorder = world.recorder.clone();
    let method = service_fn(move |request: Request<()>| {
        let (recorder, enlistment) = (
            recorder.clone(),
            request.extensions().get::<Enlistment>().cloned(),
        );
        async move {
            let enlistment = enlistment.unwrap();
            recorder.hold(Call::Prepare);
            let mut first = Box::pin(enlistment.join(Bytes::from("yes")));
            assert!(futures::poll!(&mut first).is_pending());
            let second = enlistment.join(Bytes::from("yes")).await;
            assert!(matches!(second, Err(JoinError::Busy)), "{second:?}");
            recorder.release(Call::Prepare);
            first.await.unwrap();
            Ok::<_, Infallible>(Response::new(()))
        }
    });
    let channel = tx.channel(JoinLayer::new(&participant).layer(method));
    channel.oneshot(Request::new(())).await.unwrap();
    assert_eq!(vote_on(&world, &peer, tx).await, Vote::Yes);
}

#[tokio::test]
async fn the_reply_to_another_call_dooms_the_transaction() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    let cached = call(tx.layer(), &participant, "yes").await;
    call_through(&tx, "yes", async |_| cached).await;
    assert!(
        matches!(tx.doom(), Some(Doom::Unreported { .. })),
        "{:?}",
        tx.doom()
    );
}

#[tokio::test]
async fn a_call_whose_number_a_proxy_has_dropped_is_refused() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    call_through(&tx, "yes", async |call| {
        assert!(call.headers.remove(CALL_KEY).is_some());
        let reply = call.deliver(&participant).await;
        assert_eq!(reply.status(), 400);
        reply
    })
    .await;
    assert_eq!(world.recorder.calls(), []);
    assert!(
        matches!(tx.doom(), Some(Doom::Unreported { .. })),
        "{:?}",
        tx.doom()
    );
}

/// No receipt would cover the second operation.
#[tokio::test]
async fn an_operation_that_bypasses_the_layer_cannot_join_those_of_a_call() {
    let world = World::new();
    let (participant, _) = world.start().await;
    let tx = begin(&world).await;
    let mut sent = call_through(&tx, "yes one", async |call| call.deliver(&participant).await).await;
    let taken = Context::take_from(&mut sent.headers, &"test".parse().unwrap());
    let (context, _) = taken.unwrap().unwrap();
    let error = participant.join(&context, "yes two".into()).await.unwrap_err();
    assert!(error.to_string().contains("only some operations"), "{error}");
}
