//! Kills, pauses and restarts processes under load.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::resume_unwind;
use std::time::Duration;

use reference_bank::BankName;
use thiserror::Error;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use unanimo_core::Timestamp;
use unanimo_harness::ProcessError;
use unanimo_harness::faults::{Extent, Schedule};
use unanimo_transport::{Clock as _, SystemClock};

use crate::cluster::database::{Database, DatabaseError};
use crate::cluster::observer::{Observer, POLL_INTERVAL};
use crate::cluster::schedule::Victim;
use crate::cluster::{BankCluster, Role};
use crate::workload::progress::Progress;

/// Timeout of an election, which usually takes less than a second.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the processes are checked for exits.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Delay before a postponed kill is retried.
const KILL_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The injected faults.
#[derive(Debug, Default)]
pub struct InjectedFaults {
    /// Leaders killed.
    pub leader_kills: u64,
    /// Processes of banks killed or paused.
    pub participant_kills: u64,
    /// Database servers killed.
    pub database_kills: u64,
    /// For each leader kill, the time without a leader.
    pub without_leader: Vec<Duration>,
    /// Start and end of each leader kill, by the wall clock.
    pub leader_deaths: Vec<(Timestamp, Timestamp)>,
    /// Protocol violations that each bank had counted when it was killed.
    pub refused_messages: BTreeMap<BankName, u64>,
}

impl InjectedFaults {
    /// Saves a bank process's count of protocol violations, because a kill resets the count. Violations
    /// between this call and the kill go uncounted.
    pub async fn save_violation_count(&mut self, observer: &Observer, role: Role) {
        let (Role::Bank(bank) | Role::AdditionalBankProcess(bank, _)) = role else {
            return;
        };
        if let Some(statistics) = observer.statistics(role).await {
            *self.refused_messages.entry(bank).or_default() += statistics.violations;
        }
    }
}

/// Faults could not be injected, or a process failed.
#[derive(Debug, Error)]
pub enum FaultError {
    /// A process could not be started or killed, or exited unexpectedly.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// A database server could not be started or killed.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// There is no leader to kill, or no new one was elected.
    #[error("no leader within {LEADER_TIMEOUT:?}")]
    NoLeader,
}

/// A process or database server that is down.
enum Outage {
    Process(Role),
    PausedBank(Role),
    Database(Database),
}

impl Outage {
    /// Whether the victim belongs to a bank: one of its processes, or its database server.
    fn is_of_bank(&self) -> bool {
        matches!(
            self,
            Self::Process(Role::Bank(_) | Role::AdditionalBankProcess(..))
                | Self::PausedBank(_)
                | Self::Database(_)
        )
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Process(role) | Self::PausedBank(role) => write!(f, "{role}"),
            Self::Database(database) => write!(f, "the database of {}", database.bank()),
        }
    }
}

/// Injects the faults of a schedule.
pub struct Faults<'a> {
    cluster: &'a mut BankCluster,
    observer: Observer,
    schedule: Schedule<Victim>,
    /// If set, the banks' processes are paused for this long instead of killed.
    bank_pause: Option<Duration>,
    progress: Progress,
    extent: Extent,
    started: Instant,
    down: Vec<(Instant, Outage)>,
    /// Tasks that restart database servers. Each task ends when its server accepts connections.
    database_restarts: JoinSet<Result<(), DatabaseError>>,
    elections: JoinSet<Option<Duration>>,
    injected: InjectedFaults,
}

impl<'a> Faults<'a> {
    /// Prepares to inject the faults of `schedule` during a load of this extent. The schedule's times count
    /// from this call.
    pub fn new(
        cluster: &'a mut BankCluster,
        observer: Observer,
        schedule: Schedule<Victim>,
        bank_pause: Option<Duration>,
        progress: Progress,
        extent: Extent,
    ) -> Self {
        Self {
            cluster,
            observer,
            schedule,
            bank_pause,
            progress,
            extent,
            started: Instant::now(),
            down: Vec::new(),
            database_restarts: JoinSet::new(),
            elections: JoinSet::new(),
            injected: InjectedFaults::default(),
        }
    }

    /// Kills and restarts processes until the load has ended and all of them are running again. Fails if a
    /// process exits unexpectedly.
    pub async fn inject(mut self) -> Result<InjectedFaults, FaultError> {
        let mut reached = self.progress.subscribe();
        loop {
            let now = *reached.borrow_and_update();
            let percent = self.extent.percent(now.finished, self.started.elapsed());
            while let Some(victim) = self.schedule.take_due(percent) {
                self.kill(victim).await?;
            }
            if !now.over {
                self.kill_periodic().await?;
            }
            self.restart_due()?;
            self.cluster.check()?;
            if now.over && self.down.is_empty() && self.database_restarts.is_empty() {
                break;
            }
            let next_restart = self.down.iter().map(|(due, _)| *due).min();
            // Periodic kills stop with the load. Waking for an overdue one after that would make the loop
            // spin.
            let next_kill = self.schedule.next_repeat().filter(|_| !now.over);
            let next_kill = next_kill.map(|due| self.started + due);
            let wake = [next_restart, next_kill]
                .into_iter()
                .flatten()
                .fold(Instant::now() + CHECK_INTERVAL, Instant::min);
            // Both futures are cancel-safe: the loop checks everything again.
            tokio::select! {
                changed = reached.changed(), if !now.over => {
                    assert!(changed.is_ok(), "progress channel closed during the load");
                }
                () = sleep_until(wake) => {}
            }
        }
        while let Some(election) = self.elections.join_next().await {
            let waited = election.ok().flatten().ok_or(FaultError::NoLeader)?;
            self.injected.without_leader.push(waited);
        }
        Ok(self.injected)
    }

