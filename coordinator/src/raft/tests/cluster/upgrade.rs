//! The level rises only if every member supports it, including nodes that are being added.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::poll;
use openraft::{BasicNode, ChangeMembers};
use tokio::time::{sleep, timeout};
use unanimo_core::registration::RegistrationPurpose;
use unanimo_core::table::{
    Addresses, ClusterIdentity, Command, Horizon, Level, RegistryEntry, Setting, Witness,
};
use unanimo_core::{AbortReason, Decision, Members, Timestamp, TransactionId};
use unanimo_journal::SimulatedDisk;
use unanimo_proto::RegisterMessage;
use unanimo_table::MemoryTable;
use unanimo_transport::{Clock as _, SystemClock, TcpConnector};

use super::node::DEADLINE;
use super::single_node::{single_node_parts, start_leader, start_single_node};
use crate::config::{LimitsConfig, LiveLimits, RetentionConfig};
use crate::driver::{Driver, DriverError};
use crate::ids::RandomIds;
use crate::raft::tests::fixture::{cluster_id, decide};
use crate::raft::{MembershipError, NodeId, ProposeError, Replica};

/// An address at which no node listens.
const NOWHERE: &str = "127.0.0.1:1";

/// A single node at the first level, as after an upgrade from an earlier version.
pub(super) async fn start_at_first_level(propose_timeout_ms: u64) -> Replica {
    let (log, table, snapshots) = (SimulatedDisk::new(), MemoryTable::new(), SimulatedDisk::new());
    let (mut options, parts) = single_node_parts(&log, &table, &snapshots);
    options.propose_timeout_ms = propose_timeout_ms;
    let replica = start_leader(options, parts).await;
    let time = Timestamp::from_unix_ms(1_700_000_000_000);
    let watermark = TransactionId::first_at(time.before(Duration::from_secs(86_400)));
    let advance = Command::Advance(Horizon { time, watermark });
    // Proposes without a timeout, because `propose_timeout_ms` may be shorter than a stall of the machine.
    replica.propose_until_known(advance).await.unwrap();
    replica
}

pub(super) async fn start_driver(replica: &Replica) -> Driver {
    start_driver_with(replica, LimitsConfig::default()).await
}

pub(super) async fn start_driver_with(replica: &Replica, limits: LimitsConfig) -> Driver {
    let driver = Driver::start(
        cluster_id(),
        (LiveLimits::new(limits), RetentionConfig::default()),
        replica.clone(),
        TcpConnector::shared(),
        (SystemClock::shared(), Arc::new(RandomIds)),
        DEADLINE,
    );
    let mut readiness = driver.readiness();
    let ready = timeout(DEADLINE, readiness.wait_for(Option::is_some)).await;
    assert!(ready.unwrap().unwrap().is_some());
    driver
}

pub(super) async fn stop(driver: &Driver, replica: &Replica) {
    driver.stop(DEADLINE).await;
    replica.shutdown().await;
}

/// Adds an unreachable learner to the membership.
async fn list_silent_node(replica: &Replica) {
    let wait = replica.shared.raft.wait(Some(DEADLINE));
    // A change is refused until the first membership is committed.
    let formed = wait.metrics(|metrics| metrics.last_applied.is_some(), "formed");
    formed.await.unwrap();
    let added = ChangeMembers::AddNodes(BTreeMap::from([(4, BasicNode::new(NOWHERE))]));
    replica.shared.raft.change_membership(added, true).await.unwrap();
    let listed = wait.metrics(
        |metrics| metrics.membership_config.get_node(&4).is_some(),
        "listed",
    );
    listed.await.unwrap();
}

/// The leader of a new cluster proposes its settings once all members have reported their levels, and accepts
/// transactions meanwhile.
#[tokio::test]
async fn a_new_cluster_with_a_silent_member_accepts_transactions() {
    let (log, table, snapshots) = (SimulatedDisk::new(), MemoryTable::new(), SimulatedDisk::new());
    let replica = start_single_node(&log, &table, &snapshots).await;
    list_silent_node(&replica).await;
    let driver = start_driver(&replica).await;
    let transaction = TransactionId::new(SystemClock.now(), 1);
    let aborted = timeout(DEADLINE, async {
        loop {
            match driver.abort(transaction, Members::new()).await {
                // The leader has not read the voters' clocks yet.
                Err(DriverError::NotLeader) => sleep(Duration::from_millis(5)).await,
                aborted => return aborted,
            }
        }
    });
    let aborted = aborted.await.unwrap().unwrap();
    assert_eq!(aborted, Decision::Abort(AbortReason::Requested));
    assert_eq!(replica.settings(), None);
    stop(&driver, &replica).await;
}

