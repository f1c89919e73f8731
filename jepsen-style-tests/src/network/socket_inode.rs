//! The inode of a TCP socket, queried from the kernel by address.
//!
//! `/proc/net/tcp` is not used, because it also lists closed connections for a minute (TIME_WAIT). Reading
//! thousands of them for each new connection takes longer than the callers' timeouts.

use std::net::{Ipv4Addr, SocketAddr};

use netlink_packet_core::{NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use netlink_sys::{Socket, SocketAddr as NetlinkAddress};

/// Any socket at the address, whatever its cookie (`INET_DIAG_NOCOOKIE`).
const NO_COOKIE: [u8; 8] = [0xff; 8];

pub(super) fn listener(local: SocketAddr) -> Option<u64> {
    connection_end(local, (Ipv4Addr::UNSPECIFIED, 0).into())
}

/// The inode of the socket at the `local` end of an open connection.
pub(super) fn connection_end(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let request = InetRequest {
        family: AF_INET,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id: SocketId {
            source_address: local.ip(),
            source_port: local.port(),
            destination_address: remote.ip(),
            destination_port: remote.port(),
            interface_id: 0,
            cookie: NO_COOKIE,
        },
    };
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST;
    let mut message = NetlinkMessage::new(header, SockDiagMessage::InetRequest(request).into());
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    let reply = exchange(&bytes).ok()?;
    let reply = NetlinkMessage::<SockDiagMessage>::deserialize(&reply).ok()?;
    let NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(response)) = reply.payload else {
        return None;
    };
    // A closed connection has no inode.
    Some(u64::from(response.header.inode)).filter(|inode| *inode != 0)
}

fn exchange(request: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut socket = Socket::new(NETLINK_SOCK_DIAG)?;
    socket.bind_auto()?;
    socket.connect(&NetlinkAddress::new(0, 0))?;
    socket.send(request, 0)?;
    let (reply, _) = socket.recv_from_full()?;
    Ok(reply)
}
