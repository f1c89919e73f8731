//! The notice that a commit is applied: after the resource manager's `commit`, before its `sync`, and only to
//! callers that ask for it.

use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use unanimo_participant::TransactionId;
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_proto::{AbortMessage, CommitMessage, ParticipantCall, ParticipantMessage, ParticipantReply};
use unanimo_transport::exchange::{Exchange as _, Participants};

use crate::support::{Call, World, commit_hash, transaction};

fn commit(transaction: TransactionId, wants_notice: bool) -> ParticipantMessage {
    ParticipantMessage::Commit(CommitMessage {
        transaction,
        participant: "stock".parse().unwrap(),
        request_hash: commit_hash(),
        epoch: 1,
        watermark: None,
        wants_notice,
    })
}

/// A call that is answered without the resource manager, after all that the participant had to say before.
fn marker(number: u128) -> ParticipantMessage {
    ParticipantMessage::Abort(AbortMessage {
        transaction: transaction(number),
        participant: "stock".parse().unwrap(),
        epoch: 1,
        watermark: None,
    })
}

#[tokio::test]
async fn a_commit_is_reported_once_it_is_applied_and_acknowledged_once_it_is_synced() {
    let world = World::new();
    world.recorder.group_commits();
    let mut options = world.options();
    options.acknowledge_within = std::time::Duration::from_secs(600);
    let (participant, peer) = world.start_with(options).await;
    let tx = transaction(1);
    peer.yes(tx).await;
    world.recorder.hold(Call::Commit);
    world.recorder.hold(Call::Sync);

    let (calls, sent) = mpsc::unbounded_channel();
    let send = |number, message| {
        let call = ParticipantCall {
            cluster: "test".parse().unwrap(),
            message,
            trace: None,
        };
        calls
            .send(Participants::pack_calls(vec![(number, call)]))
            .unwrap();
    };
    let mut client = ParticipantClient::new(participant.service());
    let answers = client.exchange(UnboundedReceiverStream::new(sent)).await.unwrap();
    let mut answers = answers
        .into_inner()
        .flat_map(|answers| futures::stream::iter(Participants::unpack_answers(answers.unwrap())))
        .map(|(number, answer)| (number, answer.unwrap().reply));

    send(1, commit(tx, true));
    send(2, commit(tx, false));
    send(3, marker(3));
    assert_eq!(answers.next().await, Some((3, ParticipantReply::Aborted)));
    assert_eq!(answers.next().now_or_never(), None);

    world.recorder.release(Call::Commit);
    assert_eq!(answers.next().await, Some((1, ParticipantReply::Applied)));
    assert_eq!(
        (world.recorder.applied(tx), world.recorder.is_durable(tx)),
        (1, false)
    );
    // The delivery of a new leader.
    send(4, commit(tx, true));
    send(5, marker(5));
    assert_eq!(answers.next().await, Some((4, ParticipantReply::Applied)));
    assert_eq!(answers.next().await, Some((5, ParticipantReply::Aborted)));

    world.recorder.release(Call::Sync);
    for number in [1, 2, 4] {
        let (answered, reply) = answers.next().await.unwrap();
        assert!(
            answered == number && matches!(reply, ParticipantReply::Committed { .. }),
            "{answered}: {reply:?}"
        );
    }
}
