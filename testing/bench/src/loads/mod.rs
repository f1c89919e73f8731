//! The loads that services meet: hot rows, too much traffic, a dead neighbour and a slow network.
//!
//! Each load runs on a cluster of its own, and yields [rows](Row). A row compares the load with a reference
//! that was measured on the same cluster, so its figure depends little on the machine. As everywhere in the
//! benchmark, there are no rows unless the balances add up.

mod dead_participant;
mod delay;
mod forced_writes;
mod overload;
mod row;
mod throughput;

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use unanimo_postgres::BoxError;

use crate::program_comparison::{Comparison, MIN_PAIRS};
use crate::single_point::SinglePoint;
use crate::{BankKind, ClusterSettings, PaymentMode, Size, Storage, Turns};
use row::Figure;
pub use row::Row;

/// A load, with its reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Load {
    /// One row at each bank, against one client; ten rows, against interactive calls in a fixed order.
    Contention,
    /// Twice and ten times the capacity, in an open loop.
    Overload,
    /// Transactions beside a dead bank that half of all traffic names.
    DeadParticipant,
    /// Round trips in sequence until a commit can be read, with every link delayed.
    Delay,
    /// Prepared transactions, or banks on files, against plain changes.
    Prepared,
    /// Reservations one at a time, against plain statements.
    Reservations,
    /// Escrow in batches, on 10,000 rows and on ten, against plain statements.
    Escrow,
    /// Interactive transactions against plain changes.
    Interactive,
    /// Forced writes of a database for each promise.
    ForcedWrites,
    /// Transactions without conflicts, against the build that --against names.
    NoConflicts,
}

/// How the loads are measured.
#[derive(Clone, Debug)]
pub struct LoadPlan {
    /// Where the banks keep their accounts. `None` stands for PostgreSQL, and adds banks on files to
    /// [`Load::Interactive`], where a database hides the cost of the calls.
    pub storage: Option<Storage>,
    /// Whether turns are fewer and shorter.
    pub quick: bool,
    /// Number of turns, instead of the default.
    pub turns: Option<usize>,
    /// Time for each variant in each turn, instead of the default.
    pub turn_length: Option<Duration>,
    /// The timeout of payments in the loads with an open loop.
    pub timeout: Duration,
    /// The other build's executable, for [`Load::NoConflicts`].
    pub against: Option<PathBuf>,
}

impl Load {
    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Contention => "contention",
            Self::Overload => "overload",
            Self::DeadParticipant => "dead-participant",
            Self::Delay => "delay",
            Self::Prepared => "prepared",
            Self::Reservations => "reservations",
            Self::Escrow => "escrow",
            Self::Interactive => "interactive",
            Self::ForcedWrites => "forced-writes",
            Self::NoConflicts => "no-conflicts",
        }
    }

    /// The kind of the banks under this load.
    fn kind(self, storage: Storage, chosen: Option<BankKind>) -> BankKind {
        let of_single_point = match storage {
            Storage::Journal | Storage::Postgres => BankKind::Prepared,
            Storage::MariaDb | Storage::MySql => BankKind::Reservations,
        };
        match self {
            Self::Contention | Self::Overload | Self::DeadParticipant | Self::Delay => {
                chosen.unwrap_or(BankKind::Prepared)
            }
            Self::Prepared | Self::Interactive => BankKind::Prepared,
            Self::Reservations => BankKind::Reservations,
            Self::Escrow => BankKind::Escrow,
            Self::ForcedWrites => of_single_point,
            Self::NoConflicts => chosen.unwrap_or(of_single_point),
        }
    }
}

impl LoadPlan {
    /// The loads to measure, each with its storage: those that are named, or else all that apply. Fails if a
    /// named one does not apply.
    pub fn select(&self, named: &[Load], kind: Option<BankKind>) -> Result<Vec<(Load, Storage)>, String> {
        let storage = self.storage.unwrap_or(Storage::Postgres);
        let mut selected = Vec::new();
        for &load in if named.is_empty() {
            Load::value_variants()
        } else {
            named
        } {
            match self.missing_for(load, storage, kind) {
                None => selected.push((load, storage)),
                Some(_) if named.is_empty() => {}
                Some(missing) => return Err(format!("the load {} needs {missing}", load.name())),
            }
            if load == Load::Interactive && self.storage.is_none() {
                selected.push((load, Storage::Journal));
            }
        }
        Ok(selected)
    }

