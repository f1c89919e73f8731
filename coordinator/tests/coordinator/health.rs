//! The health service: liveness and readiness of a node.

use tonic::Code;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use unanimo_harness::eventually;
use unanimo_proto::v1;
use unanimo_proto::v1::admin_client::AdminClient;

use crate::cluster::TestCluster;

const ALIVE: &str = "";
const READY: &str = "unanimo.v1.Coordinator";

fn health_request(service: &str) -> HealthCheckRequest {
    HealthCheckRequest {
        service: service.to_owned(),
    }
}

async fn client(cluster: &TestCluster, index: usize) -> HealthClient<Channel> {
    let address = Channel::from_shared(format!("http://{}", cluster.address(index))).unwrap();
    let channel = eventually("a connection", async || address.connect().await.ok());
    HealthClient::new(channel.await)
}

async fn health(cluster: &TestCluster, index: usize, service: &str) -> Result<ServingStatus, tonic::Status> {
    let checked = client(cluster, index)
        .await
        .check(health_request(service))
        .await?;
    Ok(checked.into_inner().status())
}

async fn until(cluster: &TestCluster, index: usize, status: ServingStatus) {
    eventually("a change of the readiness", async || {
        let now = health(cluster, index, READY).await.unwrap();
        (now == status).then_some(())
    })
    .await;
    let alive = health(cluster, index, ALIVE).await.unwrap();
    assert_eq!(alive, ServingStatus::Serving);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_majority_is_alive_and_not_ready() {
    for survivor_leads in [true, false] {
        let mut cluster = TestCluster::start_with_short_elections().await;
        for index in 0..3 {
            until(&cluster, index, ServingStatus::Serving).await;
        }
        let leader = cluster.leader().await;
        let survivor = if survivor_leads { leader } else { (leader + 1) % 3 };
        for index in (0..3).filter(|index| *index != survivor) {
            cluster.stop_node(index).await;
        }
        until(&cluster, survivor, ServingStatus::NotServing).await;
        let unknown = health(&cluster, survivor, "unanimo").await.unwrap_err();
        assert_eq!(unknown.code(), Code::NotFound);
        // A `Watch` call reports the change.
        let mut client = client(&cluster, survivor).await;
        let mut changes = client.watch(health_request(READY)).await.unwrap().into_inner();
        let reply = changes.message().await.unwrap().unwrap();
        assert_eq!(reply.status(), ServingStatus::NotServing);
        cluster.start_node((survivor + 1) % 3);
        let reply = eventually("a change", async || changes.message().await.unwrap()).await;
        assert_eq!(reply.status(), ServingStatus::Serving);
        // A `Watch` call about the liveness ends with the node, and does not delay its shutdown.
        let mut changes = client.watch(health_request(ALIVE)).await.unwrap().into_inner();
        let reply = changes.message().await.unwrap().unwrap();
        assert_eq!(reply.status(), ServingStatus::Serving);
        cluster.stop_node(survivor).await;
        assert!(changes.message().await.unwrap().is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_is_alive_and_not_ready() {
    let cluster = TestCluster::start_with_short_elections().await;
    let removed = eventually("a removal", async || {
        let leader = cluster.leader().await;
        let removed = (leader + 1) % 3;
        let address = format!("http://{}", cluster.address(leader));
        let mut admin = AdminClient::connect(address).await.ok()?;
        let request = v1::RemoveNodeRequest {
            cluster: String::new(),
            node: removed as u64 + 1,
        };
        admin.remove_node(request).await.ok()?;
        Some(removed)
    })
    .await;
    until(&cluster, removed, ServingStatus::NotServing).await;
    until(&cluster, cluster.leader().await, ServingStatus::Serving).await;
}
