//! Kills some processes and restarts them with a shifted monotonic clock, as after a reboot of their machine.
//! A second restart at the end removes the shift.

use std::fs;
use std::process::Command;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use unanimo_harness::StartOptions;

use crate::cluster::{Cluster, Member};
use crate::nemesis::target::{Target, names};
use crate::nemesis::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError};

pub(super) struct MonotonicOffset {
    restarted: Vec<Member>,
}

impl MonotonicOffset {
    pub(super) fn new() -> Self {
        Self {
            restarted: Vec::new(),
        }
    }
}

/// The options to start a process whose monotonic clock is shifted by this many seconds.
fn options_with_offset(seconds: i64) -> StartOptions {
    let words = [
        "unshare",
        "--time",
        "--monotonic",
        &seconds.to_string(),
        "--boottime",
        &seconds.to_string(),
        "--",
    ];
    StartOptions {
        wrapper: words.map(str::to_owned).to_vec(),
        environment: Vec::new(),
    }
}

impl Fault for MonotonicOffset {
    fn name(&self) -> &'static str {
        "monotonic-offset"
    }

    fn unavailable(&self) -> Option<String> {
        let StartOptions { wrapper, .. } = options_with_offset(1000);
        let (program, arguments) = wrapper.split_first()?;
        let tried = Command::new(program)
            .args(arguments)
            .args(["readlink", "/proc/self/ns/time"])
            .output();
        match tried {
            Ok(output)
                if output.status.success()
                    && Some(output.stdout.trim_ascii()) != own_time_namespace().as_deref() =>
            {
                None
            }
            Ok(output) => Some(format!(
                "time namespaces of new processes need root and Linux 5.19: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            )),
            Err(error) => Some(format!("cannot run unshare (util-linux): {error}")),
        }
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(1500..4500))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let targets = [
                Target::Leader,
                Target::Follower,
                Target::Participant,
                Target::Several,
            ];
            let target = targets.choose(random).copied().unwrap_or(Target::Several);
            let mut members = target.members(cluster, random).await?;
            members.sort_unstable();
            let seconds = offset(random);
            cluster.kill_together(&members)?;
            for member in &members {
                cluster.start_with_options(*member, &options_with_offset(seconds))?;
            }
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            let what = format!(
                "kill -9 of {}, back with a monotonic clock {seconds:+} s off",
                names(&members)
            );
            self.restarted = members;
            Ok(what)
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let members = std::mem::take(&mut self.restarted);
            let evidence: Option<Vec<String>> = members
                .iter()
                .map(|member| {
                    let process = cluster.process(*member)?;
                    let offset = offset_of(process)?;
                    Some(format!(
                        "{member} (process {process}) had the monotonic offset {offset} s"
                    ))
                })
                .collect();
            cluster.kill_together(&members)?;
            for member in &members {
                cluster.start_process(*member)?;
            }
            cluster.note_healed();
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            Ok(evidence
                .filter(|evidence| !evidence.is_empty())
                .map(|evidence| evidence.join(", ").into()))
        }
        .boxed()
    }
}

/// A random clock offset in seconds: up to months ahead, or back as far as the machine's uptime allows.
fn offset(random: &mut StdRng) -> i64 {
    let uptime = fs::read_to_string("/proc/uptime").unwrap_or_default();
    let uptime = uptime
        .split('.')
        .next()
        .and_then(|seconds| seconds.parse::<i64>().ok());
    match uptime {
        // No clock may become negative.
        Some(uptime) if uptime > 300 && random.random_bool(0.5) => -random.random_range(100..uptime - 100),
        _ => random.random_range(1_000..10_000_000),
    }
}

/// The time namespace of this process.
fn own_time_namespace() -> Option<Vec<u8>> {
    let link = fs::read_link("/proc/self/ns/time").ok()?;
    Some(link.to_str()?.as_bytes().to_vec())
}

/// The shift of a process's monotonic clock in seconds, if it has its own time namespace.
fn offset_of(process: u32) -> Option<i64> {
    let theirs = fs::read_link(format!("/proc/{process}/ns/time")).ok()?;
    if own_time_namespace()? == theirs.to_str()?.as_bytes() {
        return None;
    }
    let offsets = fs::read_to_string(format!("/proc/{process}/timens_offsets")).ok()?;
    let line = offsets.lines().find_map(|line| line.strip_prefix("monotonic"))?;
    line.split_whitespace().next()?.parse().ok()
}
