//! The command line.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory as _, Parser, Subcommand, ValueEnum};
use reference_bank::BankName;
use unanimo_harness::{DatabaseProduct, duration};
use unanimo_program::{expanded_path, parse_arguments};

use crate::banks::process::BankArguments;
use crate::cluster::tls_change::TlsChange;
use crate::input::MAX_ROWS;

/// Limits a run to one hour, because the audit keeps a few hundred bytes in memory for every transfer.
const MAX_SECONDS: usize = 3600;
/// Allowed intervals between kills. Restarting a killed process takes a second, hence the minimum.
const KILL_INTERVAL_RANGE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3600);
/// Maximum processes per bank. All of them run on this machine, and share one database server.
const MAX_PROCESSES: i64 = 8;
/// Allowed intervals between audits. An audit blocks new transfers for tens of milliseconds, hence the
/// minimum.
const AUDIT_INTERVAL_RANGE: RangeInclusive<Duration> = Duration::from_millis(20)..=Duration::from_secs(3600);

/// Transfers between two banks, each applied at both or at neither, while processes are killed.
///
/// Starts three coordinators and two banks, runs transfers, kills the leader and a bank under load, and
/// audits the result. Exit codes: 0 if the audit passes, 1 if it fails or did not run, 2 on bad input, 130 if
/// interrupted.
#[derive(Debug, Parser)]
#[command(name = "bank-transfer", version, args_conflicts_with_subcommands = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    #[command(flatten)]
    pub(crate) run: RunArguments,
}

impl Arguments {
    /// Parses the command line. Exits with a message if it is wrong.
    pub(crate) fn read() -> Self {
        let parsed = parse_arguments::<Self>().validate();
        parsed.unwrap_or_else(|error| error.exit())
    }

    fn validate(self) -> Result<Self, clap::Error> {
        let has_database = !self.run.databases().is_empty();
        if self.run.kill_database_every.is_some() && !has_database {
            let problem = "--kill-database-every needs a database: use it with --bank-north or --bank-south, and postgres, mariadb or mysql";
            return Err(Self::command().error(ErrorKind::MissingRequiredArgument, problem));
        }
        if self.run.bank_processes.is_some() && !has_database {
            let problem = "--bank-processes needs a database: use it with --bank-north or --bank-south, and postgres, mariadb or mysql";
            return Err(Self::command().error(ErrorKind::MissingRequiredArgument, problem));
        }
        Ok(self)
    }
}

