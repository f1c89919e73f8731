//! Measures what retained transactions with random keys cost a node: disk, memory and restart time, and the
//! bytes written and CPU time for each further transaction. It compares a table with one of a tenth its size.
//!
//! The node is a [`SyntheticNode`] in this process. Its table is filled directly. Then transactions go
//! through its log, at a thousand in each second of cluster time, and as many expire. The figures cover the
//! time from one snapshot to the next, so they include exactly one.
//!
//! The smaller table first replaces all of its transactions twice, so that its files have reached their steady
//! state. The larger one would take too long for that.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fmt, fs, io};

use serde::Serialize;
use unanimo_coordinator::{Config, SyntheticNode};
use unanimo_core::attempt::Attempt;
use unanimo_core::table::{
    Addresses, ClusterIdentity, Command, DecisionRecord, Horizon, KeyBinding, KeySlot, Level, Proposal,
    RegistryEntry, Setting, Witness, retained_for,
};
use unanimo_core::{
    Decision, Generation, IdempotencyKey, Members, ParticipantId, Position, RequestHash, Timestamp,
    TransactionId,
};

use crate::system::usage::Usage;

/// The smallest table that is compared with a tenth of itself.
pub const MIN_RETAINED: u64 = 100_000;
/// Transactions between two steps of cluster time.
const PER_STEP: u64 = 4096;
/// Transactions in an entry of the log.
const PER_ENTRY: usize = 32;
/// How often the smaller table replaces its transactions before it is measured.
const TURNOVERS: u64 = 2;

/// The costs of two tables.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RetentionCost {
    /// A tenth of the transactions.
    pub smaller: TableCost,
    /// All transactions.
    pub larger: TableCost,
}

/// The costs of one table. Sizes on disk are bytes for each retained transaction.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct TableCost {
    /// Number of retained transactions.
    pub retained: u64,
    /// Mean size of the table.
    pub table_bytes: f64,
    /// Mean size of the snapshots, including the one that is being written.
    pub snapshot_bytes: f64,
    /// Mean size of the log.
    pub log_bytes: f64,
    /// The largest sum of the three.
    pub peak_bytes: f64,
    /// Bytes written to files for each new transaction.
    pub written_bytes: f64,
    /// CPU time for each new transaction, in microseconds.
    pub cpu_micros: f64,
    /// Resident memory of the process.
    pub memory_mib: f64,
    /// Time to open the node again, in seconds.
    pub restart_seconds: f64,
}

/// Measures tables of `retained` transactions and of a tenth of them, with their data in `folder`.
pub async fn measure(folder: &Path, retained: u64, progress: impl Fn(&str)) -> io::Result<RetentionCost> {
    Ok(RetentionCost {
        smaller: measure_table(folder, retained / 10, TURNOVERS, &progress).await?,
        larger: measure_table(folder, retained, 0, &progress).await?,
    })
}

async fn measure_table(
    folder: &Path,
    retained: u64,
    turnovers: u64,
    progress: &impl Fn(&str),
) -> io::Result<TableCost> {
    let folder = tempfile::tempdir_in(folder)?;
    let text = "cluster = \"bench\"\nnode = 1\nlisten = \"127.0.0.1:1\"\ndata = \"data\"\n\
                [[peers]]\nnode = 1\naddress = \"127.0.0.1:1\"\n";
    let mut config = Config::parse(text, &folder.path().join("node.toml")).map_err(io::Error::other)?;
    config.data = folder.path().join("data");
    progress(&format!("filling a table with {retained} transactions"));
    let mut load = Load::fill(SyntheticNode::open(&config).await?, retained).await?;
    while load.next < retained * (1 + turnovers) {
        load.until_snapshot(|| Ok(())).await?;
    }
    progress("measuring until the next snapshot");
    let (first, before, written_before) = (load.next, usage()?, written_bytes()?);
    let mut sizes = Vec::new();
    let sample = || {
        let [table, snapshots, log] =
            ["table", "snapshots", "log"].map(|part| bytes_in(&config.data.join(part)));
        sizes.push([table?, snapshots?, log?]);
        Ok(())
    };
    load.until_snapshot(sample).await?;
    let (count, after, written) = ((load.next - first) as f64, usage()?, written_bytes()?);
    let retained = load.next - load.expired;
    let mean = |part: usize| sizes.iter().map(|size| size[part] as f64).sum::<f64>() / sizes.len() as f64;
    let peak = sizes.iter().map(|size| size.iter().sum::<u64>()).max();
    load.node.close().await;
    Ok(TableCost {
        retained,
        table_bytes: mean(0) / retained as f64,
        snapshot_bytes: mean(1) / retained as f64,
        log_bytes: mean(2) / retained as f64,
        peak_bytes: peak.unwrap_or_default() as f64 / retained as f64,
        written_bytes: (written - written_before) as f64 / count,
        cpu_micros: (after.cpu_seconds - before.cpu_seconds) * 1e6 / count,
        memory_mib: after.resident_bytes as f64 / f64::from(1 << 20),
        restart_seconds: restart(&config).await?.as_secs_f64(),
    })
}

