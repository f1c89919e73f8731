//! The loop that injects faults, and ends their outages.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::time::Duration;

use tokio::task::{JoinError, JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use unanimo_transport::{Clock as _, SystemClock};

use super::{Extent, Fault, Kill, LoadState, Outage, Schedule, Target, Victim};
use crate::{ClusterError, PATIENCE, ProcessError, ServerError, StatusClient};

/// The resolution of downtimes, schedules and the measured time without a leader.
const TICK: Duration = Duration::from_millis(5);
/// The pause before the nodes or services are asked again whether they can spare a victim.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Injects faults into a target. Every wait for a condition fails after [`PATIENCE`].
pub struct Killer<'a, T: Target> {
    target: &'a mut T,
    nodes: StatusClient,
    /// The victims that are down or paused, each with the start of its outage.
    down: BTreeMap<T::Role, (Fault<T::Role>, Instant)>,
    /// Servers restart on threads of their own, because a recovery may last beyond the next kill.
    recovering: BTreeMap<T::Role, JoinHandle<Result<(), ServerError>>>,
    /// Each task returns the index of a leader's kill, and the time until there was a leader again.
    elections: JoinSet<Result<(usize, Duration), ProcessError>>,
    kills: Vec<Kill<T::Role>>,
}

impl<'a, T: Target> Killer<'a, T> {
    /// A killer that finds the leader with the cluster's own [`StatusClient`].
    pub fn new(target: &'a mut T) -> Result<Self, ClusterError> {
        let nodes = target.cluster().status_client()?;
        Ok(Self::with_status_client(target, nodes))
    }

    /// A killer that finds the leader with this client.
    pub fn with_status_client(target: &'a mut T, nodes: StatusClient) -> Self {
        Self {
            target,
            nodes,
            down: BTreeMap::new(),
            recovering: BTreeMap::new(),
            elections: JoinSet::new(),
            kills: Vec::new(),
        }
    }

    /// Injects the faults of a schedule until the load is over. The schedule's times count from this call.
    /// A periodic fault is postponed while its victim cannot be spared; a one-time fault is not.
    pub async fn follow(
        &mut self,
        mut schedule: Schedule<Fault<T::Role>>,
        extent: Extent,
        load: impl Fn() -> LoadState,
    ) -> Result<(), ProcessError> {
        let started = Instant::now();
        loop {
            let LoadState { finished, is_over } = load();
            let percent = extent.percent(finished, started.elapsed());
            while let Some((victim, outage)) = schedule.take_due(percent) {
                self.inject(victim, outage).await?;
            }
            if is_over {
                return Ok(());
            }
            for fault @ (victim, outage) in schedule.repeats_due(started.elapsed()) {
                if self.can_spare(victim).await.is_ok() {
                    schedule.take_repeat(fault, started.elapsed());
                    self.inject(victim, outage).await?;
                } else {
                    schedule.postpone(fault, started.elapsed() + RETRY_DELAY);
                }
            }
            self.tend(TICK).await?;
        }
    }

    /// Kills and restarts each victim, and lets the count `finished` grow by `operations` before, between and
    /// after the kills. The load sets the pace, so a slow machine only takes longer. A leader stays down
    /// until its successor has served that many operations.
    pub async fn in_turn(
        &mut self,
        victims: impl IntoIterator<Item = Victim<T::Role>>,
        operations: usize,
        finished: impl Fn() -> usize,
    ) -> Result<(), ProcessError> {
        for victim in victims {
            self.wait_for_more("operations", operations, &finished).await?;
            self.wait_to_spare(victim).await?;
            self.inject(victim, Outage::DownUntilRestored).await?;
            if victim == Victim::Leader {
                self.wait_for_more("operations", operations, &finished).await?;
            }
            self.restore().await?;
        }
        self.wait_for_more("operations", operations, &finished).await
    }

    /// Waits until the victim can be spared, kills it, and restarts it at once.
    pub async fn restart(&mut self, victim: Victim<T::Role>) -> Result<(), ProcessError> {
        self.wait_to_spare(victim).await?;
        self.inject(victim, Outage::DownUntilRestored).await?;
        self.restore().await
    }

    /// Begins an outage, whatever else is down. Waits only for the end of the victim's own earlier outage, or
    /// of an election. Fails if the victim has exited by itself.
    pub async fn inject(&mut self, victim: Victim<T::Role>, outage: Outage) -> Result<(), ProcessError> {
        let role = self.find(victim).await?;
        let is_pause = matches!(outage, Outage::Paused(_));
        if !is_pause {
            self.target.before_kill(role).await;
        }
        let (at, before) = (Instant::now(), SystemClock.now());
        let cluster = self.target.cluster();
        match cluster.server(role) {
            _ if is_pause => cluster.pause(role)?,
            Some(server) => joined(spawn_blocking(move || server.kill()).await)?,
            None => cluster.kill_together(&[role])?,
        }
        let between = (before, SystemClock.now());
        self.down.insert(role, ((victim, outage), Instant::now()));
        if victim == Victim::Leader {
            let (nodes, index) = (self.nodes.clone(), self.kills.len());
            self.elections
                .spawn(async move { election(nodes).await.map(|()| (index, at.elapsed())) });
        }
        self.kills.push(Kill {
            victim,
            role,
            at,
            between,
            without_leader: None,
        });
        let which = if victim == Victim::Leader {
            ", the leader"
        } else {
            ""
        };
        self.target.report(&match outage {
            Outage::Down(time) => format!("kill -9 of {role}{which}, for {time:?}"),
            Outage::DownUntilRestored => format!("kill -9 of {role}{which}"),
            Outage::Paused(time) => format!("kill -STOP of {role}{which}, for {time:?}"),
        });
        Ok(())
    }

