//! The kinds of banks, and their settings.

use clap::{Args, ValueEnum};

/// Where the banks keep their accounts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Storage {
    /// In each bank's own journal and table.
    #[default]
    Journal,
    /// In PostgreSQL, a server for each bank.
    Postgres,
    /// In MariaDB, a server for each bank.
    #[value(name = "mariadb")]
    MariaDb,
    /// In MySQL, a server for each bank.
    #[value(name = "mysql")]
    MySql,
}

/// How a bank in a database keeps its promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BankKind {
    /// The server prepares the SQL transaction (`PREPARE TRANSACTION` or XA), and keeps its rows locked.
    Prepared,
    /// A reservation for each payment, which is confirmed or cancelled after the decision.
    Reservations,
    /// The library's escrow, which makes reservations in batches with its own SQL.
    Escrow,
}

/// The settings of a bank and of its database adapter. `None` selects the default.
#[derive(Args, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdapterSettings {
    /// With a database: how the banks keep their promises. Default: prepared, but reservations for a single
    /// point on MariaDB or MySQL.
    #[arg(long, value_name = "KIND")]
    pub kind: Option<BankKind>,
    /// Maximum branches in flight at each bank, instead of the library's default.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    pub bank_in_flight: Option<u16>,
    /// Mean time that a bank spends on each operation of a transaction, which bounds its capacity. With
    /// --loads it applies only to the overload, where the default is 200.
    #[arg(long, value_name = "MILLISECONDS", value_parser = clap::value_parser!(u16).range(1..))]
    pub work_ms: Option<u16>,
    /// With PostgreSQL: a prepared transaction runs the single statement of a plain change, instead of an
    /// update and an insert. With --loads it always does.
    #[arg(long)]
    pub one_statement: bool,
    /// With a database: maximum connections of each bank for operations.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    pub connections: Option<u16>,
    /// With a database: maximum connections of each bank for commits and aborts.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    pub finishing_connections: Option<u16>,
}

impl Storage {
    /// The name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Journal => "journal",
            Self::Postgres => "postgres",
            Self::MariaDb => "mariadb",
            Self::MySql => "mysql",
        }
    }
}

impl BankKind {
    /// The name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Prepared => "prepared",
            Self::Reservations => "reservations",
            Self::Escrow => "escrow",
        }
    }
}

impl AdapterSettings {
    /// The command-line arguments for these settings.
    pub(crate) fn arguments(self) -> impl Iterator<Item = String> {
        let values = [
            ("--bank-in-flight", self.bank_in_flight),
            ("--work-ms", self.work_ms),
            ("--connections", self.connections),
            ("--finishing-connections", self.finishing_connections),
        ];
        let set = values
            .into_iter()
            .filter_map(|(name, value)| Some([name.to_owned(), value?.to_string()]));
        let kind = self.kind.map(|kind| ["--kind", kind.name()].map(str::to_owned));
        let one_statement = self.one_statement.then(|| "--one-statement".to_owned());
        set.chain(kind).flatten().chain(one_statement)
    }

    /// The number of operations on which a bank works at a time. The default is that of the adapters' pools.
    pub(crate) fn workers(self) -> usize {
        self.connections.unwrap_or(16).into()
    }

    /// Overrides a resource manager's pool sizes with those that are set here.
    pub(crate) fn set_pool_sizes(self, connections: &mut usize, finishing_connections: &mut usize) {
        if let Some(size) = self.connections {
            *connections = size.into();
        }
        if let Some(size) = self.finishing_connections {
            *finishing_connections = size.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    #[test]
    fn a_bank_gets_the_settings_of_the_command_line() {
        for settings in [
            AdapterSettings::default(),
            AdapterSettings {
                kind: Some(BankKind::Reservations),
                bank_in_flight: Some(200),
                work_ms: Some(50),
                one_statement: true,
                connections: Some(32),
                finishing_connections: Some(16),
            },
        ] {
            let command = AdapterSettings::augment_args(Command::new("bank").no_binary_name(true));
            let matches = command.try_get_matches_from(settings.arguments()).unwrap();
            assert_eq!(AdapterSettings::from_arg_matches(&matches).unwrap(), settings);
            let (mut operations, mut finishing) = (1, 2);
            settings.set_pool_sizes(&mut operations, &mut finishing);
            assert_eq!(operations, usize::from(settings.connections.unwrap_or(1)));
            assert_eq!(
                finishing,
                usize::from(settings.finishing_connections.unwrap_or(2))
            );
        }
    }
}
