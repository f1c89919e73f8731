//! A private MariaDB server, from the programs of the system's packages.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::unistd::Uid;

use super::server::{Product, Server, find_program, system};
use super::template;
use crate::ServerError;

/// The path prefixes of [`SYSTEM_TABLES`] in an installation: the first for MariaDB 11 and later, the second for older versions.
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

/// A server with the empty database `main`. It listens on the loopback interface, where `root` has no password.
pub type MariaDbServer = Server<MariaDb>;

/// The product MariaDB. Holds the path of the server's executable.
#[derive(Debug)]
pub struct MariaDb(PathBuf);

impl Product for MariaDb {
    const PROGRAM: &'static str = "mariadbd";

    fn launch(server: &mut MariaDbServer) -> Result<(), ServerError> {
        let mut command = server.command();
        command.arg("--bind-address=127.0.0.1");
        command.arg(format!("--port={}", server.port()));
        // Relative to the data folder, because a socket's path has a short maximum length.
        command.args(["--socket=socket", "--skip-name-resolve"]);
        for (name, value) in server.settings() {
            command.arg(format!("--{name}={value}"));
        }
        server.spawn(command, |server| accepts_connections(&server.address()))
    }
}

impl MariaDbServer {
    /// Creates a server in this folder, which must not exist, and starts it. Blocks for about a second.
    pub fn start(folder: &Path, settings: &[(&str, &str)]) -> Result<Self, ServerError> {
        let program = find_program(MariaDb::PROGRAM, "mariadb-server-core", |program| {
            program.is_file() && find_system_tables(program).is_some()
        })?;
        let mut server = Self::in_new_folder(folder, MariaDb(program))?;
        server.set(settings);
        let created = fs::create_dir(server.temporary());
        system("create the folder for temporary tables", created)?;
        template::create_or_copy(&server.product.0, &server.data(), || {
            server.create_system_tables()
        })?;
        server.restart()?;
        Ok(server)
    }

    /// Starts a server that writes its log only at commits, so that a kill loses all other changes. Its folder is a new one in `parent`,
    /// which must not be in `/dev/shm`: there the server maps its log into memory, and a kill loses nothing.
    pub fn start_without_background_flush(parent: &Path, name: &str) -> Result<Self, ServerError> {
        // Each update of persistent statistics is a commit.
        let settings = [
            ("innodb-flush-log-at-timeout", "2700"),
            ("innodb-stats-persistent", "0"),
        ];
        Self::start(&parent.join(format!("{name}-{}", std::process::id())), &settings)
    }

    /// The connection string for a database, as `root`.
    pub fn url(&self, database: &str) -> String {
        format!("mysql://root@{}/{database}", self.address())
    }

    /// The server's command line, with its data folder.
    fn command(&self) -> Command {
        let mut command = Command::new(&self.product.0);
        // This option has to come first.
        command.arg("--no-defaults");
        if Uid::effective().is_root() {
            command.arg("--user=root");
        }
        command.arg(format!("--datadir={}", self.data().display()));
        // A separate folder, because a starting server would delete other servers' temporary tables in a shared one.
        command.arg(format!("--tmpdir={}", self.temporary().display()));
        // Small, because each new server writes the whole log file.
        command.arg("--innodb-log-file-size=16M");
        command.current_dir("/");
        command
    }

    /// Creates the system tables, like `mariadb-install-db`, which is in another package.
    fn create_system_tables(&self) -> Result<(), ServerError> {
        system("create the data folder", fs::create_dir(self.data()))?;
        let mut statements = BEGIN.as_bytes().to_vec();
        for file in find_system_tables(&self.product.0).into_iter().flatten() {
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

/// Whether a server accepts connections at this address. MariaDB sends the first message.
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
        assert!(log.trim_end().ends_with("Shutdown complete"), "{log}");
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
