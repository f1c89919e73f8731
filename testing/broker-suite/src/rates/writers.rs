//! Clients that update an account in each transaction, used to measure the overhead of also sending a
//! message.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use serde_json::json;
use tokio::time::sleep;
use unanimo_messages::{
    BoxError, Connection as _, Database as _, Event, Outbox, PostgresConnection, PostgresConnector,
};

use super::{ACCOUNTS, TIMED, TOPIC, quartiles};

/// How long one mode runs before the other takes its turn. Short, so that both run under the same disk and
/// CPU conditions.
const TURN: Duration = Duration::from_millis(100);

/// What a transaction does besides updating the account.
#[derive(Clone, Copy)]
pub(super) enum Mode {
    Plain,
    Send,
    /// Sends a message, and pauses for this long after the commit.
    SendAndPause(Duration),
}

/// The transactions of all clients in one turn.
pub(super) struct Turn {
    /// Transactions a second.
    pub(super) rate: f64,
    /// The numbers of the messages, and when they were committed.
    pub(super) commits: Vec<(u64, Instant)>,
}

/// Clients that keep their connections, as those of a service do.
pub(super) struct Writers(Vec<Writer>);

struct Writer {
    connection: PostgresConnection,
    client: u64,
    /// The number of the client's last message. Numbers are unique across clients.
    number: u64,
}

/// Compares transactions without and with a message, each for `duration`. No relay runs.
pub(super) async fn compare(url: &str, duration: Duration) -> Result<Vec<serde_json::Value>, BoxError> {
    const MODES: [Mode; 2] = [Mode::Plain, Mode::Send];
    let mut figures = Vec::new();
    for clients in [1, 16] {
        let mut writers = Writers::connect(url, clients).await?;
        let mut rounds = Vec::new();
        for round in 0..=duration.div_duration_f64(TURN).ceil().max(1.0) as usize {
            let mut rates = [0.0; MODES.len()];
            for turn in round..round + MODES.len() {
                let mode = turn % MODES.len();
                rates[mode] = writers.write(TURN, MODES[mode]).await?.rate;
            }
            rounds.push(rates);
        }
        // The first round is a warm-up, which prepares the statements.
        let quartiles = |figure: fn(&[f64; 2]) -> f64| quartiles(rounds[1..].iter().map(figure).collect());
        let ([_, plain, _], [_, sending, _]) = (quartiles(|rates| rates[0]), quartiles(|rates| rates[1]));
        let [low, ratio, high] = quartiles(|rates| rates[1] / rates[0]);
        println!(
            "  {clients:>2} clients: {plain:.0} transactions a second; with a message {ratio:.2} ({low:.2}-{high:.2})"
        );
        figures.push(json!({
            "clients": clients,
            "plain": plain,
            "sending": sending,
            "ratio": ratio,
            "middle_half": [low, high],
        }));
    }
    Ok(figures)
}

impl Writers {
    pub(super) async fn connect(url: &str, clients: u64) -> Result<Self, BoxError> {
        let database = PostgresConnector::new(url, None).await?;
        let connections = try_join_all((0..clients).map(|_| database.connect())).await?;
        let writers = connections
            .into_iter()
            .zip(0..)
            .map(|(connection, client)| Writer {
                connection,
                client,
                number: client << 32,
            });
        Ok(Self(writers.collect()))
    }

    pub(super) async fn write(&mut self, duration: Duration, mode: Mode) -> Result<Turn, BoxError> {
        let begun = Instant::now();
        let running = self.0.drain(..).map(|mut writer| {
            tokio::spawn(async move {
                let commits = writer.write(begun + duration, mode).await;
                (writer, commits)
            })
        });
        let mut commits = Vec::new();
        for (writer, own) in try_join_all(running).await? {
            commits.extend(own?);
            self.0.push(writer);
        }
        let rate = commits.len() as f64 / begun.elapsed().as_secs_f64();
        Ok(Turn { rate, commits })
    }
}

impl Writer {
    /// Runs transactions. Returns their numbers, and when they were committed.
    async fn write(&mut self, until: Instant, mode: Mode) -> Result<Vec<(u64, Instant)>, BoxError> {
        const UPDATE: &str = "update accounts set balance = balance - 1 where id = $1";
        let (connection, outbox, mut commits) = (&mut self.connection, Outbox::new(TOPIC), Vec::new());
        while Instant::now() < until {
            self.number += 1;
            let account = (self.number * 7919 + self.client * 613) % ACCOUNTS;
            let payload = [&self.number.to_be_bytes()[..], &[b'x'; 192]].concat();
            let event = Event {
                key: &account.to_string(),
                kind: TIMED,
                payload: &payload,
            };
            connection.begin().await?;
            connection.execute(UPDATE, &[&i64::try_from(account)?]).await?;
            match mode {
                // Bypasses `Connection::commit`, whose check for a failed statement would slow down the
                // baseline.
                Mode::Plain => connection.batch_execute("commit").await?,
                Mode::Send | Mode::SendAndPause(_) => {
                    outbox.send(connection, event).await?;
                    connection.commit().await?;
                }
            }
            commits.push((self.number, Instant::now()));
            if let Mode::SendAndPause(pause) = mode {
                sleep(pause).await;
            }
        }
        Ok(commits)
    }
}
