//! Runs the program: a command until it exits, or a relay in the background.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::Command;
use unanimo_harness::{PortBlock, Processes, Program, StartOptions};
use unanimo_service_database::servers::TIMEOUT;

use crate::server::SERVER;

const PROGRAM: &str = env!("CARGO_BIN_EXE_unanimo-messages");
const DATABASE: &str = "UNANIMO_DATABASE";

/// The exit code and the output of a command.
#[derive(Debug)]
pub(crate) struct ProgramExit {
    pub(crate) code: Option<i32>,
    pub(crate) output: String,
    pub(crate) error: String,
}

/// Runs a command on a database.
pub(crate) async fn run(database: &str, arguments: &[&str]) -> ProgramExit {
    let mut command = Command::new(PROGRAM);
    let output = command.args(arguments).env(DATABASE, database).output().await;
    let output = output.unwrap();
    ProgramExit {
        code: output.status.code(),
        output: String::from_utf8(output.stdout).unwrap(),
        error: String::from_utf8(output.stderr).unwrap(),
    }
}

/// A relay of the service `shop`, which sends to NATS.
pub(crate) struct RelayProcess {
    processes: Processes<&'static str>,
    ports: PortBlock,
}

impl RelayProcess {
    pub(crate) fn start(database: &str) -> Self {
        let ports = PortBlock::claim().unwrap();
        let (broker, metrics) = (SERVER.url(), ports.address(0));
        let arguments = [
            "relay",
            "--source",
            "shop",
            "--broker",
            &broker,
            "--metrics",
            &metrics,
        ];
        let mut processes = Processes::new(SERVER.folder());
        let program = Program {
            executable: PROGRAM.into(),
            arguments: arguments.map(str::to_owned).to_vec(),
        };
        processes.set_program("relay", program);
        let options = StartOptions {
            environment: vec![(DATABASE.to_owned(), database.to_owned())],
            ..StartOptions::default()
        };
        processes.start_with("relay", &options).unwrap();
        Self { processes, ports }
    }

    /// Sends SIGHUP once the relay has started, which must not end it.
    pub(crate) async fn hang_up(&self) {
        let started = async {
            while TcpStream::connect(self.ports.address(0)).await.is_err() {
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, started).await.unwrap();
        let id = self.processes.id("relay").unwrap().to_string();
        assert!(
            Command::new("kill")
                .args(["-HUP", &id])
                .status()
                .await
                .unwrap()
                .success()
        );
    }

    /// The metrics in Prometheus's format.
    pub(crate) async fn metrics(&self) -> String {
        let mut stream = TcpStream::connect(self.ports.address(0)).await.unwrap();
        stream
            .write_all(b"GET /metrics HTTP/1.1\r\nHost: relay\r\n\r\n")
            .await
            .unwrap();
        let mut page = String::new();
        stream.read_to_string(&mut page).await.unwrap();
        page
    }

    /// Stops the relay with SIGTERM, and returns its log.
    pub(crate) async fn stop(mut self) -> String {
        self.processes.terminate("relay").unwrap();
        let ended = self.processes.wait_for_exit("relay", TIMEOUT).await.unwrap();
        assert!(ended.success(), "{ended}");
        std::fs::read_to_string(self.processes.log("relay")).unwrap()
    }
}
