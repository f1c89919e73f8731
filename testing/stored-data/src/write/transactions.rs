//! Writes holds, and branches in doubt, with those of [`answers`] and [`tickets`]. Dropping a runtime kills
//! the participants or the coordinator that it runs.

use tokio::runtime::Runtime;
use unanimo_client::{Decision, IdempotencyKey};
use unanimo_harness::{PATIENCE, wait_until};

use super::answers;
use super::tickets::{self, CLAIMED, Tickets};
use crate::facts::Facts;
use crate::service::answers::{TRANSFERS, retried, start_escrows, transfer};
use crate::service::participants::{Cluster, GATE, MEMBERS, STAGE};
use crate::service::tickets::{Call, start_agents};

/// The gate votes after the members have died, after the coordinator has died, and never.
const STAGES: [(&str, u8); 3] = [("decided", 1), ("prepared", 2), ("unvoted", 3)];

/// Returns the prepared tickets of each server.
pub(super) fn write(cluster: &Cluster, own: &Runtime, facts: &mut Facts) -> [Vec<Call>; 2] {
    own.block_on(answers::create_tables(cluster));
    own.block_on(tickets::create_databases(cluster));
    let [coordinator_runtime, gate_runtime, members_runtime] = [(); 3].map(|()| Runtime::new().unwrap());
    coordinator_runtime.block_on(async { cluster.start_coordinator() });
    let gate = gate_runtime.block_on(cluster.start(GATE, 1));
    let members = members_runtime.block_on(cluster.start_members());
    let escrows = members_runtime.block_on(start_escrows(cluster));
    let agents = members_runtime.block_on(start_agents(cluster));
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
    let tickets = own.block_on(Tickets::start(cluster, facts));
    let mut transfers = own.block_on(answers::start(&client, facts));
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
        // One transaction is applied, and each stage has an order, a transfer, and perhaps a hold's order.
        let of_members = members
            .iter()
            .map(|one| (&one.participant, if one.member.reserves { 10 } else { 7 }));
        let of_escrows = escrows.iter().map(|escrow| (escrow, 3));
        let of_agents = agents.iter().map(|agent| (agent, CLAIMED.len() as u64));
        for (participant, promises) in of_members.chain(of_escrows).chain(of_agents) {
            wait_until("the promises", async || {
                participant.statistics().voted_yes == promises
            })
            .await;
        }
        // Replies share a stream, so the earlier votes have reached the coordinator when these transactions
        // have committed.
        tickets::apply_one(cluster, facts).await;
        committed.push(answers::commit(TRANSFERS[3].0, transfer(&client, TRANSFERS[3])).await);
        for participant in escrows.iter().chain(&agents) {
            wait_until("the first commit", async || {
                participant.statistics().committed == 1
            })
            .await;
        }
        let last = submit("last", MEMBERS.map(|member| member.branch("last", 0)).to_vec());
        committed.push(last.await.unwrap());
    });
    drop((members, escrows, agents, members_runtime));

    STAGE.send_replace(1);
    committed.extend(submitted.drain(..2).map(|decided| own.block_on(decided).unwrap()));
    committed.push(own.block_on(transfers.remove(0)).unwrap());
    committed.push(own.block_on(answers::commit("flaky-retried", retried(&client))));
    let tickets = own.block_on(tickets.finish(cluster));
    submitted
        .iter()
        .chain(&transfers)
        .for_each(|undecided| undecided.abort());
    let votes = gate.participant.statistics().voted_yes;
    drop(coordinator_runtime);
    STAGE.send_replace(2);
    let has_promised = async || gate.participant.statistics().voted_yes == votes + 4;
    own.block_on(wait_until("the gate's promises", has_promised));
    drop((gate, gate_runtime));

    let expiry = "update unanimo_holds set expires = '2200-01-01' where hold in ('open', 'held-unvoted'); \
                  update unanimo_holds set expires = '2020-01-01' where hold not in ('open', 'held-unvoted')";
    for server in cluster.servers() {
        own.block_on(server.query(expiry));
    }
    facts.transactions.extend(committed);
    tickets
}
