//! Registration of participants: their addresses, and their number (R14).

use std::time::Duration;

use futures::future::join_all;
use tonic::transport::Endpoint;
use tonic::{Code, Status};
use unanimo_coordinator::Operator;
use unanimo_core::Decision;
use unanimo_harness::Proxy;
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::{ErrorReason, reason_of, retry_after, v1};

use crate::cluster::{
    TestCluster, TestParticipant, new_transaction, registration, submit_request, until_known,
};

fn register_request(name: &str, generation: u64) -> v1::RegisterRequest {
    v1::RegisterRequest {
        generation,
        ..registration(name, "127.0.0.1:9")
    }
}

/// Registers many names concurrently, and returns the errors.
async fn register_all(cluster: &TestCluster, names: impl Iterator<Item = String>) -> Vec<Status> {
    let client = cluster.coordinator(0).await;
    let calls = names.map(async |name| {
        let mut client = client.clone();
        until_known(async || client.register(register_request(&name, 1)).await).await
    });
    let replies = join_all(calls).await;
    replies.into_iter().filter_map(Result::err).collect()
}

/// Registers a participant at one node, with a connection from this local address.
async fn register_from(
    cluster: &TestCluster,
    index: usize,
    from: &str,
    (name, address): (&str, &str),
) -> Result<(), Status> {
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.address(index))).unwrap();
    let channel = endpoint.local_address(Some(from.parse().unwrap()));
    let channel = channel.connect().await.unwrap();
    until_known(async || {
        let request = v1::RegisterRequest {
            address: address.to_owned(),
            ..register_request(name, 1)
        };
        let mut client = CoordinatorClient::new(channel.clone());
        client.register(request).await.map(drop)
    })
    .await
}

