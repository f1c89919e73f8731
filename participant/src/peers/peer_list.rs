//! The other processes of the participant, as the heartbeats list them.

use unanimo_core::Generation;

use crate::database::LocalHealth;

/// The addresses of the other processes. A live process is unlisted from the loss of its database connection
/// until its next heartbeat. So the list counts as complete only after some seconds in which the database had
/// no outage and no process left. The list is also incomplete while processes share an address, because a
/// call reaches only one of them.
#[derive(Default)]
pub(super) struct PeerList {
    addresses: Vec<String>,
    generation: Generation,
    /// The heartbeats since the last departure or new generation.
    health: LocalHealth,
    is_complete: bool,
}

impl PeerList {
    pub(super) fn note_heartbeat(&mut self, generation: Generation, all: &[String], own_address: &str) {
        let addresses: Vec<String> = all
            .iter()
            .filter(|address| *address != own_address)
            .cloned()
            .collect();
        if generation != self.generation || self.addresses.iter().any(|known| !addresses.contains(known)) {
            self.health = LocalHealth::default();
        }
        self.is_complete = self.health.note_heartbeat() && all.windows(2).all(|pair| pair[0] != pair[1]);
        (self.generation, self.addresses) = (generation, addresses);
    }

    /// None while a live process may be missing.
    pub(super) fn complete(&self) -> Option<Vec<String>> {
        self.is_complete.then(|| self.addresses.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_list_is_incomplete_for_three_seconds_after_a_process_may_have_lost_its_connection() {
        let mut list = PeerList::default();
        for (event, silence, generation, addresses, incomplete) in [
            ("start", 0, 1, "a", 3),
            ("arrival", 0, 1, "a b", 0),
            ("departure", 0, 1, "b", 3),
            ("restart of the server", 0, 2, "b", 3),
            ("outage", 5, 2, "b", 3),
            ("reuse of an address", 0, 2, "b b", 5),
            ("reuse of the own address", 0, 2, "b own own", 5),
        ] {
            advance(Duration::from_secs(silence)).await;
            let addresses: Vec<String> = addresses.split(' ').map(str::to_owned).collect();
            for second in 0..5 {
                list.note_heartbeat(Generation(generation), &addresses, "own");
                let expected = (second >= incomplete).then(|| addresses.clone());
                assert_eq!(list.complete(), expected, "{second} s after the {event}");
                advance(Duration::from_secs(1)).await;
            }
        }
    }
}
