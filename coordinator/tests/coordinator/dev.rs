//! The command `unanimo dev`.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;

use serde_json::Value;
use tempfile::TempDir;
use unanimo_core::table::Level;
use unanimo_harness::{PortBlock, eventually};

use crate::binary::{text, unanimo};
use crate::node_process::NodeProcess;

/// A user's machine: a home folder, and reserved ports.
struct Laptop {
    home: TempDir,
    ports: PortBlock,
}

impl Laptop {
    fn new() -> Self {
        Self {
            home: TempDir::new().unwrap(),
            ports: PortBlock::claim().unwrap(),
        }
    }

    /// Starts the command in a new working directory.
    fn launch(&self, arguments: &[&str]) -> NodeProcess {
        let directory = TempDir::new_in(self.home.path()).unwrap().keep();
        let output = File::create(self.home.path().join("output")).unwrap();
        NodeProcess::start_program(
            &[&["dev"], arguments].concat(),
            directory.join("log"),
            |command| {
                command.env("HOME", self.home.path()).env_remove("XDG_DATA_HOME");
                command.env_remove("RUST_LOG").current_dir(&directory);
                // Meant for a real node.
                command.env("UNANIMO_JOIN", "true").stdout(Stdio::from(output))
            },
        )
    }

    /// Returns the process, and what it has printed when it is ready.
    async fn start(&self, port: u16) -> (NodeProcess, String) {
        let mut process = self.launch(&["--listen", &self.ports.address(port)]);
        let output = eventually("the instructions", async || {
            assert_eq!(process.try_wait(), None);
            let output = fs::read_to_string(self.home.path().join("output")).unwrap();
            output.ends_with("'\n").then_some(output)
        });
        let output = output.await;
        (process, output)
    }

    async fn refusal(&self, arguments: &[&str]) -> String {
        let mut process = self.launch(arguments);
        assert_eq!(process.ended().await.code(), Some(1));
        process.log()
    }

    /// The status of a cluster without problems.
    async fn status(&self, port: u16) -> Value {
        let address = self.ports.address(port);
        eventually("a status without problems", async || {
            let status = unanimo(&["status", "--json", &address]);
            let json = || serde_json::from_str(&text(&status.stdout)).unwrap();
            status.status.success().then(json)
        })
        .await
    }
}

/// Gets the data of the page whose address is in the instructions.
fn page_data(output: &str) -> String {
    let url = output
        .split("Page  http://")
        .nth(1)
        .unwrap()
        .lines()
        .next()
        .unwrap();
    let (host, path) = url.split_once('/').unwrap();
    let mut connection = TcpStream::connect(host).unwrap();
    write!(
        connection,
        "GET /{path}data HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"
    )
    .unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    response
}

#[tokio::test]
async fn it_is_the_same_cluster_after_a_stop_a_kill_and_a_move() {
    let laptop = Laptop::new();
    let (mut process, output) = laptop.start(0).await;
    let (address, data) = (
        laptop.ports.address(0),
        laptop.home.path().join(".local/share/unanimo/dev"),
    );
    for expected in [
        format!("The cluster \"dev\" is ready at {address}"),
        format!("{} (a new cluster)", data.display()),
        format!("UNANIMO_COORDINATORS={address}"),
        format!("curl http://{address}/v1/transactions"),
    ] {
        assert!(output.contains(&expected), "{output}");
    }
    let page = page_data(&output);
    assert!(
        page.starts_with("HTTP/1.1 200") && page.contains(&address),
        "{page}"
    );
    let first = laptop.status(0).await;
    assert_eq!(first["nodes"][0]["level"], Level::HIGHEST.0);
    assert!(!first["identity"].as_str().unwrap().is_empty());
    process.signal("-INT");
    assert!(process.ended().await.success());
    assert!(!process.log().contains("INFO"), "{}", process.log());

    for port in [0, 1, 1] {
        let (mut process, output) = laptop.start(port).await;
        assert!(output.contains("kept from the last run"), "{output}");
        assert_eq!(laptop.status(port).await["identity"], first["identity"]);
        process.kill();
        assert!(!process.log().contains("address"), "{}", process.log());
    }
}

#[tokio::test]
async fn a_second_one_on_the_same_port_or_data_is_refused() {
    let laptop = Laptop::new();
    let _first = laptop.start(0).await;
    let error = laptop.refusal(&["--listen", &laptop.ports.address(0)]).await;
    assert!(error.contains("If `unanimo dev` already runs there"), "{error}");
    let error = laptop.refusal(&["--listen", &laptop.ports.address(1)]).await;
    assert!(
        error.contains("another `unanimo dev` runs on the data folder"),
        "{error}"
    );
    laptop.status(0).await;
}

#[tokio::test]
async fn wrong_arguments_are_refused_before_anything_is_written() {
    let laptop = Laptop::new();
    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    let (busy, free) = (busy.local_addr().unwrap().to_string(), laptop.ports.address(0));
    let everywhere = format!("0.0.0.0:{}", laptop.ports.port(0));
    for (arguments, expected) in [
        (&["--listen", &busy][..], "choose another --listen"),
        (&["--listen", &everywhere], "is not a loopback address"),
        (
            &["--listen", &free, "--allow-plain-text"],
            "it runs in plain text on loopback",
        ),
        (&["--listen", &free, "--data=~/dev"], "invalid data folder"),
    ] {
        let error = laptop.refusal(arguments).await;
        assert!(error.contains(expected), "{error}");
    }
    assert!(!laptop.home.path().join(".local").exists());
}

#[tokio::test]
async fn the_folder_of_a_real_node_is_refused_even_if_its_cluster_is_named_dev() {
    let laptop = Laptop::new();
    let (address, data) = (laptop.ports.address(0), laptop.home.path().join("real"));
    let config = laptop.home.path().join("node.toml");
    let peers = format!("peers = [{{ node = 1, address = '{address}' }}]");
    fs::write(
        &config,
        format!("cluster = 'dev'\nnode = 1\nlisten = '{address}'\ndata = {data:?}\n{peers}"),
    )
    .unwrap();
    let mut node = NodeProcess::start(&config);
    node.until_logged("leading").await;
    node.kill();

    let entries = |folder: &Path| folder.read_dir().unwrap().count();
    let before = entries(&data);
    let error = laptop
        .refusal(&["--listen", &address, "--data", data.to_str().unwrap()])
        .await;
    assert!(
        error.contains("has files that `unanimo dev` did not make"),
        "{error}"
    );
    assert_eq!(entries(&data), before);
}
