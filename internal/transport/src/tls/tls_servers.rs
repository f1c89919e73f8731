//! Limits downgrades to plain text while a cluster migrates to TLS.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use unanimo_core::access::Server;

/// TTL of the entry that records a server's support for TLS. Entries expire because another server may take
/// over the address.
const ENTRY_TTL: Duration = Duration::from_secs(600);
/// Maximum number of entries. While the limit is reached, no server is called in plain text.
const MAX_SERVERS: usize = 65_536;

/// Downgrade protection: the servers that have recently completed a TLS handshake. The connector does not
/// call them in plain text.
#[derive(Debug, Default)]
pub(super) struct TlsServers {
    seen: Mutex<HashMap<(String, Server), Instant>>,
}

impl TlsServers {
    pub(super) fn note(&self, address: &str, server: &Server) {
        let mut seen = self.lock_and_purge();
        if seen.len() < MAX_SERVERS {
            seen.insert((address.to_owned(), server.clone()), Instant::now());
        }
    }

    pub(super) fn contains(&self, address: &str, server: &Server) -> bool {
        let seen = self.lock_and_purge();
        seen.len() >= MAX_SERVERS || seen.contains_key(&(address.to_owned(), server.clone()))
    }

    fn lock_and_purge(&self) -> MutexGuard<'_, HashMap<(String, Server), Instant>> {
        let mut seen = self.seen.lock();
        seen.retain(|_, at| at.elapsed() < ENTRY_TTL);
        seen
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;
    use unanimo_core::ParticipantId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_server_is_remembered_by_name_until_it_expires() {
        let servers = TlsServers::default();
        let bank = |name| Server::Participant(ParticipantId::new(name).unwrap());
        servers.note("10.0.0.1:7201", &bank("north"));
        assert!(servers.contains("10.0.0.1:7201", &bank("north")));
        assert!(!servers.contains("10.0.0.1:7201", &bank("south")));
        assert!(!servers.contains("10.0.0.2:7201", &bank("north")));
        advance(ENTRY_TTL / 2).await;
        servers.note("10.0.0.1:7201", &bank("north"));
        advance(ENTRY_TTL / 2).await;
        assert!(servers.contains("10.0.0.1:7201", &bank("north")));
        advance(ENTRY_TTL / 2).await;
        assert!(!servers.contains("10.0.0.1:7201", &bank("north")));
    }
}