#[derive(Debug, Args)]
pub(crate) struct RunArguments {
    /// Transfers to run: a CSV file with the columns from, to, amount and key, as spreadsheets save it.
    /// Without it, a sample of 12,000 is run.
    #[arg(long, value_name = "FILE", conflicts_with = "transfers")]
    pub(crate) input: Option<PathBuf>,
    /// Generate this many transfers instead of reading them.
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = from_one_to(MAX_ROWS))]
    pub(crate) transfers: Option<usize>,
    /// Seed of the generated transfers.
    #[arg(long, default_value_t = 1, conflicts_with = "input", value_name = "SEED")]
    pub(crate) seed: u64,
    /// Generate transfers for this many seconds.
    #[arg(
        long,
        value_name = "N",
        allow_negative_numbers = true,
        conflicts_with_all = ["input", "transfers"],
        value_parser = from_one_to(MAX_SECONDS)
    )]
    pub(crate) seconds: Option<usize>,
    /// Transfers in flight.
    #[arg(long, default_value_t = 64, value_name = "N", value_parser = from_one_to(2000))]
    pub(crate) in_flight: usize,
    /// Take the answer to a transfer once it is decided, instead of once the banks have applied it.
    #[arg(long, conflicts_with = "tls_change")]
    pub(crate) early_answer: bool,
    /// Where bank-north keeps its accounts. With postgres, mariadb and mysql the program starts a private
    /// server.
    #[arg(long, value_name = "STORAGE", default_value = "embedded")]
    pub(crate) bank_north: Storage,
    /// Where bank-south keeps its accounts.
    #[arg(long, value_name = "STORAGE", default_value = "embedded")]
    pub(crate) bank_south: Storage,
    /// Run this many identical processes for each bank that uses a database. They share a journal in that
    /// database.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=MAX_PROCESSES))]
    pub(crate) bank_processes: Option<u16>,
    /// Kill no process. Without this and the next three options, the leader is killed after 25% of the
    /// transfers, a bank after 60%, and a database server, if there is one, after 80%.
    #[arg(long, conflicts_with_all = ["kill_leader_every", "kill_bank_every", "kill_database_every"])]
    pub(crate) no_faults: bool,
    /// Kill the leader at this interval, such as 5s, whenever all three coordinators have caught up.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = duration(KILL_INTERVAL_RANGE))]
    pub(crate) kill_leader_every: Option<Duration>,
    /// Kill the banks in turn at this interval, whenever both are up. Without --kill-database-every, their
    /// database servers are killed in turn with them.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = duration(KILL_INTERVAL_RANGE))]
    pub(crate) kill_bank_every: Option<Duration>,
    /// Kill the database servers in turn at this interval, whenever both banks are up.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = duration(KILL_INTERVAL_RANGE))]
    pub(crate) kill_database_every: Option<Duration>,
    /// Pause the processes of banks for this long, such as 20s, instead of killing them. Their connections
    /// stay open. The report counts each pause as a kill.
    #[arg(
        long,
        value_name = "TIME",
        allow_hyphen_values = true,
        value_parser = duration(KILL_INTERVAL_RANGE),
        requires_all = ["bank_processes", "kill_bank_every"]
    )]
    pub(crate) pause_banks_for: Option<Duration>,
    /// Audit the sum of all accounts at this interval, such as 200ms, each time in a transaction.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = duration(AUDIT_INTERVAL_RANGE))]
    pub(crate) audit_every: Option<Duration>,
    /// Watch the processes with a private Prometheus server and these alert rules, such as
    /// deploy/monitoring/alerts.yml. The run fails if an alert fires.
    #[arg(
        long,
        value_name = "FILE",
        requires = "no_faults",
        conflicts_with_all = ["other_coordinator", "other_bank"]
    )]
    pub(crate) alerts: Option<PathBuf>,
    /// Another version of this program, which each coordinator runs on alternate starts, to test a rolling
    /// upgrade and downgrade under load.
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) other_coordinator: Option<PathBuf>,
    /// Another version of this program, which each bank runs on alternate starts.
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) other_bank: Option<PathBuf>,
    /// Change the TLS setup of all connections, and kill no process. The value from-plain-text enables TLS in
    /// a rolling restart; the value authority replaces all certificates with those of a new authority.
    /// Transfers are generated until the change is complete.
    #[arg(
        long,
        value_name = "CHANGE",
        conflicts_with_all = ["input", "transfers", "seconds", "no_faults", "kill_leader_every", "kill_bank_every"],
        conflicts_with_all = ["kill_database_every", "other_coordinator", "other_bank"]
    )]
    pub(crate) tls_change: Option<TlsChange>,
    /// Print one JSON object instead of the table.
    #[arg(long)]
    pub(crate) json: bool,
    /// Keep the data and logs of all processes in this folder, which must be new or empty. By default they
    /// are in a temporary folder, which is removed after a successful run.
    #[arg(long, value_name = "DIR", value_parser = expanded_path())]
    pub(crate) data: Option<PathBuf>,
}

/// Where a bank keeps its accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Storage {
    /// In the bank's own files.
    Embedded,
    /// In a PostgreSQL server.
    Postgres,
    /// In a MariaDB server.
    Mariadb,
    /// In a MySQL server.
    Mysql,
}

