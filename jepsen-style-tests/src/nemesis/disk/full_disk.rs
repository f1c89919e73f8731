//! Fills the disk of a process temporarily. The process waits for space or exits; its acknowledged state must
//! survive.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{Fault, FaultEffect, NemesisError, disk_of, failed, no_disks, one_process, restore_health};
use crate::cluster::{Cluster, Member};

pub(super) struct DiskFull {
    filled: Option<FullDisk>,
}

struct FullDisk {
    member: Member,
    process: u32,
    filler: PathBuf,
    bytes: u64,
    since: Instant,
}

impl DiskFull {
    pub(super) fn new() -> Self {
        Self { filled: None }
    }
}

impl Fault for DiskFull {
    fn name(&self) -> &'static str {
        "disk-full"
    }

    fn unavailable(&self) -> Option<String> {
        no_disks()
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
            let (member, process) = one_process(cluster, random).await?;
            let filler = disk_of(cluster, member)?.folder().join("filler");
            let bytes = fill(&filler).await?;
            self.filled = Some(FullDisk {
                member,
                process,
                filler,
                bytes,
                since: Instant::now(),
            });
            Ok(format!("the disk of {member} is full"))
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
            let (member, process) = (filled.member, filled.process);
            let is_still_full = is_full(&filled.filler);
            remove(&filled.filler).map_err(failed(filled.filler.display()))?;
            let ended = cluster.exit_status(member)?;
            restore_health(cluster, Some(member)).await?;
            let how = match (ended, is_still_full) {
                (Some(status), _) => {
                    format!("process {process} exited on its own, which is allowed: {status}")
                }
                (None, true) => format!("process {process} continued, with a full disk until the end"),
                (None, false) => format!("process {process} continued, in space that it had released itself"),
            };
            Ok(Some(
                format!(
                    "{} more bytes filled the disk of {member} for {:?}; {how}",
                    filled.bytes,
                    filled.since.elapsed()
                )
                .into(),
            ))
        }
        .boxed()
    }
}

/// Fills the disk with this file. Returns the number of bytes. The file is removed after an error.
pub(crate) async fn fill(filler: &Path) -> Result<u64, NemesisError> {
    let filling = filler.to_owned();
    let filled = tokio::task::spawn_blocking(move || write_until_full(&filling)).await;
    let filled = filled.unwrap_or_else(|error| Err(io::Error::other(error)));
    if filled.is_err() {
        remove(filler).map_err(failed(filler.display()))?;
    }
    filled.map_err(failed(filler.display()))
}

fn write_until_full(filler: &Path) -> io::Result<u64> {
    let mut file = File::create(filler)?;
    let mut block = vec![0; 1 << 20];
    let mut bytes = 0;
    while !block.is_empty() {
        match file.write(&block) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => bytes += written as u64,
            Err(error) if error.kind() == io::ErrorKind::StorageFull => block.truncate(block.len() / 2),
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

fn is_full(filler: &Path) -> bool {
    let more = File::options()
        .append(true)
        .open(filler)
        // Writes more than could fit into the file's last block.
        .and_then(|mut file| file.write_all(&[0; 8192]));
    more.is_err_and(|error| error.kind() == io::ErrorKind::StorageFull)
}

pub(crate) fn remove(filler: &Path) -> io::Result<()> {
    match fs::remove_file(filler) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}
