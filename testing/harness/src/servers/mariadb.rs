//! A private MariaDB or MySQL server, from the installed programs.
//!
//! One suite of tests runs on both: [`MariaDbServer::start`] takes whichever comes first in `PATH`, and
//! Debian's MariaDB if neither is there.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::unistd::Uid;

use super::server::{Product, Server, find_program, run, system};
use super::template;
use crate::ServerError;

/// The path prefixes of [`SYSTEM_TABLES`] in an installation: the first for MariaDB 11 and later, the second
/// for older versions.
const PREFIXES: [&str; 2] = ["share/mariadb/mariadb_", "share/mysql/mysql_"];

/// The files with the statements that create the system tables, from the server's package.
const SYSTEM_TABLES: [&str; 3] = [
    "system_tables.sql",
    "performance_tables.sql",
    "system_tables_data.sql",
];

/// The bootstrap statements that run before the system tables are created, one per line.
const BEGIN: &str = "create database mysql;\nuse mysql;\nset @auth_root_socket=null;\n";

/// The last bootstrap statement.
const END: &str = "create database main;\n";

/// The statements that complete a new MySQL server. It has only `root@localhost`, which matches no address
/// without name resolution.
const MYSQL_SETUP: &str = "create user root@'127.0.0.1';
grant all on *.* to root@'127.0.0.1' with grant option;
create database main;
";

/// The two servers that speak MySQL's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flavor {
    /// MariaDB, whose program is `mariadbd`.
    MariaDb,
    /// MySQL, whose program is `mysqld`.
    MySql,
}

impl Flavor {
    /// The flavor whose program comes first in `PATH`; MariaDB if neither is there.
    pub fn under_test() -> Self {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let flavor_in = |folder: PathBuf| {
            let mut flavors = [Self::MariaDb, Self::MySql].into_iter();
            flavors.find(|flavor| flavor.is_installed(&folder.join(flavor.program())))
        };
        std::env::split_paths(&path)
            .find_map(flavor_in)
            .unwrap_or(Self::MariaDb)
    }

    fn program(self) -> &'static str {
        match self {
            Self::MariaDb => "mariadbd",
            Self::MySql => "mysqld",
        }
    }

    fn find(self) -> Result<PathBuf, ServerError> {
        let package = match self {
            Self::MariaDb => "mariadb-server-core",
            Self::MySql => {
                "mysql-server, which only its unstable suite has; conda-forge has it under the same name"
            }
        };
        find_program(self.program(), package, |program| self.is_installed(program))
    }

    fn is_installed(self, program: &Path) -> bool {
        program.is_file()
            && match self {
                Self::MariaDb => find_system_tables(program).is_some(),
                // MariaDB installs `mysqld` as another name of its own program.
                Self::MySql => !program.with_file_name(Self::MariaDb.program()).exists(),
            }
    }
}

/// A server with the empty database `main`. It listens on the loopback interface, where `root` has no
/// password.
pub type MariaDbServer = Server<MariaDb>;

/// The product MariaDB or MySQL.
#[derive(Debug)]
pub struct MariaDb {
    flavor: Flavor,
    program: PathBuf,
}

impl Product for MariaDb {
    const PROGRAM: &'static str = "mariadbd or mysqld";

    fn launch(server: &mut MariaDbServer) -> Result<(), ServerError> {
        let mut command = server.command();
        command.arg("--bind-address=127.0.0.1");
        command.arg(format!("--port={}", server.port()));
        // Relative to the data folder, because a socket's path has a short maximum length.
        command.args(["--socket=socket", "--skip-name-resolve"]);
        if server.flavor() == Flavor::MySql {
            // The X protocol would listen on a fixed port.
            command.arg("--mysqlx=off");
        }
        for (name, value) in server.settings() {
            command.arg(server.option(name, value));
        }
        server.spawn(command, |server| accepts_connections(&server.address()))
    }
}

impl MariaDbServer {
    /// Creates a server of the flavor [under test](Flavor::under_test) in this folder, which must not exist,
    /// and starts it. Blocks for a few seconds.
    pub fn start(folder: &Path, settings: &[(&str, &str)]) -> Result<Self, ServerError> {
        Self::start_as(Flavor::under_test(), folder, settings)
    }

    /// Like [`start`](Self::start), with this flavor.
    pub fn start_as(flavor: Flavor, folder: &Path, settings: &[(&str, &str)]) -> Result<Self, ServerError> {
        let program = flavor.find()?;
        let mut server = Self::in_new_folder(folder, MariaDb { flavor, program })?;
        server.set(settings);
        let created = fs::create_dir(server.temporary());
        system("create the folder for temporary tables", created)?;
        template::create_or_copy(&server.product.program, &server.data(), || match flavor {
            Flavor::MariaDb => server.create_system_tables(),
            Flavor::MySql => server.initialize_mysql(),
        })?;
        server.restart()?;
        Ok(server)
    }

    /// Starts a server that writes its log only at commits, so that a kill loses all other changes. Its
    /// folder is a new one in `parent`, which must not be in `/dev/shm`: there MariaDB maps its log into
    /// memory, and a kill loses nothing.
    pub fn start_without_background_flush(parent: &Path, name: &str) -> Result<Self, ServerError> {
        // Each update of persistent statistics is a commit.
        let mut settings = vec![
            ("innodb-flush-log-at-timeout", "2700"),
            ("innodb-stats-persistent", "0"),
        ];
        if Flavor::under_test() == Flavor::MySql {
            settings.push(("innodb-log-writer-threads", "off"));
        }
        Self::start(&parent.join(format!("{name}-{}", std::process::id())), &settings)
    }

