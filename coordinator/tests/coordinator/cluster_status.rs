//! Operators' queries about a whole cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::Value;
use tonic::Status;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tower::ServiceExt as _;
use unanimo_coordinator::{
    ClusterCondition, ClusterOperator, LocalPage, Operator, OperatorError, TransactionQuery,
};
use unanimo_core::{Decision, TransactionId, Vote};
use unanimo_harness::{Proxy, eventually};
use unanimo_proto::v1::branch_status::State;
use unanimo_proto::v1::lock_holder::Holder;
use unanimo_proto::{ErrorReason, reason_of, v1};
use unanimo_transport::{BadAddress, Connector, TcpConnector};

use crate::cluster::{
    TestCluster, TestParticipant, free_port, new_transaction, submit_request, submit_until_decided,
};
use crate::inquiry::inquiry;
use crate::process::get;

const FAILURE: &str = "the machine has just died";

/// Starts a proxy that passes `calls` calls to a node and fails later ones. Returns its address.
async fn start_failing_proxy(node: &str, calls: usize) -> String {
    let channel = TcpConnector::default().channel(node).unwrap();
    let passed = Arc::new(AtomicUsize::new(0));
    let proxy = tower::service_fn(move |request| {
        let (channel, is_passed) = (channel.clone(), passed.fetch_add(1, Ordering::Relaxed) < calls);
        async move {
            match is_passed {
                true => channel.oneshot(request).await,
                false => Ok(Status::unavailable(FAILURE).into_http()),
            }
        }
    });
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = incoming.local_addr().unwrap().to_string();
    tokio::spawn(Server::builder().serve_with_incoming(proxy, incoming));
    address
}