/// The address at which the leader calls the participant.
async fn called_at(cluster: &TestCluster, name: &str) -> Option<String> {
    let status = cluster.poll_status(cluster.leader().await).await?;
    let mut known = status.participants.into_iter();
    Some(known.find(|known| known.participant == name)?.address)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unspecified_host_defaults_to_the_source_address() {
    let cluster = TestCluster::start(3).await;
    for index in 0..3 {
        let name = format!("at-{index}");
        // Two of the nodes forward the call.
        let from = format!("127.0.0.{}", index + 7);
        register_from(&cluster, index, &from, (&name, "0.0.0.0:7200"))
            .await
            .unwrap();
        let address = format!("{from}:7200");
        assert_eq!(called_at(&cluster, &name).await, Some(address.clone()));
        // A retry through another node does not change the address.
        register_from(&cluster, (index + 1) % 3, "127.0.0.1", (&name, "0.0.0.0:7200"))
            .await
            .unwrap();
        assert_eq!(called_at(&cluster, &name).await, Some(address));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_participant_and_node_addresses_are_refused() {
    let cluster = TestCluster::start(1).await;
    for address in ["127.0.0.1", "127.0.0.1:0", "https://127.0.0.1:7200", "::1:7200"] {
        let refused = register_from(&cluster, 0, "127.0.0.1", ("a", address)).await;
        let error = refused.unwrap_err();
        assert_eq!(reason_of(&error), Some(ErrorReason::Malformed), "{error}");
        assert!(
            error
                .message()
                .contains(&format!("{address:?} is not an address")),
            "{error}"
        );
        let operator = Operator::of(&cluster.address(0)).unwrap();
        let error = operator
            .add_node(4, address.to_owned())
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(&format!("{address:?} is not an address")),
            "{error}"
        );
        let error = Operator::of(address).err().unwrap().to_string();
        assert!(
            error.contains(&format!("{address:?} is not an address")),
            "{error}"
        );
        let mut admin = AdminClient::connect(format!("http://{}", cluster.address(0)))
            .await
            .unwrap();
        let request = v1::AddNodeRequest {
            cluster: String::new(),
            node: 4,
            address: address.to_owned(),
        };
        let error = admin.add_node(request).await.unwrap_err();
        assert_eq!(reason_of(&error), Some(ErrorReason::Malformed), "{error}");
    }
    assert_eq!(count_participants(&cluster).await, 0);
    register_from(&cluster, 0, "127.0.0.1", ("a", "http://stock:7200/"))
        .await
        .unwrap();
    assert_eq!(called_at(&cluster, "a").await.as_deref(), Some("stock:7200"));
}

async fn count_participants(cluster: &TestCluster) -> usize {
    cluster.status(0).await.participants.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn new_names_past_the_limit_are_refused_and_known_ones_keep_working() {
    let cluster = TestCluster::start_with(1, "[limits]\nparticipants = 5\n").await;
    let a = TestParticipant::start(&cluster, "a").await;
    // Concurrent registrations do not exceed the limit either.
    let refused = register_all(&cluster, (0..40).map(|n| format!("new-{n}"))).await;
    assert!(count_participants(&cluster).await <= 5);
    for error in &refused {
        assert_eq!(
            (reason_of(error), error.code()),
            (Some(ErrorReason::Overloaded), Code::ResourceExhausted)
        );
        assert!(error.message().contains("limits.participants"), "{error}");
        assert!(retry_after(error).is_some_and(|delay| delay > Duration::ZERO));
    }
    // Near the limit a registration may be refused because of others in flight. Retries fill the remaining
    // slots.
    let mut client = cluster.coordinator(0).await;
    for n in 0..40 {
        let _ = client.register(register_request(&format!("new-{n}"), 1)).await;
    }
    assert_eq!(count_participants(&cluster).await, 5);
    // Known participants may restart.
    a.register(&cluster, 2, 8).await.unwrap();
    a.change(|a| a.generation = 2);
    let reply = cluster.submit_at(0, new_transaction(), &[(&a, "x")]).await;
    assert_eq!(reply.unwrap(), Decision::Commit);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_participants_are_reported_in_pages_and_omitted_between_nodes() {
    let cluster = TestCluster::start(1).await;
    let name = |n: usize| format!("participant-{n:04}");
    let refused = register_all(&cluster, (0..1001).map(name)).await;
    assert!(refused.is_empty(), "{refused:?}");
    let address = format!("http://{}", cluster.address(0));
    let mut admin = AdminClient::connect(address).await.unwrap();
    let mut ask = async |omit_participants, participants_after: &str| {
        let request = v1::GetStatusRequest {
            cluster: String::new(),
            omit_participants,
            participants_after: participants_after.to_owned(),
        };
        admin.get_status(request).await.map(tonic::Response::into_inner)
    };
    // Nodes poll each other's status to learn clocks and the leader. That form of the status omits the
    // participants.
    let small = ask(true, "").await.unwrap();
    assert!(small.participants.is_empty() && !small.more_participants);
    assert!(small.wall_clock_unix_ms > 0 && small.ready);
    let first = ask(false, "").await.unwrap();
    assert_eq!((first.participants.len(), first.more_participants), (1000, true));
    let last = ask(false, &first.participants[999].participant).await.unwrap();
    assert_eq!((last.participants.len(), last.more_participants), (1, false));
    assert_eq!(last.participants[0].participant, name(1000));
    let error = ask(false, "no such name").await.unwrap_err();
    assert_eq!(reason_of(&error), Some(ErrorReason::Malformed));
    let shown = Operator::of(&cluster.address(0)).unwrap().status().await.unwrap();
    let lines = shown.lines().filter(|line| line.starts_with("participant  "));
    assert_eq!(lines.count(), 1001);
}

/// Initiators treat `UnknownParticipant` as final, so a leader without a quorum must not return it: a later
/// leader may know the participant.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_reports_no_unknown_participant() {
    let mut cluster = TestCluster::start_with_short_elections().await;
    let stranger = TestParticipant::start_unregistered("stranger").await;
    let leader = cluster.leader().await;
    for index in (0..3).filter(|index| *index != leader) {
        cluster.stop_node(index).await;
    }
    let request = submit_request(new_transaction(), &[(&stranger, "x")]);
    let refused = cluster
        .coordinator(leader)
        .await
        .submit(request)
        .await
        .unwrap_err();
    assert_eq!(reason_of(&refused), Some(ErrorReason::NoLeader), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_leads_to_another_service_is_replaced() {
    let cluster = TestCluster::start(1).await;
    let client = cluster.coordinator(0).await;
    let mut members = Vec::new();
    // In the case without a refusal, the wrong service votes, but under its own name.
    for (name, refuses) in [
        ("a", Some(ErrorReason::WrongTarget)),
        ("b", Some(ErrorReason::WrongCluster)),
        ("c", None),
    ] {
        let other = TestParticipant::start_unregistered("other").await;
        other.change(|other| {
            other.refuses = refuses;
            other.reply_name = Some("other".to_owned());
        });
        let member = TestParticipant::start_unregistered(name).await;
        let proxy = Proxy::first_then(other.address(), Some(member.address())).await;
        let stale_name = proxy.address().to_owned();
        let request = registration(name, &stale_name);
        until_known(async || client.clone().register(request.clone()).await)
            .await
            .unwrap();
        members.push(member);
    }
    let branches: Vec<_> = members.iter().map(|member| (member, "x")).collect();
    let decision = cluster.submit_at(0, new_transaction(), &branches).await;
    assert_eq!(decision.unwrap(), Decision::Commit);
}
