//! Kills or stops a database server, and restarts it.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError, pick_member, replies};
use crate::cluster::{Cluster, Database, Member};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

struct ServerOutage {
    kind: ServerFault,
    down: Option<StoppedServer>,
}

/// A server as it was before the fault.
struct StoppedServer {
    member: Member,
    process: Option<u32>,
    /// See [`shared_generation`].
    generation: Option<u32>,
}

#[derive(Clone, Copy)]
enum ServerFault {
    Killed,
    Stopped,
}

/// Two faults: a SIGKILL, and a graceful restart.
pub(super) fn all() -> Vec<Box<dyn Fault>> {
    let fault = |kind| Box::new(ServerOutage { kind, down: None }) as Box<dyn Fault>;
    [ServerFault::Killed, ServerFault::Stopped].map(fault).into()
}

impl Fault for ServerOutage {
    fn name(&self) -> &'static str {
        match self.kind {
            ServerFault::Killed => "database-kill",
            ServerFault::Stopped => "database-restart",
        }
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(match self.kind {
            ServerFault::Killed => random.random_range(0..3000),
            ServerFault::Stopped => 0,
        })
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let member = pick_member(cluster, random)?;
            self.down = Some(StoppedServer {
                member,
                process: process_of(cluster, member),
                generation: shared_generation(cluster, member)?,
            });
            let kind = self.kind;
            cluster.at_database(member, |database| match kind {
                ServerFault::Killed => database.kill(),
                ServerFault::Stopped => database.stop(),
            })?;
            Ok(match kind {
                ServerFault::Killed => format!("kill -9 of the database server of {member}"),
                ServerFault::Stopped => format!("graceful restart of the database server of {member}"),
            })
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some(StoppedServer {
                member,
                process: before,
                generation,
            }) = self.down.take()
            else {
                return Ok(None);
            };
            cluster.at_database(member, Database::restart)?;
            cluster.note_healed();
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            if let Some(generation) = generation {
                wait_for_later_generation(cluster, member, generation).await?;
            }
            let after = process_of(cluster, member);
            let both = before.zip(after).filter(|(before, after)| before != after);
            Ok(both.map(|(before, after)| {
                format!("the server was process {before} and is process {after}").into()
            }))
        }
        .boxed()
    }
}

fn process_of(cluster: &Cluster, member: Member) -> Option<u32> {
    cluster.database(member).and_then(Database::process)
}

/// The latest generation of a participant whose journal is in its database, as a count of starts. None for
/// other participants.
fn shared_generation(cluster: &Cluster, member: Member) -> Result<Option<u32>, NemesisError> {
    if !cluster.has_shared_journal(member) {
        return Ok(None);
    }
    Ok(replies(cluster, member)?.starts.into_iter().max())
}

/// Each start of the server has to begin a new generation, or the cluster would not notice a restored copy
/// (R11).
async fn wait_for_later_generation(
    cluster: &Cluster,
    member: Member,
    earlier: u32,
) -> Result<(), NemesisError> {
    let deadline = Instant::now() + HEALTHY_TIMEOUT;
    while shared_generation(cluster, member)? <= Some(earlier) {
        if Instant::now() > deadline {
            return Err(NemesisError::Other(format!(
                "{member} is still in generation {earlier} after the restart of its database server"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