    /// Waits for this time.
    pub async fn sleep_until(&mut self, time: Instant) -> Result<(), ProcessError> {
        while Instant::now() < time {
            self.tend(TICK).await?;
        }
        Ok(())
    }

    /// Waits until a count has grown by `more`. `what` says what it counts.
    pub async fn wait_for_more(
        &mut self,
        what: &str,
        more: usize,
        count: impl Fn() -> usize,
    ) -> Result<(), ProcessError> {
        let (since, enough) = (Instant::now(), count() + more);
        while count() < enough {
            self.retry(since, format!("fewer than {more} further {what}"))
                .await?;
        }
        Ok(())
    }

    /// Restarts the victims that are [down until restored](Outage::DownUntilRestored), and waits for the end
    /// of all other outages. Servers then accept connections, but processes may still be starting.
    pub async fn restore(&mut self) -> Result<(), ProcessError> {
        for ((_, outage), _) in self.down.values_mut() {
            if *outage == Outage::DownUntilRestored {
                *outage = Outage::Down(Duration::ZERO);
            }
        }
        // Downtimes end, and a server's start has a timeout of its own.
        while !self.down.is_empty() || !self.recovering.is_empty() {
            self.tend(TICK).await?;
        }
        Ok(())
    }

    /// [Restores](Self::restore) everything, waits for the last election, and returns the faults in order.
    pub async fn finish(mut self) -> Result<Vec<Kill<T::Role>>, ProcessError> {
        self.restore().await?;
        while let Some(election) = self.elections.join_next().await {
            let (index, without_leader) = joined(election)?;
            self.kills[index].without_leader = Some(without_leader);
        }
        Ok(self.kills)
    }

    /// The leader can be spared if any other node could take over. Anything else can be spared if all but
    /// former leaders are up.
    async fn can_spare(&mut self, victim: Victim<T::Role>) -> Result<(), String> {
        if victim == Victim::Leader {
            let caught_up = self.nodes.all_caught_up().await.then_some(());
            return caught_up.ok_or_else(|| "not all nodes have caught up with a leader".to_owned());
        }
        let mut down = self.down.iter();
        let down = down.find_map(|(role, ((victim, _), _))| (*victim != Victim::Leader).then_some(role));
        match down.or(self.recovering.keys().next()) {
            Some(role) => Err(format!("{role} is down")),
            None => self.target.is_ready().await,
        }
    }

    async fn wait_to_spare(&mut self, victim: Victim<T::Role>) -> Result<(), ProcessError> {
        let since = Instant::now();
        while let Err(missing) = self.can_spare(victim).await {
            self.retry(since, missing).await?;
        }
        Ok(())
    }

    /// The victim's role, once it is up.
    async fn find(&mut self, victim: Victim<T::Role>) -> Result<T::Role, ProcessError> {
        let since = Instant::now();
        loop {
            let role = match victim {
                Victim::Role(role) => Some(role),
                Victim::Leader => {
                    let leader = self.nodes.leader().await;
                    leader.map(|leader| self.target.cluster().role_of(leader.node))
                }
            };
            let missing = match role {
                None => "there is no leader".to_owned(),
                Some(role) if self.down.contains_key(&role) || self.recovering.contains_key(&role) => {
                    format!("{role} is down")
                }
                Some(role) => return Ok(role),
            };
            self.retry(since, missing).await?;
        }
    }

    /// The pause of a wait that began at `since`, and has not found `what` yet.
    async fn retry(&mut self, since: Instant, what: String) -> Result<(), ProcessError> {
        match since.elapsed() < PATIENCE {
            true => self.tend((since.elapsed() / 10).clamp(TICK, RETRY_DELAY)).await,
            false => Err(timed_out(what)),
        }
    }

    /// Ends the outages that are due, looks for failures, and then pauses.
    async fn tend(&mut self, pause: Duration) -> Result<(), ProcessError> {
        let due = self.down.extract_if(.., |_, ((_, outage), since)| match *outage {
            Outage::Down(time) | Outage::Paused(time) => since.elapsed() >= time,
            Outage::DownUntilRestored => false,
        });
        for (role, ((_, outage), _)) in Vec::from_iter(due) {
            if let Outage::Paused(_) = outage {
                self.target.report(&format!("resuming {role}"));
                self.target.cluster().resume(role)?;
                continue;
            }
            self.target.report(&format!("restarting {role}"));
            if let Some(server) = self.target.cluster().server(role) {
                self.recovering
                    .insert(role, spawn_blocking(move || server.restart()));
            } else {
                self.target.start_again(role)?;
            }
        }
        let recovered = self.recovering.extract_if(.., |_, restart| restart.is_finished());
        for (_, restart) in Vec::from_iter(recovered) {
            joined(restart.await)?;
        }
        self.target.supervise()?;
        sleep(pause).await;
        Ok(())
    }
}

/// Waits for a leader that accepts transactions.
async fn election(nodes: StatusClient) -> Result<(), ProcessError> {
    let elected = timeout(PATIENCE, async {
        while nodes.leader().await.is_none() {
            sleep(TICK).await;
        }
    });
    elected
        .await
        .map_err(|_| timed_out("no leader was elected".to_owned()))
}

fn timed_out(what: String) -> ProcessError {
    let within = PATIENCE;
    ProcessError::TimedOut { what, within }
}

/// The result of a task that is never aborted.
fn joined<T>(result: Result<T, JoinError>) -> T {
    result.unwrap_or_else(|error| resume_unwind(error.into_panic()))
}
