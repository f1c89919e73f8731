//! Branches in doubt and holds, on every kind of participant.

use std::process::Command;

use unanimo_client::{Client, Decision, IdempotencyKey, Operation, ParticipantId};
use unanimo_coordinator::Operator;
use unanimo_harness::{PATIENCE, PortBlock, wait_until};
use unanimo_messages::{MariaDbConnector, PostgresConnector};

use super::{RELEASES, facts, file, load};
use crate::servers::{Server, scratch};
use crate::service::broker::Broker;
use crate::service::messages::{mark, message};
use crate::service::participants::{Cluster, GATE, MEMBERS, Member};
use crate::service::{self, Connector};

/// The items of the stored transactions that commit.
const SOLD: [&str; 4] = ["applied", "decided", "last", "prepared"];

#[tokio::test(flavor = "multi_thread")]
async fn branches_in_doubt_are_resolved_and_holds_are_kept() {
    for release in RELEASES {
        let scratch = scratch();
        let mut tar = Command::new("tar");
        tar.arg("xzf").arg(file(release, "folders.tar.gz"));
        assert!(tar.arg("-C").arg(scratch.path()).status().unwrap().success());
        let cluster = Cluster {
            postgres: load(release, Server::postgres(scratch.path())).await,
            mariadb: load(release, Server::mariadb(scratch.path())).await,
            folders: scratch.path().join("folders"),
            host: "127.0.0.1",
            ports: PortBlock::claim().unwrap(),
        };
        Box::pin(check(release, &cluster)).await;
    }
}

async fn check(release: &str, cluster: &Cluster) {
    let started = tokio::time::timeout(PATIENCE, async {
        let postgres: PostgresConnector = service::start(&cluster.postgres.url()).await;
        let mariadb: MariaDbConnector = service::start(&cluster.mariadb.url()).await;
        cluster.start_coordinator();
        (
            postgres,
            mariadb,
            tokio::join!(cluster.start(GATE, 1), cluster.start_members()),
        )
    });
    let (postgres, mariadb, (_gate, members)) = started.await.expect("the start waits for a branch in doubt");
    for member in MEMBERS {
        wait_for_effects(cluster, member, &[]).await;
    }
    for server in [&cluster.postgres, &cluster.mariadb] {
        wait_until("the end of the prepared transactions", async || {
            server.prepared().await.is_empty()
        })
        .await;
    }
    messages_of_branches_follow_the_decision(&postgres, &cluster.postgres, &MEMBERS[..2]).await;
    messages_of_branches_follow_the_decision(&mariadb, &cluster.mariadb, &MEMBERS[4..5]).await;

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
            wait_for_effects(cluster, member, &later).await;
        }
        Operator::of(&cluster.address(0))
            .unwrap()
            .finish_upgrade()
            .await
            .unwrap();
    }
    for one in &members {
        let is_idle = async || one.participant.statistics().in_doubt == 0;
        wait_until("the end of all doubt", is_idle).await;
        assert_eq!(one.participant.statistics().violations, 0, "{}", one.member.name);
        wait_for_effects(cluster, one.member, &later).await;
    }
}

async fn commit(client: &Client, branches: Vec<(ParticipantId, Operation)>) {
    let decision = client.submit(client.new_transaction(), branches, PATIENCE).await;
    assert_eq!(decision.unwrap(), Decision::Commit);
}

/// Waits until a member has exactly the effects of the stored work, and of the `later` items and holds that
/// were sold.
async fn wait_for_effects(cluster: &Cluster, member: Member, later: &[(&str, &str)]) {
    let mut sold = SOLD.to_vec();
    sold.extend(later.iter().map(|(item, _)| item));
    let mut expected = Vec::new();
    if member.reserves {
        sold.extend(["held-decided", "held-prepared"]);
        let cancelled = ["unvoted", "expired"];
        let reserved = sold.iter().chain(&cancelled).chain(&["open", "held-unvoted"]);
        expected.extend(reserved.map(|item| format!("{item} reserved")));
        expected.extend(cancelled.map(|item| format!("{item} cancelled")));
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
    database: &impl Connector,
    server: &Server,
    members: &[Member],
) {
    let (broker, _) = Broker::new();
    let relay = broker.relay(&server.url()).await;
    for member in members {
        for item in SOLD {
            assert!(!mark(database, member.name, &message(item)).await, "{item}");
        }
        assert!(mark(database, member.name, &message("unvoted")).await);
        let sent = || broker.published(member.name);
        wait_until("the messages of the branches", async || {
            sent().len() >= SOLD.len()
        })
        .await;
        assert!(sent().iter().all(|message| message.transaction.is_some()));
        let mut keys: Vec<String> = sent().into_iter().map(|message| message.key).collect();
        keys.sort();
        assert_eq!(keys, SOLD);
    }
    relay.stop().await;
}
