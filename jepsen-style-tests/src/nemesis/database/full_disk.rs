//! Fills the disk of a database server until one of its writes fails. The server refuses changes, or exits.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError, pick_member};
use crate::cluster::{Cluster, Disk, Member};
use crate::nemesis::disk::{failed, fill, no_disks, remove};

/// Space for the server's log, which is the evidence and shares the disk.
const LOG_RESERVE: u64 = 4 << 20;
/// How long the disk stays full beyond the fault's duration if no write has failed. Servers allocate space in
/// advance.
const FAILED_WRITE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How PostgreSQL and MariaDB log `ENOSPC`.
const NO_SPACE: [&str; 2] = ["No space left on device", "failed with error 28"];

#[derive(Default)]
pub(super) struct DatabaseDiskFull {
    filled: Option<FullDatabaseDisk>,
}

struct FullDatabaseDisk {
    member: Member,
    filler: PathBuf,
    log: PathBuf,
    /// The length of the log before the fault.
    log_start: u64,
}

impl FullDatabaseDisk {
    /// Waits for the first line of the server's log that reports a lack of space.
    async fn wait_for_failed_write(&self) -> Result<Option<String>, NemesisError> {
        let deadline = Instant::now() + FAILED_WRITE_TIMEOUT;
        let mut log = File::open(&self.log).map_err(failed(self.log.display()))?;
        log.seek(SeekFrom::Start(self.log_start))
            .map_err(failed(self.log.display()))?;
        let mut appended = Vec::new();
        loop {
            log.read_to_end(&mut appended)
                .map_err(failed(self.log.display()))?;
            let since = String::from_utf8_lossy(&appended);
            let line = since
                .lines()
                .find(|line| NO_SPACE.iter().any(|text| line.contains(text)));
            if line.is_some() || Instant::now() > deadline {
                return Ok(line.map(str::to_owned));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Fault for DatabaseDiskFull {
    fn name(&self) -> &'static str {
        "database-disk-full"
    }

    fn unavailable(&self) -> Option<String> {
        no_disks()
    }

    fn may_pass_unnoticed(&self) -> bool {
        true
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(500..3000))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let member = pick_member(cluster, random)?;
            let database = cluster.database(member);
            let Some((database, disk)) = database.and_then(|database| Some((database, database.disk()?)))
            else {
                return Err(NemesisError::Other(format!("the server of {member} has no disk")));
            };
            let (filler, log) = (disk.folder().join("filler"), database.server_log());
            Disk::reserve_appends(&log, LOG_RESERVE).map_err(failed(log.display()))?;
            let log_start = fs::metadata(&log).map_err(failed(log.display()))?.len();
            fill(&filler).await?;
            self.filled = Some(FullDatabaseDisk {
                member,
                filler,
                log,
                log_start,
            });
            Ok(format!("the disk of the database server of {member} is full"))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some(filled) = self.filled.take() else {
                return Ok(None);
            };
            let (member, failed_write) = (filled.member, filled.wait_for_failed_write().await);
            remove(&filled.filler).map_err(failed(filled.filler.display()))?;
            // A server without space for its write-ahead log has exited, or blocks.
            let answers = cluster.at_database(member, |database| Ok(database.query("select 1").is_ok()))?;
            if !answers {
                cluster.at_database(member, |database| database.restart())?;
            }
            cluster.note_healed();
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            let how = match answers {
                true => "continued",
                false => "stopped responding and was restarted",
            };
            Ok(failed_write?.map(|line| format!("the server logged {line:?}, and {how}").into()))
        }
        .boxed()
    }
}
