//! A private server with the interface of Amazon SQS: MiniStack, from PyPI.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::python::python_with;
use super::server::{Product, Server, system};
use crate::ServerError;

const PACKAGE: &str = "ministack==1.6.4";

/// Starts the package's program with a shorter deduplication window. For each message, the server copies the
/// ids of the whole window. With SQS's five minutes and 80 messages a second in each of two queues, that
/// alone would take 40% of a processor.
const LAUNCHER: &str = "import ministack.services.sqs as sqs
sqs._DEDUP_WINDOW_S = 60
from ministack.app import main
main()";

/// A server with the interface of SQS. It listens on the loopback interface, and accepts any access key. Its
/// queues are in memory only. Its settings are environment variables, such as `("LOG_LEVEL", "DEBUG")`.
pub type SqsServer = Server<MiniStack>;

/// The product MiniStack. Holds the path of the Python interpreter in whose environment it is installed.
#[derive(Debug)]
pub struct MiniStack(PathBuf);

impl Product for MiniStack {
    const PROGRAM: &'static str = "ministack";

    fn launch(server: &mut SqsServer) -> Result<(), ServerError> {
        let mut command = Command::new(&server.product.0);
        command.args(["-c", LAUNCHER]).current_dir(server.folder());
        for (name, value) in server.settings() {
            command.env(name, value);
        }
        server.spawn(command, |server| server.listens(0))
    }
}

impl SqsServer {
    /// Creates a server in this folder, which must not exist, and starts it. The first call installs the
    /// program below `programs`, such as a test's `CARGO_TARGET_TMPDIR`, and later calls reuse it.
    pub fn start(folder: &Path, programs: &Path) -> Result<Self, ServerError> {
        let python = system("install ministack", python_with(&[PACKAGE], programs))?;
        let mut server = Self::in_new_folder(folder, MiniStack(python))?;
        let (port, files) = (server.port().to_string(), folder.display().to_string());
        let no_docker = format!("unix://{files}/no-docker");
        server.set(&[
            // By default the server listens on all interfaces.
            ("BIND_HOST", "127.0.0.1"),
            ("GATEWAY_PORT", &port),
            ("SERVICES", "sqs"),
            ("IOT_MTLS_ENABLED", "0"),
            ("SFTP_ENABLED", "0"),
            // Otherwise the server would remove containers of this machine when it starts.
            ("DOCKER_HOST", &no_docker),
            ("TMPDIR", &files),
            ("LOG_LEVEL", "WARNING"),
        ]);
        server.restart()?;
        Ok(server)
    }
}
