//! Bootstrap: a cluster admits only new nodes, and nodes with all their data (R11).

use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};
use unanimo_coordinator::{ClusterOperator, Config, OperatorError, TransactionQuery};
use unanimo_harness::eventually;
use unanimo_proto::v1;
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_proto::v1::admin_server::{Admin, AdminServer};

use crate::cluster::{Joiner, TIMEOUT, TestCluster, admin, joining, refused};

async fn leader(cluster: &TestCluster) -> AdminClient<tonic::transport::Channel> {
    admin(&cluster.address(cluster.leader().await)).await
}

/// A proxy that forwards status requests to a member and counts them.
#[derive(Clone)]
struct CountingProxy {
    address: String,
    member: AdminClient<tonic::transport::Channel>,
    polls: watch::Sender<usize>,
}

impl CountingProxy {
    async fn start(member: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let this = Self {
            address: listener.local_addr().unwrap().to_string(),
            member: admin(member).await,
            polls: watch::Sender::new(0),
        };
        let server = Server::builder().add_service(AdminServer::new(this.clone()));
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
        this
    }
}

/// Implements the service. The listed calls answer `UNIMPLEMENTED`.
macro_rules! admin_without {
    ($($call:ident($request:ty) -> $reply:ty;)*) => {
        #[tonic::async_trait]
        impl Admin for CountingProxy {
            type BackupStream = futures::stream::Empty<Result<v1::BackupPiece, Status>>;

            async fn get_status(
                &self,
                request: Request<v1::GetStatusRequest>,
            ) -> Result<Response<v1::GetStatusReply>, Status> {
                let reply = self.member.clone().get_status(request.into_inner()).await?;
                assert!(reply.get_ref().formed);
                // Counts a request after its reply, so that every counted request is complete.
                self.polls.send_modify(|polls| *polls += 1);
                Ok(reply)
            }

            $(async fn $call(&self, _: Request<$request>) -> Result<Response<$reply>, Status> {
                Err(Status::unimplemented(concat!("this server does not implement ", stringify!($call))))
            })*
        }
    };
}

admin_without! {
    transfer_leader(v1::TransferLeaderRequest) -> v1::TransferLeaderReply;
    add_node(v1::AddNodeRequest) -> v1::AddNodeReply;
    remove_node(v1::RemoveNodeRequest) -> v1::RemoveNodeReply;
    take_snapshot(v1::TakeSnapshotRequest) -> v1::TakeSnapshotReply;
    backup(v1::BackupRequest) -> Self::BackupStream;
    resolve_transaction(v1::ResolveTransactionRequest) -> v1::ResolveTransactionReply;
    finish_upgrade(v1::FinishUpgradeRequest) -> v1::FinishUpgradeReply;
    set_retention(v1::SetRetentionRequest) -> v1::SetRetentionReply;
    accept_participants(v1::AcceptParticipantsRequest) -> v1::AcceptParticipantsReply;
    remove_participant(v1::RemoveParticipantRequest) -> v1::RemoveParticipantReply;
    admit_generation(v1::AdmitGenerationRequest) -> v1::AdmitGenerationReply;
    revoke_certificate(v1::RevokeCertificateRequest) -> v1::RevokeCertificateReply;
    abort_voting(v1::AbortVotingRequest) -> v1::AbortVotingReply;
    settle_branch(v1::SettleBranchRequest) -> v1::SettleBranchReply;
    get_transactions(v1::GetTransactionsRequest) -> v1::GetTransactionsReply;
    get_audit_trail(v1::GetAuditTrailRequest) -> v1::GetAuditTrailReply;
    record_command(v1::RecordCommandRequest) -> v1::RecordCommandReply;
}

