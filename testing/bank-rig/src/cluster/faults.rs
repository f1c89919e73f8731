//! The banks' cluster as a target of the harness's [`Killer`], and the faults that a run reports.

use std::collections::BTreeMap;
use std::time::Duration;

use reference_bank::BankName;
use unanimo_core::Timestamp;
use unanimo_harness::faults::{Extent, Fault, Killer, LoadState, Schedule, Target};
use unanimo_harness::{Cluster, ProcessError};

use crate::cluster::observer::Observer;
use crate::cluster::{BankCluster, Role};
use crate::workload::progress::Progress;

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
        if let Some(bank) = role.serves()
            && let Ok(statistics) = observer.statistics(role).await
        {
            *self.refused_messages.entry(bank).or_default() += statistics.violations;
        }
    }
}

/// Follows a schedule until the load has ended and all processes run again. Fails if one exits by itself.
pub(crate) async fn inject(
    cluster: &mut BankCluster,
    observer: &Observer,
    schedule: Schedule<Fault<Role>>,
    extent: Extent,
    progress: &Progress,
) -> Result<InjectedFaults, ProcessError> {
    let mut target = UnderLoad {
        cluster,
        observer,
        progress,
        injected: InjectedFaults::default(),
    };
    let mut killer = Killer::with_status_client(&mut target, observer.coordinators.clone());
    let load = || {
        let reached = progress.now();
        LoadState {
            finished: reached.finished,
            is_over: reached.over,
        }
    };
    killer.follow(schedule, extent, load).await?;
    let kills = killer.finish().await?;
    let mut injected = target.injected;
    for kill in kills {
        match kill.role {
            Role::Coordinator(_) => {
                injected.leader_kills += 1;
                injected.leader_deaths.push(kill.between);
                injected.without_leader.extend(kill.without_leader);
            }
            Role::Bank(..) => injected.participant_kills += 1,
            Role::Database(_) => injected.database_kills += 1,
        }
    }
    Ok(injected)
}

struct UnderLoad<'a> {
    cluster: &'a mut BankCluster,
    observer: &'a Observer,
    progress: &'a Progress,
    injected: InjectedFaults,
}

impl Target for UnderLoad<'_> {
    type Role = Role;

    fn cluster(&mut self) -> &mut Cluster<Role> {
        self.cluster
    }

    async fn is_ready(&mut self) -> Result<(), String> {
        self.observer.check_banks_answer().await
    }

    async fn before_kill(&mut self, role: Role) {
        self.injected.save_violation_count(self.observer, role).await;
    }

    fn start_again(&mut self, role: Role) -> Result<(), ProcessError> {
        self.cluster.start_process(role)
    }

    fn report(&mut self, event: &str) {
        self.progress.print_step(event);
    }
}
