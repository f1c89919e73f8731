//! Fills the disk of a database server temporarily. The server refuses changes, or exits.

use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::Rng as _;
use rand::rngs::StdRng;

use super::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError, one};
use crate::cluster::{Cluster, Member};
use crate::nemesis::disk::{failed, fill, is_full, no_disks, remove};

#[derive(Default)]
pub(super) struct DatabaseDiskFull {
    filled: Option<(Member, PathBuf, u64)>,
}

impl Fault for DatabaseDiskFull {
    fn name(&self) -> &'static str {
        "database-disk-full"
    }

    fn unavailable(&self) -> Option<String> {
        no_disks()
    }

    fn lasts(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(500..3000))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let member = one(cluster, random)?;
            let disk = cluster.database(member).and_then(|database| database.disk());
            let disk =
                disk.ok_or_else(|| NemesisError::Other(format!("the server of {member} has no disk")))?;
            let filler = disk.folder().join("filler");
            let bytes = fill(&filler).await?;
            self.filled = Some((member, filler, bytes));
            Ok(format!("the disk of the database server of {member} is full"))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some((member, filler, bytes)) = self.filled.take() else {
                return Ok(None);
            };
            let full_still = is_full(&filler);
            remove(&filler).map_err(failed(filler.display()))?;
            // A server without space for its log has exited, or blocks.
            let answers = cluster.at_database(member, |database| Ok(database.query("select 1").is_ok()))?;
            if !answers {
                cluster.at_database(member, |database| database.start_again())?;
            }
            cluster.note_healed();
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            let how = match (answers, full_still) {
                (false, _) => "the server stopped responding and was restarted",
                (true, true) => "the server continued, with a full disk until the end",
                (true, false) => "the server continued, in space that it had released itself",
            };
            Ok(Some(format!("{bytes} more bytes filled the disk; {how}").into()))
        }
        .boxed()
    }
}
