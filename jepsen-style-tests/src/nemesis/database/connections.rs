//! A database server terminates all connections of its participant, several times.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError, pick_member};
use crate::cluster::Cluster;

/// Time between two rounds: about the duration of a few transactions.
const PAUSE: Duration = Duration::from_millis(40);

#[derive(Default)]
pub(super) struct ConnectionLoss {
    ended: usize,
}

impl Fault for ConnectionLoss {
    fn name(&self) -> &'static str {
        "database-connections"
    }

    fn draw_duration(&self, _: &mut StdRng) -> Duration {
        Duration::ZERO
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let member = pick_member(cluster, random)?;
            let rounds = random.random_range(3..20);
            self.ended = 0;
            for _ in 0..rounds {
                self.ended += cluster.at_database(member, |database| database.end_connections())?;
                tokio::time::sleep(PAUSE).await;
            }
            Ok(format!(
                "the database server of {member} ends its connections, {rounds} times"
            ))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            cluster.note_healed();
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            Ok((self.ended > 0).then(|| format!("{} connections ended", self.ended).into()))
        }
        .boxed()
    }
}
