//! Branches in doubt and holds, on every kind of participant. The transactions of [`answers`] and [`tickets`]
//! share their coordinator and gate, so one test continues them all.

use std::process::Command;

use tokio::runtime::Runtime;
use unanimo_client::{Client, Decision, IdempotencyKey, Operation, ParticipantId};
use unanimo_coordinator::Operator;
use unanimo_harness::{Flavor, PATIENCE, PortBlock, wait_until};
use unanimo_messages::{MariaDbConnector, PostgresConnector};

use super::{FIRST, answers, facts, file, load, releases, tickets};
use crate::servers::{Server, scratch};
use crate::service::answers::start_escrows;
use crate::service::broker::Broker;
use crate::service::messages::{mark, message};
use crate::service::participants::{Cluster, GATE, MEMBERS, Member, STAGE};
use crate::service::tickets::start_agents;
use crate::service::{self, Connector};

/// The items of the stored transactions that commit, sorted, and of those that abort.
fn items(release: &str) -> (Vec<&'static str>, Vec<&'static str>) {
    let (mut sold, mut aborted) = (vec!["applied", "decided", "last", "prepared"], vec!["unvoted"]);
    if release != FIRST {
        sold.extend(["result-applied", "result-decided", "result-prepared"]);
        aborted.push("result-unvoted");
    }
    (sold, aborted)
}

#[test]
fn branches_in_doubt_are_resolved_and_holds_are_kept() {
    // The gate neither waits nor fails.
    STAGE.send_replace(u8::MAX);
    for release in releases() {
        let scratch = scratch();
        let mut tar = Command::new("tar");
        tar.arg("xzf").arg(file(release, "folders.tar.gz"));
        assert!(tar.arg("-C").arg(scratch.path()).status().unwrap().success());
        let runtime = Runtime::new().unwrap();
        let loaded = |server| runtime.block_on(load(release, server));
        let cluster = Cluster {
            postgres: loaded(Server::postgres(scratch.path())),
            mariadb: loaded(Server::mariadb(scratch.path(), Flavor::under_test())),
            folders: scratch.path().join("folders"),
            host: "127.0.0.1",
            ports: PortBlock::claim().unwrap(),
        };
        runtime.block_on(Box::pin(check(release, &cluster)));
        // Ends the participants, which would otherwise call the next release's cluster on the same ports.
        drop(runtime);
    }
}

async fn check(release: &str, cluster: &Cluster) {
    let started = tokio::time::timeout(PATIENCE, async {
        let postgres: PostgresConnector = service::start(&cluster.postgres.url()).await;
        let mariadb: MariaDbConnector = service::start(&cluster.mariadb.url()).await;
        cluster.start_coordinator();
        let escrows_and_agents = async {
            if release == FIRST {
                return Vec::new();
            }
            answers::upgrade_tables(cluster).await;
            let (escrows, agents) = tokio::join!(start_escrows(cluster), start_agents(cluster));
            [escrows, agents].concat()
        };
        let participants = tokio::join!(
            cluster.start(GATE, 1),
            cluster.start_members(),
            escrows_and_agents
        );
        (postgres, mariadb, participants)
    });
    let (postgres, mariadb, (_gate, members, others)) =
        started.await.expect("the start waits for a branch in doubt");
    if release != FIRST {
        tickets::check(cluster, &facts(release)).await;
    }
    for member in MEMBERS {
        wait_for_effects(release, cluster, member, &[]).await;
    }
    for server in cluster.servers() {
        wait_until("the end of the prepared transactions", async || {
            server.prepared().await.is_empty()
        })
        .await;
    }
    messages_of_branches_follow_the_decision(release, &postgres, &cluster.postgres, &MEMBERS[..2]).await;
    messages_of_branches_follow_the_decision(release, &mariadb, &cluster.mariadb, &MEMBERS[4..5]).await;

    // The hold of an aborted order stays with its customer. One hold is ordered before the upgrade is
    // finished, and one after it.
    let client = cluster.client();
    let mut later = Vec::new();
    for (item, hold) in [("before", "open"), ("after", "held-unvoted")] {
        let repeated = IdempotencyKey::new("applied").unwrap();
        let branches = MEMBERS.map(|member| member.branch("applied", 0)).to_vec();
        let (id, decision) = client
            .submit_with_key(&repeated, branches, PATIENCE)
            .await
            .unwrap();
        let stored = &facts(release).transactions["applied"];
        assert_eq!((&id.to_string(), decision), (stored, Decision::Commit));

        commit(&client, MEMBERS.map(|member| member.branch(item, 0)).to_vec()).await;
        for one in &members {
            // Only renews the hold.
            one.hold(hold).await;
        }
        let reserving = MEMBERS.into_iter().filter(|member| member.reserves);
        commit(
            &client,
            reserving.map(|member| member.branch_of_hold(hold)).collect(),
        )
        .await;
        later.push((item, hold));
        for member in MEMBERS {
            wait_for_effects(release, cluster, member, &later).await;
        }
        Operator::of(&cluster.address(0))
            .unwrap()
            .finish_upgrade()
            .await
            .unwrap();
    }
    for participant in members.iter().map(|one| &one.participant).chain(&others) {
        wait_until("the end of all doubt", async || {
            participant.statistics().in_doubt == 0
        })
        .await;
        assert_eq!(participant.statistics().violations, 0);
    }
    for member in MEMBERS {
        wait_for_effects(release, cluster, member, &later).await;
    }
    if release != FIRST {
        answers::check(cluster, &facts(release)).await;
    }
}

