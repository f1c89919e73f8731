//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use bench::loads::Load;
use bench::program_comparison::MIN_PAIRS;
use bench::single_point::SinglePoint;
use bench::{AdapterSettings, BankArguments, MAX_MEMBERS, PaymentMode, Size, Storage};
use clap::{ArgGroup, Parser, Subcommand};
use unanimo_harness::duration;

/// Measures what a transaction costs, compared with the same changes without one.
#[derive(Debug, Parser)]
#[command(name = "bench", group = ArgGroup::new("single").args(["only", "against"]).multiple(true))]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// Print JSON lines.
    #[arg(long)]
    pub(crate) json: bool,
    /// Measure these loads. All of them are measured if none is named, and nothing else is chosen.
    #[arg(long, value_name = "NAME", num_args = 0.., value_delimiter = ',')]
    #[arg(conflicts_with_all = ["only", "retained", "http", "pairs", "in_flight", "members", "hot", "nodes", "seconds"])]
    loads: Option<Vec<Load>>,
    /// With --loads: the timeout of payments during an overload and beside a dead participant. The duration of
    /// these loads is proportional to it.
    #[arg(long, value_name = "SECONDS", default_value_t = 10, requires = "loads")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=60))]
    pub(crate) timeout: u64,
    /// Where the banks keep their accounts. Default: postgres for the loads, and otherwise journal.
    #[arg(long, value_name = "STORAGE")]
    pub(crate) bank: Option<Storage>,
    #[command(flatten)]
    pub(crate) adapter: AdapterSettings,
    /// Use TLS on all connections.
    #[arg(long, conflicts_with = "against")]
    pub(crate) tls: bool,
    /// Take the answer to a transaction once it is decided, instead of once the banks have applied it.
    #[arg(long, conflicts_with = "against")]
    pub(crate) early_answer: bool,
    /// Measure the loads in fewer and shorter turns, or --http in shorter ones.
    #[arg(long, conflicts_with_all = ["only", "retained"])]
    pub(crate) quick: bool,
    /// Number of turns, instead of 9, or 3 with --quick. With --http: instead of 5.
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["only", "retained"])]
    #[arg(value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) turns: Option<u8>,
    /// Time for each variant in each turn, such as 500ms.
    #[arg(long, value_name = "TIME", conflicts_with_all = ["only", "retained"])]
    #[arg(value_parser = duration(Duration::from_millis(50)..=Duration::from_secs(600)))]
    pub(crate) turn_length: Option<Duration>,
    /// Measure what this many retained transactions cost a node, and a tenth of them.
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["single", "bank", "tls", "early_answer"])]
    #[arg(value_parser = clap::value_parser!(u64).range(bench::retention_cost::MIN_RETAINED..))]
    pub(crate) retained: Option<u64>,
    /// Compare HTTP and JSON with unary gRPC calls.
    #[arg(long, conflicts_with_all = ["single", "retained", "bank", "tls", "early_answer"])]
    pub(crate) http: bool,
    /// Measure one payment mode only, for profiling.
    #[arg(long, value_name = "MODE")]
    only: Option<PaymentMode>,
    /// A/B comparison: measure one mode (transactions, unless --only names another) alternately with this
    /// build and the given one. With --loads: the other build of the load `no-conflicts`.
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

impl Arguments {
    /// The loads that were requested, if any. An empty list stands for all.
    pub(crate) fn loads(&self) -> Option<&[Load]> {
        let is_implied = self.one().is_none() && self.retained.is_none() && !self.http;
        self.loads.as_deref().or(is_implied.then_some(&[]))
    }

    /// Refuses the combinations that depend on more than the presence of two flags.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.against.is_some()
            && self.loads.is_none()
            && (self.quick || self.turns.is_some() || self.turn_length.is_some())
        {
            return Err("--against without --loads has no turns; use --seconds and --pairs");
        }
        let is_on_files = self
            .bank
            .map_or(self.loads().is_none(), |bank| bank == Storage::Journal);
        if is_on_files && self.adapter.kind.is_some() {
            return Err("--kind needs banks in a database; choose one with --bank");
        }
        Ok(())
    }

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
