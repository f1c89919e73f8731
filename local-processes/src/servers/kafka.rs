//! A private broker with Kafka's protocol: noida-db, from PyPI.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::python::python_with;
use super::server::{Product, Server, system};
use crate::ServerError;

const PACKAGE: &str = "noida-db==0.2.3";

/// The broker's temporary snapshot file. Each second the broker writes all its records to this file and renames it, which saturates the
/// disk after some minutes of traffic. `start` disables the snapshots by creating a folder of this name.
const SNAPSHOT: &str = "kafka.tmp";

/// A script that replaces itself with the package's program (`exec`). The package's own launcher would start a child process, which
/// survives when the launcher is killed.
const LAUNCHER: &str = r#"import os, sys, noida_db
program = os.path.join(os.path.dirname(noida_db.__file__), "noida-db")
os.chmod(program, 0o755)
os.execv(program, [program] + sys.argv[1:])"#;

/// A single broker that speaks Kafka's protocol in plain text. It listens on the loopback interface, and accepts every client. Its records
/// are in memory only.
pub type KafkaServer = Server<NoidaDb>;

/// The product noida-db. Holds the path of the Python interpreter in whose environment it is installed.
#[derive(Debug)]
pub struct NoidaDb(PathBuf);

impl Product for NoidaDb {
    const PROGRAM: &'static str = "noida-db";

    fn launch(server: &mut KafkaServer) -> Result<(), ServerError> {
        let mut command = Command::new(&server.product.0);
        command.args(["-c", LAUNCHER, "start", "--only", "kafka"]);
        command.args(["--host", "127.0.0.1", "--kafka-port", &server.port().to_string()]);
        command.args(["--data-dir", "."]).current_dir(server.folder());
        server.spawn(command, |server| server.listens(0))
    }
}

impl KafkaServer {
    /// Creates a broker in this folder, which must not exist, and starts it. The first call installs the program below `programs`, such as
    /// a test's `CARGO_TARGET_TMPDIR`, and later calls reuse it.
    pub fn start(folder: &Path, programs: &Path) -> Result<Self, ServerError> {
        let python = system("install noida-db", python_with(&[PACKAGE], programs))?;
        let mut server = Self::in_new_folder(folder, NoidaDb(python))?;
        let snapshot = fs::create_dir(folder.join(SNAPSHOT));
        system("create the server's folder", snapshot)?;
        server.restart()?;
        Ok(server)
    }
}
