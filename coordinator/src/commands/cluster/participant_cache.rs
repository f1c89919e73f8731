//! Cache of the participants' status, which bounds the load that `unanimo page` puts on the leader.

use std::time::Duration;

use tokio::time::Instant;
use unanimo_proto::v1;

use super::OperatorError;

/// Average number of participants that the page reads per second. The leader's work for a read grows with the
/// number of participants.
const READ_PER_SECOND: usize = 1000;

/// The participants as of the page's last read. The cache's time to live grows with their number.
#[derive(Default)]
pub(crate) struct ParticipantCache {
    participants: Vec<v1::ParticipantStatus>,
    /// None before the first read.
    read_at: Option<Instant>,
}

impl ParticipantCache {
    /// The cached participants. Awaits `read` only if the cache has expired.
    pub(super) async fn get(
        &mut self,
        read: impl Future<Output = Result<Vec<v1::ParticipantStatus>, OperatorError>>,
    ) -> Result<Vec<v1::ParticipantStatus>, OperatorError> {
        let lifetime = Duration::from_secs((self.participants.len() / READ_PER_SECOND) as u64);
        if self.read_at.is_none_or(|at| at.elapsed() >= lifetime) {
            self.participants = read.await?;
            self.read_at = Some(Instant::now());
        }
        Ok(self.participants.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn many_participants_are_read_less_often_than_few() {
        let mut cache = ParticipantCache::default();
        // Each case has the number of participants, the number that the page shows, and the time until the
        // next read.
        for (count, shown, pause_ms) in [(1, 1, 0), (5000, 5000, 4999), (2, 5000, 1), (2, 2, 0), (3, 3, 0)] {
            let read = async { Ok::<_, OperatorError>(vec![v1::ParticipantStatus::default(); count]) };
            assert_eq!(cache.get(read).await.unwrap().len(), shown);
            tokio::time::advance(Duration::from_millis(pause_ms)).await;
        }
    }
}
