//! Writes holds, and branches in doubt. Dropping a runtime kills the participants or the coordinator that it
//! runs.

use std::collections::BTreeMap;

use tokio::runtime::Runtime;
use unanimo_client::{Decision, IdempotencyKey};
use unanimo_harness::{PATIENCE, wait_until};

use crate::service::participants::{Cluster, GATE, MEMBERS, STAGE};

/// The gate votes after the members have died, after the coordinator has died, and never.
const STAGES: [(&str, u8); 3] = [("decided", 1), ("prepared", 2), ("unvoted", 3)];

/// Returns the ids of the transactions that the initiator has seen commit.
pub(super) fn write(cluster: &Cluster, own: &Runtime) -> BTreeMap<String, String> {
    let [coordinator_runtime, gate_runtime, members_runtime] = [(); 3].map(|()| Runtime::new().unwrap());
    coordinator_runtime.block_on(async { cluster.start_coordinator() });
    let gate = gate_runtime.block_on(cluster.start(GATE, 1));
    let members = members_runtime.block_on(cluster.start_members());
    let client = own.block_on(async { cluster.client() });
    let submit = |key: &str, branches| {
        let (client, key) = (client.clone(), key.to_owned());
        own.spawn(async move {
            let checked = IdempotencyKey::new(&key).unwrap();
            let (id, decision) = client
                .submit_with_key(&checked, branches, PATIENCE)
                .await
                .unwrap();
            assert_eq!(decision, Decision::Commit);
            (key, id.to_string())
        })
    };

    let applied = submit(
        "applied",
        MEMBERS.map(|member| member.branch("applied", 0)).to_vec(),
    );
    let mut committed = vec![own.block_on(applied).unwrap()];
    members_runtime.block_on(async {
        for one in &members {
            let is_applied = async || one.participant.statistics().committed == 1;
            wait_until("the first commit", is_applied).await;
            for item in ["open", "expired", "held-decided", "held-prepared", "held-unvoted"] {
                one.hold(item).await;
            }
        }
    });
    let mut submitted = Vec::new();
    for (item, stage) in STAGES {
        let branches = MEMBERS.into_iter().map(|member| member.branch(item, 0));
        submitted.push(submit(item, branches.chain([GATE.branch(item, stage)]).collect()));
        let item = format!("held-{item}");
        let reserving = MEMBERS.into_iter().filter(|member| member.reserves);
        let branches = reserving.map(|member| member.branch_of_hold(&item));
        submitted.push(submit(
            &item,
            branches.chain([GATE.branch(&item, stage)]).collect(),
        ));
    }
    own.block_on(async {
        for one in &members {
            let promises = if one.member.reserves { 6 } else { 3 };
            let has_promised = async || one.participant.statistics().voted_yes == 1 + promises;
            wait_until("the promises", has_promised).await;
        }
        // Replies share a stream, so the earlier votes have reached the coordinator when this transaction has
        // committed.
        let last = submit("last", MEMBERS.map(|member| member.branch("last", 0)).to_vec());
        committed.push(last.await.unwrap());
    });
    drop((members, members_runtime));

    STAGE.send_replace(1);
    committed.extend(submitted.drain(..2).map(|decided| own.block_on(decided).unwrap()));
    submitted.iter().for_each(|undecided| undecided.abort());
    drop(coordinator_runtime);
    STAGE.send_replace(2);
    let has_promised = async || gate.participant.statistics().voted_yes == 4;
    own.block_on(wait_until("the gate's promises", has_promised));
    drop((gate, gate_runtime));

    let expiry = "update unanimo_holds set expires = '2200-01-01' where hold in ('open', 'held-unvoted'); \
                  update unanimo_holds set expires = '2020-01-01' where hold not in ('open', 'held-unvoted')";
    for server in [&cluster.postgres, &cluster.mariadb] {
        own.block_on(server.query(expiry));
    }
    committed.into_iter().collect()
}
