//! Stops some processes (SIGSTOP) for longer than an election. When they resume, their view of the cluster is
//! stale.

use std::fs;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Member};
use crate::nemesis::target::{Target, names};
use crate::nemesis::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Pause {
    target: Target,
    length: Length,
    paused: Vec<Member>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Length {
    /// About as long as callers' timeouts.
    Usual,
    /// Longer than leases, elections, and the timeout of calls to participants (5 s).
    Long,
}

/// One fault for each target and length.
pub(super) fn all() -> Vec<Box<dyn Fault>> {
    let pauses = [
        (Target::Leader, Length::Usual),
        (Target::Leader, Length::Long),
        (Target::Participant, Length::Usual),
        (Target::Follower, Length::Usual),
        (Target::Several, Length::Usual),
        (Target::All, Length::Usual),
    ];
    pauses
        .into_iter()
        .map(|(target, length)| {
            let paused = Vec::new();
            Box::new(Pause {
                target,
                length,
                paused,
            }) as Box<dyn Fault>
        })
        .collect()
}

pub(super) fn of_agents() -> Box<dyn Fault> {
    Box::new(Pause {
        target: Target::Agents,
        length: Length::Usual,
        paused: Vec::new(),
    })
}

impl Fault for Pause {
    fn name(&self) -> &'static str {
        match (self.target, self.length) {
            (Target::Leader, Length::Usual) => "pause-leader",
            (Target::Leader, Length::Long) => "pause-leader-long",
            (Target::Participant, _) => "pause-participant",
            (Target::Agents, _) => "pause-agents",
            (Target::Follower, _) => "pause-follower",
            (Target::Several, _) => "pause-several",
            (Target::All, _) => "pause-all",
        }
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(match self.length {
            Length::Usual => random.random_range(1500..6000),
            Length::Long => random.random_range(6000..7500),
        })
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let mut members = self.target.members(cluster, random).await?;
            members.sort_unstable();
            for member in &members {
                cluster.pause(*member)?;
                self.paused.push(*member);
            }
            // SIGSTOP takes effect when the process is next scheduled.
            let deadline = Instant::now() + HEALTHY_TIMEOUT;
            while !are_stopped(cluster, &members) && Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
            }
            Ok(format!("SIGSTOP of {}", names(&members)))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let members = std::mem::take(&mut self.paused);
            let all_stopped = !members.is_empty() && are_stopped(cluster, &members);
            for member in &members {
                cluster.resume(*member)?;
            }
            cluster.note_healed();
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            Ok(all_stopped.then(|| format!("in state T until then: {}", names(&members)).into()))
        }
        .boxed()
    }
}

/// Whether all these processes are stopped (state `T` in `/proc`).
fn are_stopped(cluster: &Cluster, members: &[Member]) -> bool {
    let is_stopped = |member: &Member| cluster.process(*member).and_then(state_of) == Some('T');
    members.iter().all(is_stopped)
}

/// The state letter of a process: `T` if it is stopped.
fn state_of(process: u32) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The state follows the name, which is in parentheses and may contain any character.
    stat.rsplit_once(") ")?.1.chars().next()
}
