//! Connection limits for each peer of a server, so that one host cannot starve the others.
//!
//! Before the handshake a server cannot distinguish a node from other peers. So a new connection takes a
//! slot, and counts as *unfinished* until its handshake is complete. Once half of all slots are taken, one
//! address may have only a few unfinished connections; below that threshold it may have any number, because a
//! proxy may connect for many clients concurrently. After the handshake a node always keeps its slot. All
//! other peers share the slots that are not reserved for nodes, and one address gets at most three quarters
//! of them.

use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use unanimo_trace::LogLimiter;

/// A server logs each kind of refusal once in this interval, because any peer can cause refusals.
pub(super) const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// One address may always have this many unfinished connections, even on a server with a low limit: browsers
/// preconnect.
const MIN_UNFINISHED: usize = 8;

/// Counts the refusals of all servers of the process, because they share its file descriptors.
static REFUSED: AtomicU64 = AtomicU64::new(0);

/// How many connections the servers of this process have refused because too many were open.
pub fn refused_connections() -> u64 {
    REFUSED.load(Ordering::Relaxed)
}

/// The slots for the connections of one server.
#[derive(Debug)]
pub(super) struct ConnectionSlots {
    limit: usize,
    /// Slots that only nodes may keep after the handshake.
    for_nodes: usize,
    taken: Mutex<SlotUsage>,
    refusal_log: LogLimiter,
}

#[derive(Debug, Default)]
struct SlotUsage {
    all: usize,
    /// Slots of peers other than nodes, after their handshake.
    others: usize,
    by_address: HashMap<IpAddr, Share>,
}

/// The slots that one address holds, not counting those of nodes.
#[derive(Debug, Default)]
struct Share {
    unfinished: usize,
    others: usize,
}

/// The slot of an open connection.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    peer: SocketAddr,
    holder: SlotHolder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SlotHolder {
    Unfinished,
    Other,
    Node,
}

impl ConnectionSlots {
    /// Slots for a server without certificates: none are reserved for nodes.
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Self::with(limit, 0)
    }

    /// Slots for a server with certificates: an eighth are reserved for nodes.
    pub(super) fn with_reserved_slots(limit: usize) -> Arc<Self> {
        Self::with(limit, limit / 8)
    }

    fn with(limit: usize, for_nodes: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            for_nodes,
            taken: Mutex::default(),
            refusal_log: LogLimiter::once_per(LOG_INTERVAL),
        })
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// A slot for the handshake of a new connection. None if the limit is reached: the connection must be
    /// closed. Refusals are logged with a rate limit.
    pub(super) fn admit(self: &Arc<Self>, peer: SocketAddr) -> Option<ConnectionSlot> {
        let mut taken = self.taken();
        let max_unfinished = (self.limit / 16).max(MIN_UNFINISHED);
        if taken.all >= self.limit {
            self.note_refusal(taken, peer, "");
            return None;
        }
        if taken.all >= self.limit / 2 && taken.share(peer).unfinished >= max_unfinished {
            self.note_refusal(taken, peer, " from its address without a handshake");
            return None;
        }
        taken.all += 1;
        taken.share(peer).unfinished += 1;
        Some(ConnectionSlot {
            slots: Arc::clone(self),
            peer,
            holder: SlotHolder::Unfinished,
        })
    }

    fn note_refusal(&self, taken: MutexGuard<'_, SlotUsage>, peer: SocketAddr, scope: &str) {
        REFUSED.fetch_add(1, Ordering::Relaxed);
        drop(taken);
        if let Some(omitted) = self.refusal_log.admit() {
            tracing::warn!(
                %peer, times = omitted + 1, limit = self.limit,
                "connection refused: too many are open{scope}. The connection limit of a gRPC port depends on the limit of file \
                 descriptors (ulimit -n, LimitNOFILE= of systemd)"
            );
        }
    }

    fn taken(&self) -> MutexGuard<'_, SlotUsage> {
        self.taken.lock()
    }
}

impl ConnectionSlot {
    /// Keeps the slot for a peer that has proved to be a node.
    pub(super) fn assign_to_node(&mut self) {
        let mut taken = self.slots.taken();
        taken.leave(self.peer, self.holder);
        self.holder = SlotHolder::Node;
    }

    /// Keeps the slot for any other peer after its handshake. Fails if the limit is reached: the connection
    /// must be closed.
    pub(super) fn keep(&mut self) -> io::Result<()> {
        if self.holder != SlotHolder::Unfinished {
            return Ok(());
        }
        let mut taken = self.slots.taken();
        let shared_slots = self.slots.limit - self.slots.for_nodes;
        let scope = if taken.others >= shared_slots {
            ""
        } else if taken.share(self.peer).others >= (shared_slots / 4 * 3).max(1) {
            " from its address"
        } else {
            taken.leave(self.peer, self.holder);
            taken.others += 1;
            taken.share(self.peer).others += 1;
            self.holder = SlotHolder::Other;
            return Ok(());
        };
        self.slots.note_refusal(taken, self.peer, scope);
        Err(io::Error::new(
            io::ErrorKind::ConnectionRefused,
            "too many connections are open",
        ))
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut taken = self.slots.taken();
        taken.all -= 1;
        taken.leave(self.peer, self.holder);
    }
}

impl SlotUsage {
    fn share(&mut self, peer: SocketAddr) -> &mut Share {
        self.by_address.entry(host(peer)).or_default()
    }

    fn leave(&mut self, peer: SocketAddr, holder: SlotHolder) {
        let share = self.share(peer);
        match holder {
            SlotHolder::Unfinished => share.unfinished -= 1,
            SlotHolder::Other => share.others -= 1,
            SlotHolder::Node => {}
        }
        if (share.unfinished, share.others) == (0, 0) {
            self.by_address.remove(&host(peer));
        }
        if holder == SlotHolder::Other {
            self.others -= 1;
        }
    }
}

/// The key of a host's quota: its IPv4 address, or its IPv6 /64 prefix, because a host can use any address in
/// that network.
fn host(peer: SocketAddr) -> IpAddr {
    match peer.ip().to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
    }
}
