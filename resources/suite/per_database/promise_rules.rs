//! A promise that an administrator rolls back, and wrappers that forward too little.

use std::sync::Arc;
use std::time::Duration;

use unanimo_core::{Operation, RequestHash, Timestamp, Vote};
use unanimo_participant::{
    BindingTable, Bytes, Durable, Participant, ParticipantOptions, Preparation, ResourceError,
    ResourceManager, StartError, TransactionId,
};
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_proto::{ParticipantAnswer, ParticipantReply, PrepareMessage};

use super::bindings::start;
use crate::admin::{PREPARES_WITHOUT_FOLDER, SHARED_RESERVATIONS};
use crate::dialect::{Options, RESERVATIONS};
use crate::suite::cluster::Shop;
use crate::suite::support::{
    TIMEOUT, World, connect_preparing, connect_reserving, patient_options, take_lamp,
};

fn options(shop: &Shop, name: &str) -> ParticipantOptions {
    let mut options = shop.options(name, 1);
    // The test plays the leader, so the cluster must not decide.
    options.inquiry_after = Duration::from_secs(3600);
    options
}

pub(super) fn new_transaction() -> TransactionId {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap();
    TransactionId::new(Timestamp::from_unix_ms(now.as_millis() as u64), 1)
}

/// Requests the vote as a leader does. A new leader has no operation.
pub(super) async fn request_vote(
    participant: &Participant,
    options: &ParticipantOptions,
    transaction: TransactionId,
    operation: Option<Bytes>,
) -> Vote {
    let message = PrepareMessage {
        transaction,
        participant: options.name.clone(),
        members: [options.name.clone(), "other".parse().unwrap()].into(),
        request_hash: RequestHash::from_bytes([7; 32]),
        operation: operation.map(Operation::new),
        receipt: None,
        remaining: TIMEOUT,
        epoch: 1,
        watermark: None,
    };
    let mut client = ParticipantClient::new(participant.service());
    let reply = client.prepare(message.to_wire(&options.cluster)).await.unwrap();
    match ParticipantAnswer::of_vote(reply.into_inner(), transaction)
        .unwrap()
        .reply
    {
        ParticipantReply::Voted(voted) => voted.vote,
        other => panic!("{other:?}"),
    }
}

/// Checks that a Yes is repeated until `roll_back` has removed its promise, and no longer.
async fn check_repeated_yes<M: ResourceManager + Clone>(
    (name, has_folder): (&str, bool),
    roll_back: impl AsyncFn(&World),
    connect: impl AsyncFn(Options) -> M,
) {
    let (world, shop) = (World::new(name).await, Shop::start().await);
    let mut options = options(&shop, name);
    options.data = options.data.filter(|_| has_folder);
    let participant = start(&options, connect(patient_options(&world.url, &options)).await)
        .await
        .unwrap();
    let transaction = new_transaction();
    for operation in [Some(take_lamp()), None] {
        let vote = request_vote(&participant, &options, transaction, operation).await;
        assert_eq!(vote, Vote::Yes, "{name}");
    }
    roll_back(&world).await;
    let vote = request_vote(&participant, &options, transaction, None).await;
    let is_lost = matches!(&vote, Vote::No { reason } if reason.contains("no longer has the promise"));
    assert!(is_lost, "{name}: {vote:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_yes_is_not_repeated_after_its_prepared_transaction_is_rolled_back() {
    let roll_back = async |world: &World| {
        world.roll_back_by_hand().await;
    };
    check_repeated_yes(("revoked_yes", true), roll_back, connect_preparing).await;
    if PREPARES_WITHOUT_FOLDER {
        check_repeated_yes(("revoked_yes_shared", false), roll_back, connect_preparing).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_yes_is_not_repeated_after_its_reservation_is_deleted() {
    for (case, table) in [
        (("unreserved", true), RESERVATIONS),
        (("unreserved_shared", false), SHARED_RESERVATIONS),
    ] {
        let delete = async |world: &World| world.run(&format!("delete from {table}")).await;
        check_repeated_yes(case, delete, connect_reserving).await;
    }
}

/// Implements the required methods, and forwards `binding_table` if asked to.
#[derive(Clone)]
struct Wrapper<M> {
    inner: M,
    forwards_binding: bool,
}

/// A wrapper that also forwards `prepared`, but not `vote`.
#[derive(Clone)]
struct WithoutVote<M>(M);

macro_rules! forward_required_methods {
    ($inner:tt) => {
        async fn prepare(
            &self,
            transaction: TransactionId,
            operation: Bytes,
        ) -> Result<Preparation, ResourceError> {
            self.$inner.prepare(transaction, operation).await
        }

        async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
            self.$inner.commit(transaction, redo).await
        }

        async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
            self.$inner.abort(transaction, redo).await
        }

        async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
            self.$inner.restore(transaction, redo).await
        }
    };
}

impl<M: ResourceManager> ResourceManager for Wrapper<M> {
    forward_required_methods!(inner);

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        self.inner.binding_table().filter(|_| self.forwards_binding)
    }
}

impl<M: ResourceManager> ResourceManager for WithoutVote<M> {
    forward_required_methods!(0);

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        self.0.prepared().await
    }

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        self.0.binding_table()
    }
}

/// A wrapper gets no Yes out of an adapter that prepares in `vote`, whichever method it forgets.
#[tokio::test(flavor = "multi_thread")]
async fn a_wrapper_loses_no_check() {
    let (world, shop) = (World::new("wrapped").await, Shop::start().await);
    let options = options(&shop, "wrapped");
    for (forwards_binding, missing) in [(false, "binding_table"), (true, "prepared")] {
        let inner = connect_preparing(patient_options(&world.url, &options)).await;
        let refused = start(
            &options,
            Wrapper {
                inner,
                forwards_binding,
            },
        )
        .await
        .err();
        let is_named = matches!(refused, Some(StartError::NotForwarded { method }) if method == missing);
        assert!(is_named, "{refused:?}");
    }
    let wrapper = WithoutVote(connect_preparing(patient_options(&world.url, &options)).await);
    let participant = start(&options, wrapper).await.unwrap();
    let vote = request_vote(&participant, &options, new_transaction(), Some(take_lamp())).await;
    let is_refused = matches!(&vote, Vote::No { reason } if reason.contains("has to forward `vote`"));
    assert!(is_refused, "{vote:?}");
}