impl RunArguments {
    /// The banks that have a database, each with its product.
    pub(crate) fn databases(&self) -> Vec<(BankName, DatabaseProduct)> {
        let with_product = |(bank, storage)| match storage {
            Storage::Embedded => None,
            Storage::Postgres => Some((bank, DatabaseProduct::Postgres)),
            Storage::Mariadb => Some((bank, DatabaseProduct::MariaDb)),
            Storage::Mysql => Some((bank, DatabaseProduct::MySql)),
        };
        let storages = [
            (BankName::North, self.bank_north),
            (BankName::South, self.bank_south),
        ];
        storages.into_iter().filter_map(with_product).collect()
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Write transfers as a CSV file to standard output. The sample is `generate --transfers 12000 --seed 1`.
    #[command(hide = true)]
    Generate {
        #[arg(long, value_parser = from_one_to(MAX_ROWS))]
        transfers: usize,
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Run a coordinator node of the cluster until standard input ends.
    #[command(hide = true)]
    Coordinator {
        #[arg(long)]
        config: PathBuf,
    },
    /// Run a bank of the cluster until standard input ends.
    #[command(hide = true)]
    Bank(BankArguments),
}

/// Parses a number from 1 to `max`.
fn from_one_to(max: usize) -> impl Fn(&str) -> Result<usize, String> + Clone + Send + Sync + 'static {
    move |text| match text.parse() {
        Ok(number) if (1..=max).contains(&number) => Ok(number),
        Ok(_) | Err(_) => Err(format!("use a number from 1 to {max}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(arguments: &[&str]) -> String {
        let all = ["bank-transfer"].iter().chain(arguments);
        let parsed = Arguments::try_parse_from(all).and_then(Arguments::validate);
        parsed.unwrap_err().to_string()
    }

    #[test]
    fn the_arguments_are_consistent() {
        Arguments::command().debug_assert();
        let usual = Arguments::try_parse_from(["bank-transfer"]).unwrap();
        assert!(usual.command.is_none() && usual.run.input.is_none() && !usual.run.no_faults);
        assert_eq!(usual.run.in_flight, 64);
    }

    #[test]
    fn bad_arguments_are_refused_with_the_allowed_values() {
        let cases: [(&[&str], &str); 30] = [
            (&["--data", "\"/run\""], "only a shell removes the quotes"),
            (&["--seconds", "0"], "use a number from 1 to 3600"),
            (&["--seconds", "-1"], "use a number from 1 to 3600"),
            (&["--seconds", "5s"], "use a number from 1 to 3600"),
            (&["--seconds", "5", "--transfers", "3"], "cannot be used with"),
            (&["--seconds", "5", "--input", "a.csv"], "cannot be used with"),
            (
                &["--kill-leader-every", "5"],
                "use a time from 1s to 1h with its unit",
            ),
            (
                &["--kill-leader-every", "0s"],
                "invalid value '0s' for '--kill-leader-every <TIME>'",
            ),
            (
                &["--kill-leader-every", "-5s"],
                "invalid value '-5s' for '--kill-leader-every <TIME>'",
            ),
            (&["--kill-bank-every", "soon"], "such as 200ms, 5s or 1m"),
            (
                &["--kill-bank-every", "5 s"],
                "invalid value '5 s' for '--kill-bank-every <TIME>'",
            ),
            (
                &["--kill-bank-every", "99999999999999999999m"],
                "use a time from 1s to 1h",
            ),
            (&["--bank-processes", "3"], "--bank-processes needs a database"),
            (&["--kill-database-every", "15"], "use a time from 1s to 1h"),
            (
                &["--kill-database-every", "15s"],
                "--kill-database-every needs a database",
            ),
            (
                &[
                    "--bank-north",
                    "postgres",
                    "--no-faults",
                    "--kill-database-every",
                    "15s",
                ],
                "cannot be used with",
            ),
            (
                &["--bank-north", "sqlite"],
                "[possible values: embedded, postgres, mariadb, mysql]",
            ),
            (&["--audit-every", "1ms"], "use a time from 20ms to 1h"),
            (
                &["--audit-every", "2h"],
                "invalid value '2h' for '--audit-every <TIME>'",
            ),
            (
                &["--no-faults", "--kill-leader-every", "5s"],
                "cannot be used with",
            ),
            (&["--transfers", "0"], "use a number from 1 to 1000000"),
            (&["--transfers", "-5"], "use a number from 1 to 1000000"),
            (&["--transfers", "many"], "'many' for '--transfers <N>'"),
            (&["--in-flight", "0"], "use a number from 1 to 2000"),
            (&["--input", "a.csv", "--transfers", "3"], "cannot be used with"),
            (&["--input"], "--input <FILE>"),
            (
                &["--tls-change", "on"],
                "[possible values: from-plain-text, authority]",
            ),
            (
                &["--tls-change", "authority", "--other-bank", "old"],
                "cannot be used with",
            ),
            (&["--alerts", "rules.yml"], "--no-faults"),
            (&["--unknown"], "--unknown"),
        ];
        for (arguments, says) in cases {
            let error = refused(arguments);
            assert!(error.contains(says), "{arguments:?}: {error}");
        }
    }

    #[test]
    fn times_are_read_with_their_unit() {
        let read = |text: &str| {
            let arguments = ["bank-transfer", "--seconds", "60", "--kill-leader-every", text];
            Arguments::try_parse_from(arguments)
                .unwrap()
                .run
                .kill_leader_every
                .unwrap()
        };
        let times = ["1s", "1500ms", "2m", "3600s"].map(read);
        assert_eq!(times, [1000, 1500, 120_000, 3_600_000].map(Duration::from_millis));
    }
}
