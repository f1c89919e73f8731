//! The number of round trips in sequence, from a client's call until the commit can be read.
//!
//! Every link leads through a proxy, and all proxies deliver in common *rounds*. A message that answers
//! another one needs a later round, so the rounds of a transaction are never fewer than its messages in
//! sequence. Unrelated traffic or a slow machine can add rounds, so the tests look for the best case.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc, watch};
use unanimo_client::{Client, Outcome};
use unanimo_harness::{InProcessCluster, retry_until_ok, wait_until};
use unanimo_participant::{Participant, ParticipantOptions};
use unanimo_postgres::{BoxError, Postgres, PostgresOptions, Sql, Vote};

use crate::support::{TIMEOUT, World};

/// How long a round collects messages, so that those that are sent together share it.
const ROUND: Duration = Duration::from_millis(10);

/// One statement of each kind that the library recognises as a change.
const STATEMENTS: [&str; 3] = [
    "insert into seats values ($1)",
    "insert into seats values ($1) returning seat",
    "with taken as (insert into seats values ($1) returning seat) select seat from taken",
];

/// Proxies that deliver in rounds.
#[derive(Clone)]
struct Network {
    round: watch::Receiver<u64>,
    has_message: Arc<Notify>,
}

impl Network {
    fn start() -> Self {
        let ((rounds, round), has_message) = (watch::channel(0), Arc::new(Notify::new()));
        let notified = Arc::clone(&has_message);
        tokio::spawn(async move {
            loop {
                notified.notified().await;
                tokio::time::sleep(ROUND).await;
                // The other messages of this round must not begin an empty one.
                let _ = futures::FutureExt::now_or_never(notified.notified());
                rounds.send_modify(|round| *round += 1);
            }
        });
        Self { round, has_message }
    }

    fn round(&self) -> u64 {
        *self.round.borrow()
    }

    /// Starts a proxy, and returns its address.
    async fn link(&self, listen: &str, target: &str) -> String {
        let listener = TcpListener::bind(listen).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (network, target) = (self.clone(), target.to_owned());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let Ok(server) = TcpStream::connect(&target).await else {
                    continue;
                };
                let [(from_client, to_client), (from_server, to_server)] = [client, server].map(|stream| {
                    stream.set_nodelay(true).unwrap();
                    stream.into_split()
                });
                network.forward(from_client, to_server);
                network.forward(from_server, to_client);
            }
        });
        address
    }

    fn forward(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
        let ((sender, mut held), network) = (mpsc::unbounded_channel(), self.clone());
        tokio::spawn(async move {
            let mut buffer = vec![0; 64 * 1024];
            while let Ok(length @ 1..) = from.read(&mut buffer).await
                && sender.send((network.round(), buffer[..length].to_vec())).is_ok()
            {
                network.has_message.notify_one();
            }
        });
        let mut round = self.round.clone();
        tokio::spawn(async move {
            while let Some((sent_in, bytes)) = held.recv().await {
                if round.wait_for(|round| *round > sent_in).await.is_err() {
                    return;
                }
                if to.write_all(&bytes).await.is_err() {
                    return;
                }
            }
        });
    }
}

async fn take_seat(sql: &mut Sql, (kind, seat): (usize, i32)) -> Result<Vote, BoxError> {
    match kind {
        0 => drop(sql.execute(STATEMENTS[kind], &[&seat]).await?),
        _ => drop(sql.query_one(STATEMENTS[kind], &[&seat]).await?),
    }
    Ok(Vote::Yes)
}

/// Starts three coordinators and the participant `seats`.
async fn start(world: &World, network: &Network, has_folder: bool) -> (InProcessCluster, Participant) {
    // An append waits for the reply to a heartbeat.
    let settings = "raft = { heartbeat_ms = 1000, election_min_ms = 3000, election_max_ms = 6000 }";
    let cluster = InProcessCluster::new(&world.name, 3, settings);
    for node in 1..=3 {
        let mut config = cluster.config(node);
        config.listen = cluster.spare_address(node);
        network.link(config.address(), &config.listen).await;
        tokio::spawn(unanimo_coordinator::run(config, std::future::pending()));
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let address = network.link("127.0.0.1:0", &address).await;
    let (id, name, nodes) = (
        world.name.parse().unwrap(),
        "seats".parse().unwrap(),
        cluster.addresses(),
    );
    let options = match has_folder {
        true => ParticipantOptions::new(id, name, address, nodes, cluster.folder().join("seats")),
        false => ParticipantOptions::without_folder(id, name, address, nodes),
    };
    let server = world.url.split(['@', '/']).nth(3).unwrap();
    let url = world
        .url
        .replace(server, &network.link("127.0.0.1:0", server).await);
    let mut database = PostgresOptions::new(url, &options);
    database.operation_timeout = TIMEOUT;
    let postgres = Postgres::connect_with(database).await.unwrap();
    let participant = Participant::start(options, postgres.on("take", take_seat))
        .await
        .unwrap();
    let serving = participant.clone();
    tokio::spawn(async move { serving.serve(listener, std::future::pending()).await });
    wait_until("the registration", async || participant.statistics().registered).await;
    (cluster, participant)
}

async fn expect_round_trips(name: &str, has_folder: bool, expected: u64) {
    let (world, network) = (World::new(name).await, Network::start());
    let (cluster, _participant) = start(&world, &network, has_folder).await;
    let client = Client::connect(name.parse().unwrap(), cluster.addresses()).unwrap();
    let mut seat = 0;
    for (kind, statement) in STATEMENTS.iter().enumerate() {
        let mut fewest = u64::MAX;
        retry_until_ok(statement, async || {
            seat += 1;
            let transaction = client.transaction(format!("seat-{seat}")).timeout(TIMEOUT);
            let first_round = network.round();
            let outcome = transaction.call("seats", "take", (kind, seat)).run().await;
            let rounds = network.round() - first_round;
            assert!(matches!(outcome, Ok(Outcome::Committed(_))), "{outcome:?}");
            // An answer that has not waited for the commit would save trips.
            if world.taken().await.contains(&seat) {
                fewest = fewest.min(rounds);
            }
            (fewest <= 2 * expected)
                .then_some(())
                .ok_or(format!("{fewest} rounds"))
        })
        .await;
        assert_eq!(fewest, 2 * expected, "{statement}");
    }
}

/// The client's call, the key, `Prepare`, `begin` with the statement, `PREPARE TRANSACTION`, the decision,
/// `Commit`, and `COMMIT PREPARED`.
#[tokio::test]
async fn a_keyed_transaction_is_readable_after_eight_round_trips() {
    expect_round_trips("trips_with_folder", true, 8).await;
}

#[tokio::test]
async fn a_journal_in_the_database_adds_one_round_trip_for_the_record() {
    expect_round_trips("trips_without_folder", false, 9).await;
}
