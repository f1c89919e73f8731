//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use bench::program_comparison::MIN_PAIRS;
use bench::single_point::SinglePoint;
use bench::{AdapterSettings, BankConfig, DatabaseUrl, MAX_MEMBERS, PaymentMode, Size, Storage};
use clap::{ArgGroup, Args, Parser, Subcommand};
use unanimo_core::{ClusterId, ParticipantId};

/// Measures what a transaction costs, compared with the same changes without one.
#[derive(Debug, Parser)]
#[command(name = "bench", group = ArgGroup::new("single").args(["only", "against"]).multiple(true))]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// Print JSON lines; the last one is the summary.
    #[arg(long)]
    pub(crate) json: bool,
    /// Also write an HTML page with charts.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["single", "retained", "bank"])]
    pub(crate) html: Option<PathBuf>,
    /// Where the banks keep their accounts. With a database, compare transactions with the same SQL without a
    /// coordinator.
    #[arg(long, value_name = "STORAGE", default_value = "journal")]
    pub(crate) bank: Storage,
    #[command(flatten)]
    pub(crate) adapter: AdapterSettings,
    /// Use TLS on all connections. By default TLS is used only to compare it with plain text.
    #[arg(long, conflicts_with = "against")]
    pub(crate) tls: bool,
    /// Take the answer to a transaction once it is decided, instead of once the banks have applied it.
    #[arg(long, conflicts_with = "against")]
    pub(crate) early_answer: bool,
    /// Measure only the most important points, within two minutes.
    #[arg(long, conflicts_with_all = ["single", "retained"])]
    pub(crate) quick: bool,
    /// Number of turns at each point, instead of 5. With a database and without --quick, three times as many
    /// are run.
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["single", "retained"])]
    #[arg(value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) turns: Option<u8>,
    /// Measure the cost of retaining this many decisions, instead of the usual points.
    #[arg(long, value_name = "DECISIONS", conflicts_with = "single")]
    pub(crate) retained: Option<u64>,
    /// Compare HTTP and JSON with unary gRPC calls, instead of the usual points.
    #[arg(long, conflicts_with_all = ["single", "retained", "bank", "tls", "early_answer", "html"])]
    pub(crate) http: bool,
    /// Measure one payment mode only, for profiling.
    #[arg(long, value_name = "MODE")]
    only: Option<PaymentMode>,
    /// A/B comparison: measure one mode (transactions, unless --only names another) alternately with this
    /// build and the given one.
    #[arg(long, value_name = "BINARY")]
    pub(crate) against: Option<PathBuf>,
    /// With --against: number of measurements of each build.
    #[arg(long, value_name = "COUNT", default_value_t = MIN_PAIRS, requires = "against")]
    #[arg(value_parser = clap::value_parser!(u16).range(i64::from(MIN_PAIRS)..))]
    pub(crate) pairs: u16,
    /// With --only or --against: payments in flight.
    #[arg(long, value_name = "COUNT", default_value_t = 256, requires = "single")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=4096))]
    in_flight: u16,
    /// With --only or --against: banks in each payment.
    #[arg(long, value_name = "COUNT", default_value_t = 2, requires = "single")]
    #[arg(value_parser = clap::value_parser!(u16).range(2..=i64::from(MAX_MEMBERS)))]
    members: u16,
    /// With --only or --against: debit the same account in every payment, to measure lock contention.
    #[arg(long, requires = "single")]
    hot: bool,
    /// With --only or --against: coordinator nodes: 1, 3 or 5.
    #[arg(long, value_name = "COUNT", default_value_t = 3, requires = "single", value_parser = cluster_size)]
    nodes: u16,
    /// With --only or --against: how long to measure.
    #[arg(long, value_name = "SECONDS", default_value_t = 10, requires = "single")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// The folder for the data of all processes, removed at exit. It has to be on a disk.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) data: Option<PathBuf>,
}

/// Subcommands of the processes that the benchmark starts.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a coordinator node.
    #[command(hide = true)]
    Coordinator {
        #[arg(long)]
        config: PathBuf,
        #[arg(long)]
        probe: String,
    },
    /// Run a bank.
    #[command(hide = true)]
    Bank(BankArguments),
}

#[derive(Debug, Args)]
pub(crate) struct BankArguments {
    #[arg(long)]
    name: ParticipantId,
    #[arg(long)]
    cluster: ClusterId,
    #[arg(long)]
    listen: String,
    #[arg(long, value_delimiter = ',')]
    coordinators: Vec<String>,
    #[arg(long)]
    data: PathBuf,
    #[arg(long)]
    certificates: Option<PathBuf>,
    #[arg(long)]
    postgres: Option<String>,
    #[arg(long)]
    mariadb: Option<String>,
    #[command(flatten)]
    adapter: AdapterSettings,
}

impl From<BankArguments> for BankConfig {
    fn from(bank: BankArguments) -> Self {
        let postgres = bank.postgres.map(DatabaseUrl::Postgres);
        let mariadb = bank.mariadb.map(DatabaseUrl::MariaDb);
        Self {
            name: bank.name,
            cluster: bank.cluster,
            listen: bank.listen,
            coordinators: bank.coordinators,
            data: bank.data,
            certificates: bank.certificates,
            database: postgres.or(mariadb),
            adapter: bank.adapter,
        }
    }
}

impl Arguments {
    /// The single point that was requested, if any.
    pub(crate) fn one(&self) -> Option<SinglePoint> {
        Some(SinglePoint {
            mode: self
                .only
                .or(self.against.as_ref().map(|_| PaymentMode::Unanimo))?,
            in_flight: usize::from(self.in_flight),
            size: Size {
                nodes: self.nodes,
                members: self.members,
            },
            hot: self.hot,
            duration: Duration::from_secs(self.seconds),
        })
    }
}

fn cluster_size(text: &str) -> Result<u16, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("the number of nodes must be 1, 3 or 5".to_owned()),
    }
}
