//! Disk faults: lost unsynced data, failed syncs, full disks, damaged files, and old copies.
//!
//! A process that finds unusable data has to log the reason and exit. The fault then restores the original
//! files and restarts the process. A fault's evidence contains the process's [`Response`], and quotes each
//! expected panic.

mod damage;
mod data_loss;
mod file_damage;
mod full_disk;
mod old_copy;
mod power_loss;
mod saved_files;
mod start;
mod strace;
mod syncs;

use std::ffi::OsStr;
use std::io;

use rand::rngs::StdRng;
use tokio::process::Command;
use tokio::time::Instant;

use super::target::{LEADER_TIMEOUT, Target, process_of};
use super::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError, Response};
use crate::cluster::{Cluster, ClusterError, Disk, Member, disks_unavailable};
use crate::network;

pub(super) use full_disk::{fill, remove};

pub(super) fn all() -> Vec<Box<dyn Fault>> {
    let mut faults: Vec<Box<dyn Fault>> = Vec::new();
    faults.extend(power_loss::all());
    faults.extend(syncs::all());
    faults.push(Box::new(full_disk::DiskFull::new()));
    faults.extend(file_damage::all());
    faults.extend(old_copy::all());
    faults.extend(data_loss::all());
    faults
}

/// The reason why processes have no disks of their own. `None` if each process has one, as in runs with
/// network namespaces.
pub(super) fn no_disks() -> Option<String> {
    network::unavailable().or_else(disks_unavailable)
}

fn disk_of(cluster: &Cluster, member: Member) -> Result<&Disk, NemesisError> {
    cluster
        .disk(member)
        .ok_or_else(|| NemesisError::Other(format!("{member} has no disk of its own")))
}

/// A random process and its process id: the leader, another node or a participant, with equal probability.
async fn one_process(cluster: &Cluster, random: &mut StdRng) -> Result<(Member, u32), NemesisError> {
    let target = match Target::any_one(cluster.layout(), random) {
        // Agents and services have no disks.
        Target::Participant if cluster.has_agents() => Target::Leader,
        target => target,
    };
    one_of(cluster, target, random).await
}

/// The process of this target, and its process id.
async fn one_of(
    cluster: &Cluster,
    target: Target,
    random: &mut StdRng,
) -> Result<(Member, u32), NemesisError> {
    let member = target.member(cluster, random).await?;
    Ok((member, process_of(cluster, member)?))
}

/// Restarts killed processes, and waits for a healthy cluster. The process `allowed` may exit once because of
/// the fault, even after a delay. Any other exit is an error.
async fn restore_health(cluster: &mut Cluster, allowed: Option<Member>) -> Result<(), NemesisError> {
    let deadline = Instant::now() + HEALTHY_TIMEOUT;
    if let Some(allowed) = allowed {
        cluster.excuse_exit(allowed);
    }
    cluster.note_healed();
    loop {
        for member in cluster.layout().members() {
            let ended = cluster.exit_status(member)?;
            match ended {
                Some(status) if !cluster.take_excused_exit(member) => {
                    return Err(ClusterError::Ended { member, status }.into());
                }
                None if cluster.process(member).is_some() => continue,
                Some(_) | None => {}
            }
            cluster.start_process(member)?;
            cluster.note_healed();
        }
        // Passes all the remaining time to one call. Each call waits for the followers to reach the leader's
        // current log index, so repeated short calls could all time out while that index advances.
        let left = deadline.saturating_duration_since(Instant::now());
        match cluster.wait_until_healthy(left).await {
            Ok(()) => return Ok(()),
            Err(error) if Instant::now() >= deadline => return Err(error.into()),
            // A process has exited; the next iteration restarts it if the exit is excused.
            Err(_) => {}
        }
    }
}

pub(super) fn failed(what: impl std::fmt::Display) -> impl FnOnce(std::io::Error) -> NemesisError {
    move |error| NemesisError::Other(format!("{what}: {error}"))
}

/// Runs a program and returns its output. On failure the error contains its standard error.
async fn run_program<A: AsRef<OsStr>>(
    program: &str,
    arguments: impl IntoIterator<Item = A>,
) -> io::Result<String> {
    let output = Command::new(program)
        .args(arguments)
        .kill_on_drop(true)
        .output()
        .await
        .map_err(|error| io::Error::new(error.kind(), format!("cannot run {program}: {error}")))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(io::Error::other(format!(
            "{program} failed: {}",
            text(&output.stderr)
        ))),
    }
}

/// Whether a program exists in the search path.
fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(program).is_file())
}