#[tokio::test]
async fn an_upgrade_checks_the_node_that_is_being_added() {
    let replica = start_at_first_level(5000).await;
    let driver = start_driver(&replica).await;
    let changing = replica.shared.membership_lock.lock().await;
    let mut finishing = pin!(driver.finish_upgrade());
    assert!(poll!(&mut finishing).is_pending());
    list_silent_node(&replica).await;
    drop(changing);
    let refused = finishing.await.map_err(|error| error.to_string()).unwrap_err();
    assert!(refused.contains("n4 at 127.0.0.1:1 does not answer"), "{refused}");
    assert_eq!(replica.settings(), None);
    stop(&driver, &replica).await;
}

#[tokio::test]
async fn membership_changes_wait_for_the_outcome_of_a_level_change() {
    let replica = start_at_first_level(50).await;
    let driver = start_driver(&replica).await;
    let proposal_guard = replica.shared.proposal_lock.write().await;
    let mut finishing = pin!(driver.finish_upgrade());
    assert!(poll!(&mut finishing).is_pending());
    // The level change takes longer than the timeout of proposals.
    for number in 0..3 {
        let busy = replica.propose([decide(number, 1, 1)]).await;
        assert!(matches!(busy, Err(ProposeError::Busy)), "{busy:?}");
    }
    assert!(poll!(&mut finishing).is_pending());
    assert!(replica.shared.membership_lock.try_lock().is_err());
    drop(proposal_guard);
    assert_eq!(finishing.await.unwrap(), Level::HIGHEST);
    stop(&driver, &replica).await;
}

#[tokio::test]
async fn a_node_added_while_the_level_rises_has_to_support_it() {
    let replica = start_at_first_level(5000).await;
    let changing = replica.shared.membership_lock.lock().await;
    let mut adding = pin!(replica.add_node(NodeId(4), NOWHERE, Level::FIRST));
    assert!(poll!(&mut adding).is_pending());
    let raised = Command::Configure(Setting::Level {
        level: Level::SETTINGS,
        identity: ClusterIdentity::from_u128(7),
        window: Duration::from_secs(86_400),
    });
    replica.propose([raised]).await.unwrap();
    drop(changing);
    let refused = adding.await.unwrap_err();
    assert!(matches!(refused, MembershipError::TooOld { .. }), "{refused}");
    let message = refused.to_string();
    assert!(
        message.contains("n4 at 127.0.0.1:1 supports up to level 0"),
        "{message}"
    );
    assert_eq!(replica.status().nodes.len(), 1, "nothing was changed");
    replica.shutdown().await;
}

#[tokio::test]
async fn a_participant_has_several_addresses_only_once_the_upgrade_is_finished() {
    let replica = start_at_first_level(5000).await;
    let driver = start_driver(&replica).await;
    let registering = RegisterMessage {
        participant: "orders".parse().unwrap(),
        registration: RegistryEntry {
            addresses: Addresses::Shared(["a:1".to_owned(), "b:1".to_owned()].into()),
            witness: Witness::default(),
        },
        purpose: RegistrationPurpose::Start,
    };
    let known = || replica.registration(&registering.participant).unwrap();
    let refused = driver.register(registering.clone(), None).await.unwrap_err();
    let message = refused.to_string();
    assert!(
        message.contains("at level 0; run `unanimo upgrade finish`"),
        "{message}"
    );
    assert_eq!(known(), None);
    driver.finish_upgrade().await.unwrap();
    driver.register(registering.clone(), None).await.unwrap();
    assert_eq!(*known().unwrap(), registering.registration);
    stop(&driver, &replica).await;
}

/// Data of the oldest release opens at the first level, and the cluster skips all levels in between.
#[tokio::test]
async fn a_cluster_at_the_first_level_refuses_later_features_until_the_upgrade_is_finished() {
    let replica = start_at_first_level(60_000).await;
    let driver = start_driver(&replica).await;
    let lost = ClusterIdentity::from_u128(7);
    let participant = "orders".parse().unwrap();
    for (refusal, needed) in [
        (
            driver.set_window(60).await.unwrap_err().to_string(),
            Level::SETTINGS,
        ),
        (
            driver
                .remove_participant(participant)
                .await
                .unwrap_err()
                .to_string(),
            Level::SETTINGS,
        ),
        (
            driver.backup().await.map(drop).unwrap_err().to_string(),
            Level::SETTINGS,
        ),
        (driver.audit_trail().await.unwrap_err().to_string(), Level::AUDIT),
        (
            driver.accept_participants_of(lost).await.unwrap_err().to_string(),
            Level::RECOVERY,
        ),
    ] {
        let expected =
            format!("needs level {needed}, and the cluster is at level 0; run `unanimo upgrade finish`");
        assert!(refusal.contains(&expected), "{refusal}");
    }
    assert_eq!(replica.settings(), None);
    assert_eq!(driver.finish_upgrade().await.unwrap(), Level::HIGHEST);
    assert!(driver.audit_trail().await.unwrap().is_empty());
    stop(&driver, &replica).await;
}
