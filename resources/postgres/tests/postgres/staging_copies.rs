//! A complete copy of a running participant's data starts with the same name and cluster.

use std::process::Command;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use unanimo_client::Decision;
use unanimo_coordinator::Operator;
use unanimo_participant::ParticipantOptions;

use crate::cluster::Shop;
use crate::dialect::SERVER;
use crate::per_database::Kind;
use crate::processes::{Process, submit};
use crate::support::{Script, TIMEOUT, World, connect};

/// A participant in a database of its own, and the process of its copy.
struct Copies {
    shop: Shop,
    production: World,
    staging: World,
    original: Process,
    copy: Process,
}

/// The URL of a new database on the common server.
async fn create_database(name: &str) -> String {
    let server = connect(&crate::dialect::server_url().await).await;
    server
        .batch_execute(&format!("create database {name}"))
        .await
        .unwrap();
    SERVER.lock().unwrap().url(name)
}

fn dump(url: &str) -> String {
    let mut command = SERVER.lock().unwrap().command("pg_dump");
    let output = command.args(["--inserts", "--no-owner", url]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let dump = String::from_utf8(output.stdout).unwrap();
    // Lines with a backslash are commands for `psql`.
    let statements: Vec<&str> = dump.lines().filter(|line| !line.starts_with('\\')).collect();
    statements.join("\n")
}

impl Copies {
    async fn start(name: &str, has_folder: bool) -> Self {
        let shop = Shop::start().await;
        let options = |port| -> ParticipantOptions {
            let mut options = shop.options(name, port);
            options.data = options.data.filter(|_| has_folder);
            options
        };
        let mut original = options(1);
        // A renewal would advance the original's position, after which R11 alone refuses the copy.
        original.retry_pause_max = Duration::from_secs(3600);
        let url = create_database(name).await;
        let production = World::at(&url, name).await;
        let original = Process::start(&production.url, original).await;

        let staging_url = create_database(&format!("{name}_staging")).await;
        connect(&staging_url)
            .await
            .batch_execute(&dump(&url))
            .await
            .unwrap();
        let staging_url = production.url.replace(&url, &staging_url);
        let staging = World {
            name: name.to_owned(),
            client: connect(&staging_url).await,
            url: staging_url,
        };
        // Ages the dump. With a recent heartbeat of the original in it, the copy would register both
        // addresses for some seconds.
        let aged = "update unanimo_processes set seen = seen - interval '1 hour'";
        if !has_folder {
            staging.client.batch_execute(aged).await.unwrap();
        }
        let mut copy = options(2);
        if let Some(folder) = &mut copy.data {
            let journal = folder.join("journal");
            folder.set_extension("staging");
            std::fs::create_dir(&*folder).unwrap();
            assert!(
                Command::new("cp")
                    .arg("-r")
                    .arg(journal)
                    .arg(folder)
                    .status()
                    .unwrap()
                    .success()
            );
        }
        let copy = Kind::Prepared.start_unregistered(&staging.url, copy).await;
        Self {
            shop,
            production,
            staging,
            original,
            copy,
        }
    }

    fn operator(&self) -> Operator {
        Operator::of(&self.shop.options("any", 1).coordinators[0]).unwrap()
    }

    /// Waits until the leader has held the copy back, and returns the copy's generation.
    async fn waiting_generation(&self) -> String {
        let polling = async {
            loop {
                assert!(
                    !self.copy.participant.statistics().registered,
                    "the copy has replaced the original"
                );
                let refused = self
                    .operator()
                    .admit_generation(self.production.name.clone(), "g0".to_owned())
                    .await;
                let refused = refused.unwrap_err().to_string();
                if let Some((_, waiting)) = refused.split_once("Waiting: g") {
                    return format!("g{}", waiting.split_once(". ").unwrap().0);
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(TIMEOUT, polling).await.unwrap()
    }

    /// Commits a transaction, and waits for its row in this database.
    async fn commit_in(&self, world: &World) {
        let script = Script::new(&["insert into seats values (1, 'a')"]);
        let decided = submit(&self.shop, &[(&world.name, &script)]).await.unwrap();
        assert_eq!(decided.unwrap(), Decision::Commit);
        world.wait_until("select exists (select from seats)").await;
    }

    fn end(self) {
        self.original.kill();
        self.copy.kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_takes_no_commit_while_the_original_runs() {
    for (name, has_folder) in [("copied", true), ("copied_shared", false)] {
        let copies = Copies::start(name, has_folder).await;
        copies.waiting_generation().await;
        copies.commit_in(&copies.production).await;
        assert!(copies.staging.taken().await.is_empty());
        copies.end();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_admits_a_waiting_copy() {
    let copies = Copies::start("admitted", false).await;
    let (name, generation) = (copies.production.name.clone(), copies.waiting_generation().await);
    copies
        .operator()
        .admit_generation(name, generation)
        .await
        .unwrap();
    copies.copy.wait_until(|statistics| statistics.registered).await;
    copies.commit_in(&copies.staging).await;
    copies.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_takes_over_once_the_original_cannot_write() {
    for (name, has_folder) in [("unwritable", true), ("unwritable_shared", false)] {
        let copies = Copies::start(name, has_folder).await;
        copies.waiting_generation().await;
        let end = format!("select pg_terminate_backend(pid) from pg_stat_activity where datname = '{name}'");
        for statement in [format!("alter database {name} allow_connections false"), end] {
            copies.staging.client.batch_execute(&statement).await.unwrap();
        }
        copies.copy.wait_until(|statistics| statistics.registered).await;
        copies.commit_in(&copies.staging).await;
        copies.end();
    }
}