async fn restart(config: &Config) -> io::Result<Duration> {
    let closed = Instant::now();
    loop {
        let begun = Instant::now();
        match SyntheticNode::open(config).await {
            Ok(node) => {
                let took = begun.elapsed();
                node.close().await;
                return Ok(took);
            }
            // The tasks of the closed node hold the table's lock until they have ended.
            Err(_) if closed.elapsed() < Duration::from_secs(60) => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Numbered transactions of two members, one in each millisecond.
struct Load {
    node: SyntheticNode,
    members: Members,
    request_hash: RequestHash,
    /// The number of transactions to retain.
    window: u64,
    next: u64,
    expired: u64,
}

impl Load {
    async fn fill(node: SyntheticNode, retained: u64) -> io::Result<Self> {
        let members = ["bank-a", "bank-b"].map(|name| ParticipantId::new(name).expect("a valid name"));
        let members = Members::from(members);
        let load = Self {
            node,
            request_hash: RequestHash::of_members(&members),
            members,
            window: retained,
            next: retained,
            expired: 0,
        };
        load.node.propose(vec![load.first_commands()]).await?;
        let mut transactions = (0..retained).map(|number| {
            let record = DecisionRecord {
                unacknowledged: Members::new(),
                recorded: time(number),
                ..load.proposal(number).record()
            };
            (KeySlot::from(key(number)), load.binding(number), record)
        });
        load.node.preload(&mut transactions).await?;
        Ok(load)
    }

    fn first_commands(&self) -> Vec<Command> {
        // A cluster retains records a little longer than its window.
        let wanted = Duration::from_millis(self.window);
        let level = Command::Configure(Setting::Level {
            level: Level::HIGHEST,
            identity: ClusterIdentity::from_u128(1),
            window: wanted.mul_f64(wanted.div_duration_f64(retained_for(wanted))),
        });
        let registrations = self.witnesses(0).into_iter().map(|(participant, witness)| {
            let addresses = Addresses::One("127.0.0.1:1".to_owned());
            let registration = RegistryEntry { addresses, witness };
            Command::Register {
                participant,
                registration,
            }
        });
        [level, self.advance(0)]
            .into_iter()
            .chain(registrations)
            .collect()
    }

    /// Runs transactions until a snapshot is complete, and calls `sample` after each step.
    async fn until_snapshot(&mut self, mut sample: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        let before = self.node.snapshot_index();
        while self.node.snapshot_index() == before {
            self.step().await?;
            sample()?;
        }
        Ok(())
    }

    async fn step(&mut self) -> io::Result<()> {
        self.node.propose(vec![vec![self.advance(self.next)]]).await?;
        self.expired += self.node.expire().await?;
        let numbers: Vec<u64> = (self.next..self.next + PER_STEP).collect();
        self.next += PER_STEP;
        let entries = |command: &dyn Fn(u64) -> Command| {
            let entry = |numbers: &[u64]| numbers.iter().copied().map(command).collect();
            numbers.chunks(PER_ENTRY).map(entry).collect()
        };
        let binds = entries(&|number| Command::Bind {
            key: key(number),
            binding: self.binding(number),
            after: None,
        });
        self.node.propose(binds).await?;
        let decisions = entries(&|number| Command::Decide(self.proposal(number)));
        self.node.propose(decisions).await?;
        let acknowledge = |numbers: &[u64]| {
            vec![Command::Acknowledge {
                transactions: numbers.iter().copied().map(transaction).collect(),
                participants: self.members.clone(),
                witnesses: self.witnesses(self.next),
            }]
        };
        self.node
            .propose(numbers.chunks(PER_ENTRY).map(acknowledge).collect())
            .await
    }

    fn advance(&self, number: u64) -> Command {
        Command::Advance(Horizon {
            time: time(number),
            watermark: TransactionId::first_at(time(number.saturating_sub(self.window))),
        })
    }

    fn binding(&self, number: u64) -> KeyBinding {
        KeyBinding {
            transaction: transaction(number),
            request_hash: self.request_hash,
            attempt: Attempt::OneShot,
            owner: None,
            holder: None,
            others: Default::default(),
        }
    }

    fn proposal(&self, number: u64) -> Proposal {
        Proposal {
            transaction: transaction(number),
            decision: Decision::Commit,
            results: Default::default(),
            request_hash: self.request_hash,
            members: self.members.clone(),
            unacknowledged: self.members.clone(),
            witnesses: self.witnesses(number),
            decided_at: time(number),
        }
    }

    fn witnesses(&self, position: u64) -> BTreeMap<ParticipantId, Witness> {
        let witness = Witness {
            generation: Generation(1),
            position: Position(position),
        };
        self.members
            .iter()
            .map(|member| (member.clone(), witness))
            .collect()
    }
}

fn time(number: u64) -> Timestamp {
    Timestamp::from_unix_ms(1_700_000_000_000 + number)
}

fn transaction(number: u64) -> TransactionId {
    TransactionId::new(time(number), u128::from(scramble(number)))
}

fn scramble(number: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    number.hash(&mut hasher);
    hasher.finish()
}

/// As long as a UUID.
fn key(number: u64) -> IdempotencyKey {
    IdempotencyKey::new(&format!("{:016x}{number:020}", scramble(number))).expect("a valid key")
}

fn usage() -> io::Result<Usage> {
    Usage::of(std::process::id()).map_err(io::Error::other)
}

/// The bytes that this process has passed to calls that write.
fn written_bytes() -> io::Result<u64> {
    let counters = fs::read_to_string("/proc/self/io")?;
    let written = counters
        .lines()
        .find_map(|line| line.strip_prefix("wchar: ")?.parse().ok());
    written.ok_or_else(|| io::Error::other("/proc/self/io has no wchar"))
}

/// The size of the files in a folder. A file that is removed meanwhile counts as empty.
fn bytes_in(folder: &Path) -> io::Result<u64> {
    let sizes = fs::read_dir(folder)?.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()));
    Ok(sizes.sum())
}

impl fmt::Display for RetentionCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut row = |name: &str, decimals: usize, figure: fn(&TableCost) -> f64| {
            let (smaller, larger) = (figure(&self.smaller), figure(&self.larger));
            writeln!(
                f,
                "{name:<46}{smaller:>11.decimals$}{larger:>11.decimals$}{:>8.2}x",
                larger / smaller
            )
        };
        row("retained transactions with random keys", 0, |cost| {
            cost.retained as f64
        })?;
        row("bytes of disk for each retained one", 0, |cost| {
            cost.table_bytes + cost.snapshot_bytes + cost.log_bytes
        })?;
        row("  table", 0, |cost| cost.table_bytes)?;
        row("  snapshots", 0, |cost| cost.snapshot_bytes)?;
        row("  log", 0, |cost| cost.log_bytes)?;
        row("  all three at their peak", 0, |cost| cost.peak_bytes)?;
        row("bytes written for each new transaction", 0, |cost| {
            cost.written_bytes
        })?;
        row("µs of CPU for each new transaction", 1, |cost| cost.cpu_micros)?;
        row("MiB of memory", 0, |cost| cost.memory_mib)?;
        row("seconds to restart", 1, |cost| cost.restart_seconds)
    }
}
