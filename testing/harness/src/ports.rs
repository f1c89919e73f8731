//! Reserves loopback ports, and keeps them reserved while the processes that use them restart.

use std::io;
use std::net::{Ipv4Addr, TcpListener};

use thiserror::Error;
use tokio::net::TcpSocket;

/// The range of all blocks: below the ephemeral ports of common systems.
const RANGE_START: u16 = 10_000;
const RANGE_END: u16 = 30_000;
/// Ports in a block. A listener on the first port reserves the whole block.
const BLOCK: u16 = 25;
const BLOCKS: u16 = (RANGE_END - RANGE_START) / BLOCK;

/// A block of ports. This value reserves the block until it is dropped, by listening on the first port.
#[derive(Debug)]
pub struct PortBlock {
    claim: TcpListener,
    first: u16,
}

/// Every block is in use.
#[derive(Debug, Error)]
#[error(
    "no block of {BLOCK} free ports was found between {RANGE_START} and {RANGE_END} on 127.0.0.1: {source}"
)]
pub struct NoFreePorts {
    /// Why the last attempt failed.
    source: io::Error,
}

impl PortBlock {
    /// Number of usable ports in a block.
    pub const PORTS: u16 = BLOCK - 1;

    /// Reserves a block.
    pub fn claim() -> Result<Self, NoFreePorts> {
        // Runs that start simultaneously try different blocks first.
        let offset = std::process::id() % u32::from(BLOCKS);
        let mut failed = io::Error::other("no block was probed");
        for block in (0..BLOCKS).cycle().skip(offset as usize).take(BLOCKS.into()) {
            match Self::claim_at(RANGE_START + block * BLOCK) {
                Ok(ports) => return Ok(ports),
                Err(source) => failed = source,
            }
        }
        Err(NoFreePorts { source: failed })
    }

    /// Clones the listener, which keeps the ports of a dropped server reserved while a test checks them.
    #[cfg(test)]
    pub(crate) fn clone_listener(&self) -> io::Result<TcpListener> {
        self.claim.try_clone()
    }

    fn claim_at(first: u16) -> io::Result<Self> {
        let claim = bind(first)?;
        for port in 1..BLOCK {
            drop(probe(first + port)?);
        }
        Ok(Self { claim, first })
    }

    /// The address `host:port` of a port, by its index from 0.
    pub fn address(&self, index: u16) -> String {
        format!("127.0.0.1:{}", self.port(index))
    }

    /// A port, by its index from 0.
    pub fn port(&self, index: u16) -> u16 {
        assert!(
            index < Self::PORTS,
            "a block has only {} usable ports",
            Self::PORTS
        );
        self.first + 1 + index
    }

    /// Returns the listener that reserves the block, for an owner that serves on it. The block's other ports
    /// follow the listener's port.
    pub fn into_listener(self) -> TcpListener {
        self.claim
    }
}

fn bind(port: u16) -> io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
}

/// Fails if a port is in use. The probe does not listen, because a child forked by another thread may hold
/// the socket until `exec`. With `SO_REUSEADDR`, only a listening socket keeps a server from binding the
/// port.
fn probe(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_has_one_owner_and_only_free_ports() {
        let ports = PortBlock::claim().unwrap();
        assert!(PortBlock::claim_at(ports.first).is_err());
        let first = ports.first;
        let taken = bind(first + 3).unwrap();
        drop(ports);
        assert!(PortBlock::claim_at(first).is_err(), "one of its ports is in use");
        drop(taken);
    }

    #[test]
    fn a_server_can_use_a_port_whose_probe_was_inherited() {
        let ports = PortBlock::claim().unwrap();
        let _inherited = probe(ports.port(0)).unwrap();
        bind(ports.port(0)).unwrap();
    }

    #[test]
    fn the_ports_follow_the_listener() {
        let ports = PortBlock::claim().unwrap();
        let (first, last) = (ports.address(0), ports.address(PortBlock::PORTS - 1));
        let port = ports.into_listener().local_addr().unwrap().port();
        assert_eq!(first, format!("127.0.0.1:{}", port + 1));
        assert_eq!(last, format!("127.0.0.1:{}", port + 24));
    }
}