async fn commit(client: &Client, branches: Vec<(ParticipantId, Operation)>) {
    let decision = client.submit(client.new_transaction(), branches, PATIENCE).await;
    assert_eq!(decision.unwrap(), Decision::Commit);
}

/// Waits until a member has exactly the effects of the stored work, and of the `later` items and holds that
/// were sold.
async fn wait_for_effects(release: &str, cluster: &Cluster, member: Member, later: &[(&str, &str)]) {
    let (mut sold, mut cancelled) = items(release);
    sold.extend(later.iter().map(|(item, _)| item));
    let mut expected = Vec::new();
    if member.reserves {
        sold.extend(["held-decided", "held-prepared"]);
        cancelled.push("expired");
        let reserved = sold.iter().chain(&cancelled).chain(&["open", "held-unvoted"]);
        expected.extend(reserved.map(|item| format!("{item} reserved")));
        expected.extend(cancelled.iter().map(|item| format!("{item} cancelled")));
        sold.extend(later.iter().map(|(_, hold)| hold));
    }
    expected.extend(sold.iter().map(|item| format!("{item} sold")));
    expected.sort();
    let prefix = format!("{} ", member.name);
    let effects = async || cluster.server(member).effects(&prefix).await;
    let mut printed = Vec::new();
    wait_until(&format!("{prefix}{expected:?}"), async || {
        let effects = effects().await;
        if effects != printed {
            println!("{prefix}has {effects:?}");
        }
        printed = effects;
        printed.len() >= expected.len()
    })
    .await;
    assert_eq!(printed, expected, "{}", member.name);
}

/// The marks and the messages of committed branches exist, and those of the aborted branch do not.
async fn messages_of_branches_follow_the_decision(
    release: &str,
    database: &impl Connector,
    server: &Server,
    members: &[Member],
) {
    let (sold, aborted) = items(release);
    let (broker, _) = Broker::new();
    let relay = broker.relay(&server.url()).await;
    for member in members {
        for item in &sold {
            assert!(!mark(database, member.name, &message(item)).await, "{item}");
        }
        for item in &aborted {
            assert!(mark(database, member.name, &message(item)).await, "{item}");
        }
        let sent = || broker.published(member.name);
        wait_until("the messages of the branches", async || {
            sent().len() >= sold.len()
        })
        .await;
        assert!(sent().iter().all(|message| message.transaction.is_some()));
        let mut keys: Vec<String> = sent().into_iter().map(|message| message.key).collect();
        keys.sort();
        assert_eq!(keys, sold);
    }
    relay.stop().await;
}
