//! Kills a participant and restarts it with another database user, which has to finish the prepared
//! transactions of the previous user.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::rngs::StdRng;

use super::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError, pick_member};
use crate::cluster::{Cluster, Member};

#[derive(Default)]
pub(super) struct UserRotation {
    rotated: Option<(Member, String)>,
}

impl Fault for UserRotation {
    fn name(&self) -> &'static str {
        "database-user"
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
            let earlier = cluster.rotate_user(member)?;
            let replicas = cluster.replicas(member);
            cluster.kill_together(&replicas)?;
            for replica in replicas {
                cluster.start_process(replica)?;
            }
            self.rotated = Some((member, earlier));
            Ok(format!(
                "kill -9 of {member}, restarted with another database user"
            ))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some((member, earlier)) = self.rotated.take() else {
                return Ok(None);
            };
            cluster.note_healed();
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            let has_agents = cluster.has_agents();
            let connections = cluster.at_database(member, |database| {
                if has_agents {
                    database.take_over_from(&earlier)?;
                }
                database.drop_user(&earlier)?;
                database.count_connections()
            })?;
            let user = cluster.database(member).map(|database| database.user());
            Ok(user.filter(|_| connections > 0).map(|user| {
                format!("{member} has {connections} connections as {user}; {earlier} is locked out").into()
            }))
        }
        .boxed()
    }
}