    /// Whether the server is MariaDB or MySQL.
    pub fn flavor(&self) -> Flavor {
        self.product.flavor
    }

    /// The connection string for a database, as `root`.
    pub fn url(&self, database: &str) -> String {
        format!("mysql://root@{}/{database}", self.address())
    }

    /// The server's command line, with its data folder.
    fn command(&self) -> Command {
        let mut command = Command::new(&self.product.program);
        // This option has to come first.
        command.arg("--no-defaults");
        if Uid::effective().is_root() {
            command.arg("--user=root");
        }
        command.arg(format!("--datadir={}", self.data().display()));
        // A separate folder, because a starting server would delete other servers' temporary tables in a
        // shared one.
        command.arg(format!("--tmpdir={}", self.temporary().display()));
        // Small, because each new server writes the whole log file.
        command.arg(self.option("innodb-log-file-size", "16M"));
        if self.flavor() == Flavor::MySql {
            // The defaults of Oracle's packages, from which conda-forge's build differs.
            command.args([
                "--character-set-server=utf8mb4",
                "--collation-server=utf8mb4_0900_ai_ci",
            ]);
        }
        command.current_dir("/");
        command
    }

    /// A setting as an option of the command line. The size of the log may be given by MariaDB's name for
    /// both flavors.
    fn option(&self, name: &str, value: &str) -> String {
        match (self.flavor(), name) {
            (Flavor::MySql, "innodb-log-file-size") => format!("--innodb-redo-log-capacity={value}"),
            _ => format!("--{name}={value}"),
        }
    }

    /// Creates the data of a MySQL server.
    fn initialize_mysql(&self) -> Result<(), ServerError> {
        let setup = self.folder().join("setup.sql");
        system("write the first statements", fs::write(&setup, MYSQL_SETUP))?;
        let mut command = self.command();
        command.arg("--initialize-insecure");
        run("mysqld", command.arg(format!("--init-file={}", setup.display())))
    }

    /// Creates MariaDB's system tables, like `mariadb-install-db`, which is in another package.
    fn create_system_tables(&self) -> Result<(), ServerError> {
        system("create the data folder", fs::create_dir(self.data()))?;
        let mut statements = BEGIN.as_bytes().to_vec();
        for file in find_system_tables(&self.product.program).into_iter().flatten() {
            let action = format!("read {}", file.display());
            statements.extend(system(action, fs::read(file))?);
        }
        statements.extend(END.as_bytes());
        let mut command = self.command();
        self.log_output(&mut command)?;
        let created = command.arg("--bootstrap").stdin(Stdio::piped()).spawn();
        let mut server = system("start the server", created)?;
        let written = server
            .stdin
            .take()
            .map_or(Ok(()), |mut stdin| stdin.write_all(&statements));
        let ended = system("wait for the server", server.wait())?;
        // If the server exited early, its log has the reason.
        if !ended.success() || written.is_err() {
            return Err(self.failed());
        }
        Ok(())
    }

    fn data(&self) -> PathBuf {
        self.folder().join("data")
    }

    fn temporary(&self) -> PathBuf {
        self.folder().join("tmp")
    }
}

/// Whether a server accepts connections at this address. The server sends the first message.
fn accepts_connections(address: &str) -> bool {
    let Ok(mut connection) = TcpStream::connect(address) else {
        return false;
    };
    let waits = connection.set_read_timeout(Some(MariaDb::TIMEOUT));
    waits.is_ok() && connection.read_exact(&mut [0; 5]).is_ok()
}

/// The paths of [`SYSTEM_TABLES`] in the installation of this program.
fn find_system_tables(program: &Path) -> Option<[PathBuf; 3]> {
    let root = program.parent()?.parent()?;
    PREFIXES
        .map(|prefix| SYSTEM_TABLES.map(|name| root.join(format!("{prefix}{name}"))))
        .into_iter()
        .find(|files| files.iter().all(|file| file.is_file()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_killed_server_restarts_and_drop_removes_its_folder() {
        let folder = std::env::temp_dir().join(format!("unanimo-mariadb-server-{}", std::process::id()));
        let mut server = MariaDbServer::start(&folder, &[("max-connections", "20")]).unwrap();
        let address = server.address();
        server.kill().unwrap();
        assert!(!accepts_connections(&address));
        server.restart().unwrap();
        assert!(accepts_connections(&address));
        server.stop().unwrap();
        assert_eq!(server.process(), None);
        let log = fs::read_to_string(server.log()).unwrap();
        assert!(log.contains("Shutdown complete"), "{log}");
        server.restart().unwrap();
        let error = MariaDbServer::start(&folder, &[]).unwrap_err();
        assert!(matches!(error, ServerError::System { .. }), "{error}");
        server.set(&[("no-such-setting", "1")]);
        let error = server.restart().unwrap_err();
        assert!(error.to_string().contains("no-such-setting"), "{error}");
        let _claim = server.ports().clone_listener().unwrap();
        drop(server);
        assert!(!accepts_connections(&address) && !folder.exists());
    }
}