async fn add(cluster: &TestCluster, node: u64, address: &str) {
    let request = v1::AddNodeRequest {
        cluster: "test".to_owned(),
        node,
        address: address.to_owned(),
    };
    eventually("the node is added", async || {
        let added = leader(cluster).await.add_node(request.clone()).await;
        added.ok().map(drop)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_only_if_the_leader_confirms_it() {
    let mut cluster = TestCluster::start_with_short_elections().await;
    let left = (cluster.leader().await + 1) % 3;
    for index in (0..3).filter(|index| *index != left) {
        cluster.stop_node(index).await;
    }
    // The last leader may have transferred the leadership to this node, which then leads until it loses its
    // quorum.
    eventually("a member that does not lead", async || {
        cluster.poll_status(left).await.filter(|status| !status.ready)
    })
    .await;
    let data = TempDir::new().unwrap();
    let mut config = joining(&cluster, 4, data.path());
    let proxy = CountingProxy::start(&cluster.address(left)).await;
    // The proxy implements few calls, so it also serves as a node that lacks a command.
    let operator = ClusterOperator::of(vec![proxy.address.clone()]);
    let all = TransactionQuery {
        participant: None,
        older_than: Duration::ZERO,
        limit: 1,
    };
    eventually("a list that is refused", async || {
        let refused = operator.transactions(&all).await.map(drop).unwrap_err();
        matches!(refused, OperatorError::Unsupported { address } if address == proxy.address).then_some(())
    })
    .await;
    let member = unanimo_coordinator::NodeId(left as u64 + 1);
    config.peers.insert(member, proxy.address.clone());
    let joiner = Joiner::start(config);
    // A follower may not know that the node id was used before, so the new node keeps polling until a leader
    // answers.
    let mut polls = proxy.polls.subscribe();
    let before = *polls.borrow();
    let five_more_polls = polls.wait_for(|polls| *polls >= before + 5);
    let keeps_polling = tokio::time::timeout(TIMEOUT, five_more_polls).await.is_ok();
    assert!(keeps_polling, "the node keeps polling");
    assert!(
        !joiner.status().await.waiting_to_form,
        "the node was admitted without the leader's confirmation"
    );
    for index in (0..3).filter(|index| *index != left) {
        cluster.start_node(index);
    }
    eventually("the leader's confirmation", async || {
        joiner.status().await.waiting_to_form.then_some(())
    })
    .await;
    add(&cluster, 4, &joiner.address).await;
    assert!(joiner.status().await.formed);
    joiner.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_id_cannot_rejoin_with_an_empty_folder() {
    let cluster = TestCluster::start(3).await;
    let data = TempDir::new().unwrap();
    let config = joining(&cluster, 4, data.path());
    let joiner = Joiner::start(config.clone());
    eventually("the leader's confirmation", async || {
        joiner.status().await.waiting_to_form.then_some(())
    })
    .await;
    let remove = v1::RemoveNodeRequest {
        cluster: "test".to_owned(),
        node: 4,
    };
    // Operators retry a change if its reply is lost.
    for _ in 0..2 {
        add(&cluster, 4, &joiner.address).await;
    }
    for _ in 0..2 {
        eventually("the node is removed", async || {
            let removed = leader(&cluster).await.remove_node(remove.clone()).await;
            removed.ok().map(drop)
        })
        .await;
    }
    joiner.stop().await;
    let empty = TempDir::new().unwrap();
    let error = refused(Config {
        data: empty.path().to_owned(),
        ..config
    })
    .await;
    assert!(error.contains("disk was lost") && error.contains("n4"), "{error}");
}

/// A node is refused if the leader has recorded its acknowledgement of log entries, even though its `Waiting`
/// marker identifies it as new.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lost_its_log_but_not_its_markers_is_refused() {
    // Elections must be rare, because a new leader would not know which entries the stopped node has
    // acknowledged.
    let mut cluster = TestCluster::start_with_rare_elections().await;
    let leader = cluster.leader().await;
    let lost = (leader + 1) % 3;
    eventually("the follower has confirmed log entries", async || {
        let status = cluster.poll_status(leader).await?;
        let has_confirmed = |node: &v1::NodeStatus| node.node == lost as u64 + 1 && node.confirmed;
        status.nodes.iter().any(has_confirmed).then_some(())
    })
    .await;
    cluster.stop_node(lost).await;
    for part in ["log", "table", "snapshots"] {
        std::fs::remove_dir_all(cluster.data(lost).join(part)).unwrap();
    }
    let error = refused(cluster.config(lost)).await;
    assert!(error.contains("its log is empty"), "{error}");
    // Simulates an old copy of the folder, from before the cluster was formed.
    std::fs::remove_dir_all(cluster.data(lost).join("log")).unwrap();
    std::fs::remove_file(cluster.data(lost).join("formed")).unwrap();
    assert!(cluster.data(lost).join("waiting-to-form").exists());
    let error = refused(cluster.config(lost)).await;
    assert!(error.contains("disk was lost"), "{error}");
    // The membership still lists the node as a voter, and no operator has added it again.
    let (id, address) = (lost as u64 + 1, cluster.address(lost));
    until_add_is_refused(&cluster, id, &address, "is a member, but is not running").await;
}

/// Waits until the leader refuses to add a node for this reason.
async fn until_add_is_refused(cluster: &TestCluster, node: u64, address: &str, expected_text: &str) {
    let request = v1::AddNodeRequest {
        cluster: "test".to_owned(),
        node,
        address: address.to_owned(),
    };
    eventually("the refusal", async || {
        let refused = leader(cluster).await.add_node(request.clone()).await.unwrap_err();
        refused.message().contains(expected_text).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_or_different_node_is_not_added_and_its_id_stays_free() {
    let cluster = TestCluster::start(3).await;
    let data = TempDir::new().unwrap();
    let config = joining(&cluster, 4, data.path());
    until_add_is_refused(&cluster, 4, &config.listen, "no answer").await;
    until_add_is_refused(&cluster, 4, "node-4.invalid:7104", "lookup").await;
    until_add_is_refused(&cluster, 4, &cluster.address(0), "it is node n1").await;
    let joiner = Joiner::start(config);
    until_add_is_refused(&cluster, 5, &joiner.address, "it is node n4").await;
    // Another cluster of the same name, which also has a node 1.
    let other = TestCluster::start(1).await;
    until_add_is_refused(&cluster, 1, &other.address(0), "another cluster of the same name").await;
    let status = cluster.status(cluster.leader().await).await;
    assert_eq!((status.nodes.len(), status.known_nodes), (3, vec![1, 2, 3]));
    add(&cluster, 4, &joiner.address).await;
    joiner.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misconfigured_node_exits_and_the_others_form_the_cluster() {
    let mut cluster = TestCluster::stopped(3, "");
    cluster.start_node(0);
    cluster.start_node(1);
    let cases = [
        // A wrong cluster name, and a wrong node id.
        (3, "tset", ["contradicts most of its peers", "tset"]),
        (2, "test", ["this is node n2", "the address of node n3"]),
    ];
    for (node, name, expected_texts) in cases {
        let data = TempDir::new().unwrap();
        let error = refused(cluster.config_with(2, node, data.path(), name)).await;
        assert!(expected_texts.iter().all(|text| error.contains(text)), "{error}");
    }
    for index in [0, 1] {
        assert!(!cluster.status(index).await.formed);
    }
    cluster.start_node(2);
    cluster.leader().await;
}