    /// Injects the periodic kills that are due, if enough other processes are running.
    async fn kill_periodic(&mut self) -> Result<(), FaultError> {
        for victim in self.schedule.repeats_due(self.started.elapsed()) {
            let can_spare = match victim {
                Victim::Leader => self.observer.all_coordinators_caught_up().await,
                Victim::Bank(_) | Victim::Database(_) => {
                    self.database_restarts.is_empty()
                        && !self.down.iter().any(|(_, outage)| outage.is_of_bank())
                        && self.observer.all_banks_answer().await
                }
            };
            // Reads the clock again, because the status queries take a while.
            let now = self.started.elapsed();
            if can_spare {
                self.schedule.take_repeat(victim, now);
                self.kill(victim).await?;
            } else {
                self.schedule.postpone(victim, now + KILL_RETRY_DELAY);
            }
        }
        Ok(())
    }

    async fn kill(&mut self, victim: Victim) -> Result<(), FaultError> {
        match victim {
            Victim::Leader => {
                let role = Role::Coordinator(self.find_leader().await?);
                let (observer, killed) = (self.observer.clone(), Instant::now());
                let before = SystemClock.now();
                self.kill_now(role, "the leader", victim.downtime())?;
                self.injected.leader_deaths.push((before, SystemClock.now()));
                self.injected.leader_kills += 1;
                self.elections
                    .spawn(async move { observer.until_leader(killed, LEADER_TIMEOUT).await });
            }
            Victim::Bank(bank) => {
                // The processes of a bank are killed in turn.
                let processes = self.cluster.addresses().processes_of(bank);
                let role = processes[self.injected.participant_kills as usize / 2 % processes.len()];
                if let Some(pause) = self.bank_pause {
                    self.cluster.pause(role)?;
                    self.record_outage(Outage::PausedBank(role), "a bank", pause);
                } else {
                    self.injected.save_violation_count(&self.observer, role).await;
                    self.kill_now(role, "a bank", victim.downtime())?;
                }
                self.injected.participant_kills += 1;
            }
            Victim::Database(bank) => {
                if let Some(database) = self.cluster.databases().get(&bank).cloned() {
                    database.kill().await?;
                    self.record_outage(Outage::Database(database), "a database server", victim.downtime());
                    self.injected.database_kills += 1;
                }
            }
        }
        Ok(())
    }

    fn kill_now(&mut self, role: Role, what: &str, downtime: Duration) -> Result<(), FaultError> {
        self.cluster.kill(role)?;
        self.record_outage(Outage::Process(role), what, downtime);
        Ok(())
    }

    fn record_outage(&mut self, outage: Outage, what: &str, downtime: Duration) {
        let finished = self.progress.now().finished;
        let signal = match outage {
            Outage::Process(_) | Outage::Database(_) => "9",
            Outage::PausedBank(_) => "STOP",
        };
        self.progress.print_event(&format!(
            "after {finished} transfers: kill -{signal} of {outage}, {what}, for {downtime:?}"
        ));
        self.down.push((Instant::now() + downtime, outage));
    }

    /// Restarts victims after their downtime. A database server restarts in a task of its own, because its
    /// recovery may last beyond the next kill.
    fn restart_due(&mut self) -> Result<(), FaultError> {
        let now = Instant::now();
        let due: Vec<(Instant, Outage)> = self.down.extract_if(.., |(due, _)| *due <= now).collect();
        for (_, outage) in due {
            let verb = match outage {
                Outage::Process(_) | Outage::Database(_) => "restarting",
                Outage::PausedBank(_) => "resuming",
            };
            self.progress.print_event(&format!("{verb} {outage}"));
            match outage {
                Outage::PausedBank(role) => self.cluster.resume(role)?,
                Outage::Process(role) => self.cluster.start_process(role)?,
                Outage::Database(database) => {
                    self.database_restarts
                        .spawn(async move { database.restart().await });
                }
            }
        }
        while let Some(restarted) = self.database_restarts.try_join_next() {
            restarted.unwrap_or_else(|panic| resume_unwind(panic.into_panic()))?;
        }
        Ok(())
    }

    /// Returns the leader's node id. If an election is under way, waits for its result.
    async fn find_leader(&self) -> Result<u64, FaultError> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(leader) = self.observer.leader().await {
                return Ok(leader.node);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(FaultError::NoLeader)
    }
}