    fn missing_for(&self, load: Load, storage: Storage, kind: Option<BankKind>) -> Option<&'static str> {
        match load {
            Load::Reservations | Load::Escrow | Load::ForcedWrites if storage == Storage::Journal => {
                Some("banks in a database (--bank)")
            }
            Load::Overload if kind == Some(BankKind::Escrow) => {
                Some("banks with a handler that can take time (--kind)")
            }
            Load::NoConflicts if self.against.is_none() => Some("another build (--against)"),
            _ => None,
        }
    }

    /// Measures one load.
    pub async fn measure(
        &self,
        load: Load,
        storage: Storage,
        given: &ClusterSettings,
    ) -> Result<Vec<Row>, BoxError> {
        let kind = load.kind(storage, given.adapter.kind);
        let mut settings = ClusterSettings {
            storage,
            proxies: load == Load::Delay,
            ..given.clone()
        };
        let work_ms = given.adapter.work_ms.unwrap_or(overload::WORK_MS);
        settings.adapter.work_ms = (load == Load::Overload).then_some(work_ms);
        if load != Load::NoConflicts {
            settings.adapter.kind = Some(kind);
            settings.adapter.one_statement = true;
        }
        let (settings, turns, timeout) = (&settings, self.turns(), self.timeout);
        let modes: &[_] = match kind {
            BankKind::Prepared => &[PaymentMode::Unanimo, PaymentMode::Interactive],
            _ => &[PaymentMode::Unanimo],
        };
        // An open loop is measured once, for long enough that its payments can time out.
        let duration = timeout * if self.quick { 1 } else { 3 };
        let figures = match load {
            Load::Contention => throughput::contention(settings, modes, turns).await?,
            Load::Overload => overload::measure(settings, modes, timeout, duration / 2).await?,
            Load::DeadParticipant => dead_participant::measure(settings, modes, timeout, duration).await?,
            Load::Delay => delay::measure(settings, modes, turns.count).await?,
            Load::Prepared | Load::Reservations | Load::Escrow => {
                throughput::one_shot(settings, turns).await?
            }
            Load::Interactive => vec![throughput::interactive(settings, turns).await?],
            Load::ForcedWrites => {
                let writes = forced_writes::count_promise_writes(settings).await?;
                vec![Figure::once(
                    "forced writes of the database for each promise",
                    writes,
                )]
            }
            Load::NoConflicts => vec![self.compare_builds(settings).await?],
        };
        let row = |figure| Row::new(load.name(), storage, kind, figure);
        Ok(figures.into_iter().map(row).collect())
    }

    /// Both builds get only the settings of the command line, because the other one may not know the rest.
    async fn compare_builds(&self, settings: &ClusterSettings) -> Result<Figure, BoxError> {
        let turns = self.turns();
        let pairs = self.turns.or(self.quick.then_some(turns.count));
        let comparison = Comparison {
            other: self.against.clone().ok_or("no other build is named")?,
            this: settings.executable.clone(),
            folder: settings.folder.clone(),
            storage: settings.storage,
            adapter: settings.adapter,
            one: SinglePoint {
                mode: PaymentMode::Unanimo,
                in_flight: throughput::IN_FLIGHT,
                size: Size::USUAL,
                hot: false,
                duration: (turns.duration * 2).max(Duration::from_secs(1)),
            },
            pairs: pairs.map_or(Ok(MIN_PAIRS), u16::try_from)?,
        };
        let compared = comparison.run(|_| ()).await?;
        let name = format!(
            "one-shot, {} clients: throughput over the other build's",
            throughput::IN_FLIGHT
        );
        Ok(Figure::new(name, compared.throughput)
            .with("p50_ratio", compared.latency_p50.median)
            .with("p99_ratio", compared.latency_p99.median))
    }

    fn turns(&self) -> Turns {
        let (count, seconds) = if self.quick { (3, 1) } else { (9, 2) };
        Turns {
            count: self.turns.unwrap_or(count),
            duration: self.turn_length.unwrap_or(Duration::from_secs(seconds)),
        }
    }
}
