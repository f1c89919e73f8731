//! Idle connections, which occupy a slot each and send no call. The certificates name no roles, so the nodes
//! map their URIs to roles.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use tokio::net::TcpSocket;
use unanimo_harness::{
    Authority, HTTP2_PREFACE, Validity, eventually, is_closed_within, wait_until_blocking,
};
use unanimo_transport::raise_descriptor_limit;

use crate::cluster::TIMEOUT;
use crate::process::Node;

const IDLE: usize = 10_000;
/// Idle connections per source address. Kept low, because a node limits the connections from each address.
const CONNECTIONS_PER_ADDRESS: usize = 200;
/// Maximum memory of the node for each idle connection, on average. Most of it is for the buffers of HTTP/2.
const MAX_BYTES_PER_CONNECTION: usize = 32 * 1024;

/// The bytes that idle connections send: nothing, a part of the HTTP/2 preface, or the whole preface with
/// empty settings. None of these connections answers pings.
const PREFIXES: [&[u8]; 3] = [b"", b"PRI * HTTP/2.0\r\n", HTTP2_PREFACE];
/// If a connection stays open longer, the node has set no deadline for it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(12);

/// Maps the URIs in certificates to roles.
const ROLES: &str = "[[roles]]\nuri = \"spiffe://corp/unanimo-1\"\nrole = \"node\"\nname = \"1\"\n\
                     [[roles]]\nuri = \"spiffe://corp/alice\"\nrole = \"operator\"\nname = \"alice\"\n";

fn start(authority: &Authority, setting: &str) -> Node {
    let folder = authority.folder_for("spiffe://corp/unanimo-1", Validity::Always);
    let keys = format!("certificates = \"{}\"\n{setting}", folder.display());
    Node::start_with("", &keys, ROLES)
}

/// Waits until `unanimo status` reports the node as the leader.
async fn until_leader(node: &Node, operator: &Path) {
    eventually("a status", async || {
        let mut status = Command::new(env!("CARGO_BIN_EXE_unanimo"));
        status.arg("--certificates").arg(operator);
        status.arg("--roles").arg(node.folder.path().join("node.toml"));
        let answer = status.args(["status", "--node", &node.address]).output().unwrap();
        let text = String::from_utf8(answer.stdout).unwrap();
        let leads = text.contains("(leader, term");
        if !leads {
            eprintln!("no leader: {text}{}", String::from_utf8_lossy(&answer.stderr));
        }
        leads.then_some(())
    })
    .await;
}

/// The node's resident set size, in bytes.
fn memory(node: &Node) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.process.id())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kilobytes = line.unwrap().trim().trim_end_matches(" kB");
    kilobytes.parse::<usize>().unwrap() * 1024
}

async fn connect(node: &Node, count: usize) -> Vec<TcpStream> {
    let mut connections = Vec::new();
    for (index, beginning) in (0..count).zip(PREFIXES.iter().cycle()) {
        let host = u8::try_from(index / CONNECTIONS_PER_ADDRESS).unwrap();
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::new(127, 0, 1, host), 0).into()).unwrap();
        let stream = socket.connect(node.address.parse().unwrap()).await.unwrap();
        let mut stream = stream.into_std().unwrap();
        stream.set_nonblocking(false).unwrap();
        stream.write_all(beginning).unwrap();
        if *beginning == HTTP2_PREFACE {
            // Waits until the node has accepted the connection and sends its settings. Otherwise the
            // listener's queue overflows, which costs a second each time, and the node closes the first
            // connections before the last ones are open.
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            let _ = stream.peek(&mut [0]);
        }
        connections.push(stream);
    }
    connections
}

/// Waits until the node has closed all these connections.
fn until_closed(connections: Vec<TcpStream>) {
    for (index, mut connection) in connections.into_iter().enumerate() {
        connection.set_read_timeout(Some(TIMEOUT)).unwrap();
        let ended = loop {
            match connection.read(&mut [0; 1024]) {
                Ok(0) => break Ok(()),
                Ok(_) => {}
                Err(error) => break Err(error.kind()),
            }
        };
        assert!(
            matches!(ended, Ok(()) | Err(ErrorKind::ConnectionReset)),
            "connection {index}, which sent {:?}: {ended:?}",
            String::from_utf8_lossy(PREFIXES[index % PREFIXES.len()])
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_use_little_memory_delay_no_calls_and_are_closed() {
    let limit = raise_descriptor_limit().unwrap();
    assert!(
        limit > IDLE * 3 / 2,
        "the test needs a higher limit of file descriptors (ulimit -Hn) than {limit}"
    );
    let authority = Authority::new("shop");
    let operator = authority.folder_for("spiffe://corp/alice", Validity::Always);
    let (strict, mixed) = (start(&authority, ""), start(&authority, "tls = \"offered\""));
    until_leader(&strict, &operator).await;
    let before = memory(&strict);
    let many = connect(&strict, IDLE).await;
    // The node accepts connections in order, so a reply proves that it has accepted all idle connections.
    until_leader(&strict, &operator).await;
    let taken = memory(&strict).saturating_sub(before);
    assert!(
        taken < IDLE * MAX_BYTES_PER_CONNECTION,
        "{taken} bytes for {IDLE} connections"
    );
    until_leader(&mixed, &operator).await;
    let few = connect(&mixed, 30).await;
    // Plain-text connections that answer pings: only a node that requires TLS closes them.
    let (address, other) = (strict.address.clone(), mixed.address.clone());
    let refused = thread::spawn(move || is_closed_within(TIMEOUT, &address));
    // Retried, because the node also closes a connection that answers a ping late, as may happen on a busy
    // machine.
    let accepted = thread::spawn(move || {
        wait_until_blocking("a connection in plain text that stays open", || {
            !is_closed_within(CLOSE_TIMEOUT, &other)
        });
    });
    until_closed(many);
    until_closed(few);
    let is_closed = refused.join().unwrap();
    assert!(is_closed, "open after {TIMEOUT:?}: {}", strict.process.log());
    accepted.join().unwrap();
}