#[tokio::test]
async fn an_incomplete_status_is_degraded() {
    let cluster = TestCluster::start(1).await;
    // One call each for the node's status, its participants, and the waiting transactions.
    for (calls, is_complete) in [(1, false), (2, false), (3, true)] {
        let status = eventually("a status", async || {
            let proxy = start_failing_proxy(&cluster.address(0), calls).await;
            ClusterOperator::of(vec![proxy]).status().await.ok()
        })
        .await;
        assert_eq!(status.text().contains(FAILURE), !is_complete, "{}", status.text());
        // A complete status may name other problems, such as low disk space on this machine.
        if !is_complete {
            assert_eq!(status.condition(), ClusterCondition::Degraded);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_reaches_the_leader_behind_a_load_balancer() {
    let cluster = TestCluster::start_with_rare_elections().await;
    eventually("a status of the leader", async || {
        let leader = cluster.leader().await;
        let follower = cluster.address((leader + 1) % 3);
        let proxy = Proxy::first_then(&cluster.address(leader), Some(&follower)).await;
        let balancer = proxy.address().to_owned();
        let found = ClusterOperator::of(vec![balancer]).leader().await.ok()?;
        let status = found.status().await.ok()?;
        status.contains("(leader, term").then_some(())
    })
    .await;
}

/// Connects to these nodes only, like a machine with forwarded ports.
struct ForwardedPorts(Vec<String>);

impl Connector for ForwardedPorts {
    fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        match self.0.iter().any(|forwarded| forwarded == address) {
            true => TcpConnector::default().channel(address),
            false => Err(BadAddress::unusable(address, "this port is not forwarded")),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_only_peers_reach_is_reported_as_degraded() {
    let cluster = TestCluster::start_with_rare_elections().await;
    let leader = cluster.leader().await;
    let followers = [1, 2].map(|distance| cluster.address((leader + distance) % 3));
    let out_of_reach = "this machine does not reach it";
    // Two of three nodes are a majority.
    for (reached, cause) in [(1, out_of_reach), (2, "does not answer")] {
        let reached = followers[..reached].to_vec();
        let connector = Arc::new(ForwardedPorts(reached.clone()));
        let operator = ClusterOperator::new(connector, reached);
        let leads = format!("node {} leads, and", leader + 1);
        eventually("a status with the cause", async || {
            let status = operator.status().await.ok()?;
            let is_degraded = status.condition() == ClusterCondition::Degraded;
            (is_degraded && status.text().contains(&format!("{leads} {cause}"))).then_some(())
        })
        .await;
        eventually("a refusal with the cause", async || {
            let refused = operator.abort(new_transaction(), "stuck".to_owned()).await;
            let refused = refused.unwrap_err().to_string();
            refused.contains(&format!("{leads} {out_of_reach}")).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_a_replaced_cluster_that_still_runs_is_a_problem() {
    // Both clusters have a node 1.
    let (cluster, replaced) = (TestCluster::start(1).await, TestCluster::start(1).await);
    let (address, identity) = (replaced.address(0), replaced.status(0).await.identity);
    let problem = format!(
        "problem      node 1 at {address} belongs to another cluster of the same name, with identity {identity}:"
    );
    let operator = ClusterOperator::of(vec![cluster.address(0), replaced.address(0)]);
    let status = eventually("a status with the problem", async || {
        let status = operator.status().await.ok()?;
        status.text().contains(&problem).then_some(status)
    })
    .await;
    assert_eq!(status.condition(), ClusterCondition::Degraded);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_changes_to_the_cluster_that_replaces_a_lost_one() {
    let mut lost = TestCluster::start_with_short_elections().await;
    let left = lost.leader().await;
    for index in (0..3).filter(|index| *index != left) {
        lost.stop_node(index).await;
    }
    let mut cluster = TestCluster::stopped(1, "");
    let read_page = serve_page(vec![lost.address(left), cluster.address(0)]).await;
    eventually("the lost cluster", async || {
        (read_page()?["status"]["condition"] == "unavailable").then_some(())
    })
    .await;
    // The last node of the lost cluster still runs, and does not know that the new cluster replaces it.
    cluster.start_node(0);
    eventually("the new cluster", async || {
        let identity = cluster.poll_status(0).await?.identity;
        let data = read_page()?;
        (!identity.is_empty() && data["status"]["identity"] == identity).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_participant_is_not_mistaken_for_an_old_coordinator() {
    let participant = TestParticipant::start_unregistered("bank").await;
    let status = Operator::of(participant.address()).unwrap().status().await;
    let error = status.unwrap_err().to_string();
    assert!(error.contains("it is not a coordinator"), "{error}");
}

#[tokio::test]
async fn listing_transactions_of_an_unknown_participant_fails() {
    let cluster = TestCluster::start(1).await;
    TestParticipant::start(&cluster, "bank").await;
    let operator = ClusterOperator::of(vec![cluster.address(0)]);
    let list = async |participant: &str| {
        let query = TransactionQuery {
            participant: Some(participant.to_owned()),
            older_than: Duration::ZERO,
            limit: 10,
        };
        let list = operator.transactions(&query).await;
        list.map(|list| list.text()).map_err(|error| error.to_string())
    };
    let refused = list("bnak").await.unwrap_err();
    assert!(
        refused.contains("participant bnak is not registered"),
        "{refused}"
    );
    assert_eq!(list("bank").await.unwrap(), "none\n");
    // A removed participant may still have transactions.
    eventually("the participant's removal", async || {
        let leader = operator.leader().await.ok()?;
        let removed = leader.remove_participant("bank".to_owned()).await;
        // An earlier attempt with an unknown outcome may have removed the participant.
        let is_gone = |error: OperatorError| error.to_string().contains("is not registered");
        removed.map_or_else(is_gone, |()| true).then_some(())
    })
    .await;
    assert_eq!(list("bank").await.unwrap(), "none\n");
}

/// Starts a participant that does not vote, and reports that it waits for a lock of the transaction `holder`.
async fn start_blocked_participant(
    cluster: &TestCluster,
    name: &str,
    holder: TransactionId,
) -> TestParticipant {
    let participant = TestParticipant::start(cluster, name).await;
    let holder = Holder::Transaction(holder.to_string());
    participant.change(|participant| {
        participant.vote = None;
        participant.branch = Some(v1::BranchStatus {
            state: State::Executing.into(),
            lock_holders: vec![v1::LockHolder { holder: Some(holder) }],
            ..Default::default()
        });
    });
    participant
}

/// Serves the page of the cluster with these nodes. Returns a function that reads its data.
pub(crate) async fn serve_page(nodes: Vec<String>) -> impl Fn() -> Option<Value> {
    let page = LocalPage::bind(TcpConnector::shared(), nodes, 0);
    let page = page.await.unwrap();
    let url = page.url();
    tokio::spawn(page.serve(std::future::pending()));
    move || {
        let parts: Vec<&str> = url.split('/').collect();
        let (_, reply) = get(parts[2], &format!("/{}/data", parts[3]))?;
        let (_, body) = reply.split_once("\r\n\r\n")?;
        serde_json::from_str(body).ok()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_names_a_deadlock_as_unanimo_why_does() {
    let cluster = TestCluster::start(1).await;
    let (first, second) = (new_transaction(), new_transaction());
    let members = [
        (first, start_blocked_participant(&cluster, "a", second).await),
        (second, start_blocked_participant(&cluster, "b", first).await),
    ];
    let client = cluster.coordinator(0).await;
    let submitted = members.each_ref().map(|(transaction, member)| {
        submit_until_decided(&client, submit_request(*transaction, &[(member, "x")]))
    });
    let read_page = serve_page(vec![cluster.address(0)]).await;
    eventually("both transactions with their cause", async || {
        let data = read_page()?;
        let causes = data["stuck"]["items"]
            .as_array()?
            .iter()
            .map(|stuck| &stuck["cause"]);
        causes.eq(["deadlock", "deadlock"]).then_some(())
    })
    .await;
    for (_, member) in &members {
        member.change(|member| member.vote = Some(Vote::Yes));
    }
    for submitted in submitted {
        submitted.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_a_lost_participant_ends_its_open_transactions() {
    let cluster = TestCluster::start(3).await;
    let (lost, other) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    let branches = [(&lost, "x"), (&other, "y")];
    let (acknowledged, open) = (new_transaction(), new_transaction());
    let commit = async |transaction| {
        let decision = cluster.submit_at(0, transaction, &branches).await;
        assert_eq!(decision.unwrap(), Decision::Commit);
    };
    commit(acknowledged).await;
    lost.change(|lost| lost.acknowledges = false);
    commit(open).await;
    let operator = ClusterOperator::of(vec![cluster.address(0)]);
    // An older copy of the participant's data may lack the effects of both transactions.
    let hour = Some(Duration::from_secs(3600));
    // Without a leader another node answers, which may not have applied the decisions yet.
    let listed = eventually("both transactions in the list", async || {
        let listed = operator.decided_transactions(Some("a".to_owned()), hour, 10);
        let listed = listed.await.ok()?.text();
        let is_listed = |transaction| listed.contains(&format!("{transaction}  committed "));
        (is_listed(acknowledged) && is_listed(open)).then_some(listed)
    })
    .await;
    let open_line = listed.lines().find(|line| line.starts_with(&open.to_string()));
    assert!(open_line.unwrap().contains(", waits for a"), "{listed}");
    let earlier = eventually("an empty list", async || {
        let earlier = operator.decided_transactions(None, Some(Duration::ZERO), 10);
        Some(earlier.await.ok()?.json())
    })
    .await;
    assert_eq!(earlier, "");

    let remove = async || {
        let leader = operator.leader().await.map_err(|error| error.to_string())?;
        let removed = leader.remove_lost_participant("a".to_owned(), "its disk burnt".to_owned());
        removed.await.map_err(|error| error.to_string())
    };
    // One process of the participant is down. The other one answers `GetBranch`, first normally and then like
    // a participant that lacks this optional call.
    let down = format!("127.0.0.1:{}", free_port());
    lost.register_processes(&cluster, 2, &[down.as_str(), lost.address()])
        .await;
    lost.change(|lost| lost.is_stalled = true);
    for branch in [Some(v1::BranchStatus::default()), None] {
        lost.change(|lost| lost.branch = branch);
        eventually("a refusal, because the participant answers", async || {
            remove()
                .await
                .unwrap_err()
                .contains("its data is not lost")
                .then_some(())
        })
        .await;
    }
    lost.register_processes(&cluster, 3, &[down.as_str()]).await;
    eventually("the participant's removal", async || remove().await.ok()).await;
    eventually("the end of the open transaction", async || {
        let why = operator.why(open).await.ok()?.json();
        why.contains("\"cause\":\"ended\"").then_some(())
    })
    .await;

    // A process with a copy of the lost data can neither register nor inquire about its promises.
    let refused = lost.register(&cluster, 9, 1_000_000).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(ErrorReason::Outdated), "{refused}");
    assert!(refused.message().contains("new participant name"), "{refused}");
    let request = v1::InquireRequest {
        cluster: "test".to_owned(),
        participant: "a".to_owned(),
        inquiries: vec![inquiry(open, &branches)],
    };
    for index in 0..3 {
        eventually("a refused inquiry", async || {
            let inquired = cluster.coordinator(index).await.inquire(request.clone()).await;
            let reason = reason_of(&inquired.err()?)?;
            (reason == ErrorReason::UnknownParticipant).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_participant_that_registers_during_its_removal_is_not_lost() {
    let cluster = TestCluster::start(1).await;
    let moved = TestParticipant::start(&cluster, "a").await;
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let former = silent.local_addr().unwrap().to_string();
    moved.register_processes(&cluster, 2, &[&former]).await;
    let leader = Operator::of(&cluster.address(0)).unwrap();
    let removal = leader.remove_lost_participant("a".to_owned(), "it does not answer".to_owned());
    let start = async {
        let connection = silent.accept().await.unwrap();
        moved.register_processes(&cluster, 3, &[moved.address()]).await;
        drop((connection, silent));
    };
    let refused = tokio::join!(removal, start).0.unwrap_err().to_string();
    assert!(refused.contains("its data is not lost"), "{refused}");
}
