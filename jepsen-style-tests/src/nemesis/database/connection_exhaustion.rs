//! Other programs exhaust the connections of a database server.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError, pick_member};
use crate::cluster::{Cluster, ForeignConnections, Member};

/// How many times the fault terminates the participant's connections, so that other programs take their
/// slots.
const ROUNDS: u32 = 5;
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct ConnectionExhaustion {
    taken: Option<(Member, ForeignConnections)>,
}

impl Fault for ConnectionExhaustion {
    fn name(&self) -> &'static str {
        "database-exhausted"
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(200..3000))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let member = pick_member(cluster, random)?;
            let foreign = cluster.at_database(member, |database| database.take_connections())?;
            for _ in 0..ROUNDS {
                tokio::time::sleep(PAUSE).await;
                cluster.at_database(member, |database| database.end_connections())?;
            }
            self.taken = Some((member, foreign));
            Ok(format!(
                "other programs exhaust the connections of the database server of {member}"
            ))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some((member, foreign)) = self.taken.take() else {
                return Ok(None);
            };
            let (held, refused) = cluster.at_database(member, |_| Ok(foreign.close()))?;
            cluster.note_healed();
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            // Requires `held > 0`, because `refused` also counts failed logins.
            Ok((held > 0 && refused > 0).then(|| {
                format!("other programs had {held} connections, and {refused} more were refused").into()
            }))
        }
        .boxed()
    }
}
