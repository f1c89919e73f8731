//! A power loss: processes are killed, and all unsynced data is lost.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{
    Fault, FaultEffect, NemesisError, disk_of, failed, is_installed, no_disks, one_process, restore_health,
    run_program,
};
use crate::cluster::{Cluster, Disk, Member};

/// Name of a canary file that is written without a sync between the kill and the power loss, so its content
/// must be lost afterwards.
const CANARY: &str = "not-synced";
const CANARY_BYTES: usize = 10_000;

struct PowerLoss {
    all: bool,
    off: Vec<DeadDisk>,
}

/// A disk without power.
struct DeadDisk {
    member: Member,
    process: u32,
    /// The error of a write after the shutdown, and the program that shut the file system down.
    write_error: String,
    by: &'static str,
}

pub(super) fn all() -> Vec<Box<dyn Fault>> {
    [false, true]
        .map(|all| Box::new(PowerLoss { all, off: Vec::new() }) as Box<dyn Fault>)
        .into()
}

impl Fault for PowerLoss {
    fn name(&self) -> &'static str {
        match self.all {
            false => "power-loss",
            true => "power-loss-all",
        }
    }

    fn unavailable(&self) -> Option<String> {
        no_disks().or_else(shutdown_unavailable)
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(0..2000))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            self.off.clear();
            let members = match self.all {
                false => vec![one_process(cluster, random).await?.0],
                true if cluster.has_agents() => cluster.layout().nodes().map(Member::Coordinator).collect(),
                true => cluster.layout().members().collect(),
            };
            let lost = self.cut_power(cluster, &members).await;
            if lost.is_err() {
                restore_power(cluster, &members).await?;
            }
            lost?;
            let names: Vec<String> = members.iter().map(Member::to_string).collect();
            Ok(format!("power loss of {}", names.join(" ")))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let off = std::mem::take(&mut self.off);
            let members: Vec<Member> = off.iter().map(|off| off.member).collect();
            let lost = restore_power(cluster, &members).await?;
            let evidence = off.iter().zip(lost).map(|(off, lost)| {
                let again = cluster.process(off.member)?;
                let write_error = (lost && again != off.process).then_some(&off.write_error)?;
                let by = off.by;
                Some(format!(
                    "{} was process {} and is process {again}; its file system was shut down by {by}, and a write failed with: \
                     {write_error}",
                    off.member, off.process
                ))
            });
            let evidence: Option<Vec<String>> = evidence.collect();
            Ok(evidence.filter(|evidence| !evidence.is_empty()).map(|evidence| {
                let evidence = evidence.join("; ");
                format!("{evidence}; {CANARY_BYTES} bytes that were not synced are gone from each disk").into()
            }))
        }
        .boxed()
    }
}

impl PowerLoss {
    async fn cut_power(&mut self, cluster: &mut Cluster, members: &[Member]) -> Result<(), NemesisError> {
        let mut processes = Vec::new();
        for member in members {
            let process = cluster.process(*member);
            processes.push(process.ok_or_else(|| NemesisError::Other(format!("{member} is not running")))?);
        }
        cluster.kill_together(members)?;
        // No process is left that could sync the canary.
        for member in members {
            let canary = disk_of(cluster, *member)?.folder().join(CANARY);
            fs::write(&canary, [0xA5; CANARY_BYTES]).map_err(failed(canary.display()))?;
        }
        for (member, process) in members.iter().zip(processes) {
            let disk = disk_of(cluster, *member)?;
            let by = shut_down(disk.folder()).await.map_err(failed(member))?;
            let Err(write_error) = probe_write(disk.folder()) else {
                let what = format!("{member}: its file system accepts writes after it was shut down");
                return Err(NemesisError::Other(what));
            };
            disk.unmount().map_err(failed(member))?;
            self.off.push(DeadDisk {
                member: *member,
                process,
                write_error: write_error.to_string(),
                by,
            });
        }
        Ok(())
    }
}

/// Writes and syncs a file, which must fail after the shutdown of the file system.
fn probe_write(folder: &Path) -> io::Result<()> {
    let mut file = File::options().append(true).open(folder.join(CANARY))?;
    file.write_all(b"more")?;
    file.sync_all()
}

/// Mounts the disks, starts all processes and waits for them. Returns for each disk whether its canary was
/// lost.
async fn restore_power(cluster: &mut Cluster, members: &[Member]) -> Result<Vec<bool>, NemesisError> {
    let mut lost = Vec::new();
    for member in members {
        let disk = disk_of(cluster, *member)?;
        lost.push(remount(disk).map_err(failed(member))?);
    }
    restore_health(cluster, None).await?;
    Ok(lost)
}

fn remount(disk: &Disk) -> io::Result<bool> {
    if disk.device()?.is_none() {
        disk.mount()?;
    }
    let canary = disk.folder().join(CANARY);
    match fs::read(&canary) {
        // The file may exist, because its name can become durable along with other metadata. Its content must
        // still be lost.
        Ok(bytes) => {
            fs::remove_file(&canary)?;
            Ok(bytes != [0xA5; CANARY_BYTES])
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// Perl and Python scripts that call `FS_IOC_SHUTDOWN` without flushing the file system's journal. In Rust
/// the call would need unsafe code, and most machines have one of these interpreters.
const SHUTDOWN_SCRIPTS: [(&str, &str, &str); 2] = [
    (
        "perl",
        "-e",
        r#"open(my $folder, "<", $ARGV[0]) or die "$!\n";
           my $flags = pack("L", 2);
           ioctl($folder, 0x8004587D, $flags) or die "$!\n";"#,
    ),
    (
        "python3",
        "-c",
        "import fcntl, os, struct, sys\n\
         fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))",
    ),
];

/// The missing requirement for shutting file systems down, if any.
fn shutdown_unavailable() -> Option<String> {
    let none = !SHUTDOWN_SCRIPTS.iter().any(|(program, ..)| is_installed(program));
    none.then(|| "shutting a file system down needs perl or python3, and neither is installed".to_owned())
}

/// Shuts a file system down as a power loss does: no further write reaches its disk, and unmounting drops the
/// page cache. Returns the program that did it.
async fn shut_down(folder: &Path) -> io::Result<&'static str> {
    let mut failed = io::Error::other("no program can shut the file system down");
    for (program, option, code) in SHUTDOWN_SCRIPTS {
        if !is_installed(program) {
            continue;
        }
        match run_program(program, [option.as_ref(), code.as_ref(), folder.as_os_str()]).await {
            Ok(_) => return Ok(program),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}
