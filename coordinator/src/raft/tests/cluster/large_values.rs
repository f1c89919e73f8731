//! Decisions with the largest results, in entries that are as full as the proposer can make them.

use unanimo_core::Output;
use unanimo_core::table::{ClusterIdentity, Command, Level, Setting};

use super::node::{Cluster, DEADLINE};
use crate::raft::ProposeError;
use crate::raft::tests::fixture::{acknowledge, decide, participant, transaction};

#[tokio::test(flavor = "multi_thread")]
async fn full_batches_of_the_largest_results_and_their_acknowledgements_fit_once_split() {
    let mut cluster = Cluster::form(3, |_| {}).await;
    let leader = &cluster.nodes[&cluster.leader().await];
    let level = Command::Configure(Setting::Level {
        level: Level::HIGHEST,
        identity: ClusterIdentity::from_u128(1),
        window: DEADLINE,
    });
    leader.propose(vec![level]).await.unwrap();
    let result = Output::new(vec![7; Output::MAX_BYTES]);
    let mut decisions: Vec<_> = (0..256).map(|number| decide(number, 2, 1)).collect();
    for decision in &mut decisions {
        if let Command::Decide(proposal) = decision {
            proposal.results.insert(participant(0), result.clone());
        }
    }
    let acknowledgements = (0..256).map(|number| acknowledge(number, [0, 1])).collect();
    // The decisions exceed a message, and the records that their acknowledgements rewrite exceed a batch.
    for (commands, fitting) in [(decisions, 120), (acknowledgements, 170)] {
        let whole = leader.propose(commands.clone()).await;
        assert!(matches!(whole, Err(ProposeError::TooLarge { .. })));
        for part in commands.chunks(fitting) {
            leader.propose(part.to_vec()).await.unwrap();
        }
    }
    leader.replica.take_snapshot().await.unwrap();
    cluster.assert_same().await;
    for node in cluster.nodes.values() {
        let record = node.replica.record(transaction(255)).unwrap().unwrap();
        assert!(record.is_ended() && record.results[&participant(0)] == result);
        assert!(node.replica.watch_failure().borrow().is_none());
    }
    cluster.stop_all().await;
}
