//! Finds the host that has opened a connection, by searching the processes' open files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use super::Host;
use super::socket_inode::{connection_end, listener};

/// Maps connections to the hosts that opened them. A process is identified by its listen address; the
/// rig's own connections belong to the clients' host.
#[derive(Default)]
pub(super) struct Diallers {
    /// The processes found so far. They are searched first, because they open most connections.
    processes: BTreeSet<String>,
}

impl Diallers {
    /// The host that has the client end of this connection, from `client` to `server`.
    pub(super) fn find(
        &mut self,
        client: SocketAddr,
        server: SocketAddr,
        hosts: &BTreeMap<Host, SocketAddr>,
    ) -> Option<Host> {
        let dialled = connection_end(client, server)?;
        if inodes("self").contains(&dialled) {
            return Some(Host::Clients);
        }
        // A participant's second process, its agents and its service listen at the next ports.
        let addresses = hosts.iter().flat_map(|(host, behind)| {
            (0..=6).map(|next| (*host, SocketAddr::new(behind.ip(), behind.port() + next)))
        });
        let listeners = addresses.filter_map(|(host, address)| Some((listener(address)?, host)));
        let listeners: BTreeMap<u64, Host> = listeners.collect();
        let host_in = |process: &str| {
            let inodes = inodes(process);
            let host = inodes.iter().find_map(|inode| listeners.get(inode));
            host.copied().filter(|_| inodes.contains(&dialled))
        };
        if let Some(host) = self.processes.iter().find_map(|process| host_in(process)) {
            return Some(host);
        }
        self.processes
            .retain(|process| Path::new("/proc").join(process).exists());
        let all = fs::read_dir("/proc").ok()?.flatten();
        let names = all.filter_map(|process| process.file_name().into_string().ok());
        let mut numbers = names.filter(|name| name.bytes().all(|byte| byte.is_ascii_digit()));
        let (process, host) = numbers.find_map(|process| host_in(&process).map(|host| (process, host)))?;
        self.processes.insert(process);
        Some(host)
    }
}

/// The inodes of a process's sockets. Empty for processes that the rig may not inspect.
fn inodes(process: &str) -> BTreeSet<u64> {
    let Ok(files) = fs::read_dir(format!("/proc/{process}/fd")) else {
        return BTreeSet::new();
    };
    let links = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
    links
        .filter_map(|link| {
            let inode = link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?;
            inode.parse().ok()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::{Ipv4Addr, TcpListener, TcpStream};
    use std::process::{Command, Stdio};

    use super::*;
    use crate::member::Member;

    #[test]
    fn connections_of_this_process_belong_to_the_clients() {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let to = server.local_addr().unwrap();
        let stream = TcpStream::connect(to).unwrap();
        let from = stream.local_addr().unwrap();
        let mut diallers = Diallers::default();
        assert_eq!(diallers.find(from, to, &BTreeMap::new()), Some(Host::Clients));
        drop(stream);
        assert_eq!(diallers.find(from, to, &BTreeMap::new()), None);
    }

    #[test]
    fn a_process_is_found_by_its_listener() {
        // The child listens, connects to the test, and waits until the test closes the connection.
        const PROGRAM: &str = "import socket, sys\n\
            listener = socket.create_server(('127.0.0.1', 0))\n\
            stream = socket.create_connection(('127.0.0.1', int(sys.argv[1])))\n\
            stream.sendall(listener.getsockname()[1].to_bytes(2, 'big'))\n\
            stream.recv(1)\n";
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let to = server.local_addr().unwrap();
        let mut process = Command::new("python3")
            .args(["-c", PROGRAM, &to.port().to_string()])
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let (mut stream, from) = server.accept().unwrap();
        let mut port = [0; 2];
        stream.read_exact(&mut port).unwrap();
        let behind = SocketAddr::from((Ipv4Addr::LOCALHOST, u16::from_be_bytes(port)));
        let host = Host::Member(Member::Coordinator(1));
        let mut diallers = Diallers::default();
        assert_eq!(diallers.find(from, to, &BTreeMap::new()), None);
        // The second search finds the child among the known processes.
        for _ in 0..2 {
            assert_eq!(diallers.find(from, to, &[(host, behind)].into()), Some(host));
            assert_eq!(diallers.processes, [process.id().to_string()].into());
        }
        drop(stream);
        assert!(process.wait().unwrap().success());
    }
}
