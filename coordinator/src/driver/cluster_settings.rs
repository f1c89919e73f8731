//! The settings of a cluster, and its level.
//!
//! Every node applies the same log, so a leader must not propose an entry that some node would not
//! understand. The cluster's [`Level`] says which entries all nodes understand. A leader refuses a feature of
//! a higher level with [`DriverState::require_level`].
//!
//! A new cluster starts at the highest level that all its first members support. An upgrade leaves the level
//! as it is, so that each node can be rolled back, until an operator runs `unanimo upgrade finish`. Data that
//! an older release stored therefore opens at its old level, however low, and reaches the highest level in
//! one step.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use thiserror::Error;
use tokio::time::{Instant, sleep};
use unanimo_core::access::SerialNumber;
use unanimo_core::table::{ClusterIdentity, Command, CommandResult, Horizon, Level, Setting, Settings};
use unanimo_core::{ParticipantId, TransactionId};

use super::state::DriverState;
use super::{Driver, DriverError};
use crate::config::check_window;
use crate::raft::{MembershipError, NodeId};

/// How long the first leader of a new cluster waits for the levels of the other members. Short, because all
/// of them have just replied during bootstrap.
const FIRST_LEVELS_TIMEOUT: Duration = Duration::from_secs(5);
const LEVEL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why a setting of the cluster was not changed.
#[derive(Clone, Debug, Error)]
pub(crate) enum SettingError {
    /// The leader refused the change, or its outcome is unknown.
    #[error(transparent)]
    Driver(#[from] DriverError),
    /// The task that raises the level failed or timed out, so the level may have changed.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// Some members do not reply.
    #[error("{0}: start these nodes, or remove them if they are gone; nothing was changed")]
    UnreachableMembers(String),
    /// Not all members support the level.
    #[error(
        "{0}: first upgrade these nodes to this version, which supports level {highest}; nothing was changed",
        highest = Level::HIGHEST
    )]
    UnsupportedLevel(String),
    /// The revocation list is full, or the caller's certificate has used up its share of the list.
    #[error(
        "{0} certificates are revoked, and the rest of the list is reserved for other operators: use another operator certificate, or \
         undo revocations that `unanimo audit` lists; nothing was changed"
    )]
    TooManyRevoked(usize),
    #[error("certificate {0} is not revoked; nothing was changed")]
    NotRevoked(SerialNumber),
    /// A cluster cannot replace itself.
    #[error(
        "{0} is the identity of this cluster: use the lost cluster's identity, shown in its participants' errors; nothing was changed"
    )]
    OwnIdentity(ClusterIdentity),
    /// The value is out of range.
    #[error("invalid retention window in seconds: {0}; nothing was changed")]
    Window(String),
    #[error(
        "participant {participant} has yet to acknowledge decisions, such as that of transaction {transaction}: run it until `unanimo \
         transactions --participant {participant}` lists none, or these transactions stay open; nothing was changed. If its data is lost, \
         see docs/operations/runbook.md, \"Lost or old participant data\""
    )]
    UnacknowledgedDecision {
        participant: ParticipantId,
        transaction: TransactionId,
    },
    /// An operator reports the participant's data as lost, but the participant answers.
    #[error(
        "participant {0} answers, so its data is not lost; nothing was changed. `unanimo settle` ends a single transaction there. If another \
         service has taken its address, stop that service during this command"
    )]
    NotLost(ParticipantId),
    /// The generation that an operator admits has not been told to wait by this leader.
    #[error(
        "this generation of participant {participant} does not wait to register; nothing was changed. Waiting: {waiting}. Each start has a \
         new generation, which the participant's log names"
    )]
    NotWaiting {
        participant: ParticipantId,
        waiting: String,
    },
}

/// The status of a member.
struct Member {
    node: NodeId,
    highest_level: Level,
    window: Duration,
}

impl DriverState {
    /// The retention window in force.
    pub(super) fn window(&self) -> Duration {
        let settings = self.replica.settings();
        settings.map_or(self.time.configured_window(), |settings| settings.window)
    }

    /// The cluster's level as of this node's last applied entry.
    pub(super) fn level(&self) -> Level {
        let settings = self.replica.settings();
        settings.map_or(Level::FIRST, |settings| settings.level)
    }

    /// Refuses a feature that the cluster's level does not have.
    pub(super) fn require_level(&self, needed: Level, feature: &'static str) -> Result<(), DriverError> {
        let level = self.level();
        if level < needed {
            return Err(DriverError::LevelTooLow {
                feature,
                needed,
                level,
            });
        }
        Ok(())
    }

    /// Asks all members for their status. Fails unless all reply.
    async fn ask_members(&self) -> Result<Vec<Member>, SettingError> {
        let status = self.replica.status();
        let ours = Member {
            node: status.node,
            highest_level: Level::HIGHEST,
            window: self.time.configured_window(),
        };
        let others = status.nodes.iter().filter(|node| node.node != status.node);
        let asked = others.map(async |other| match self.peers.status(&other.address).await {
            Some(reply) if reply.node == other.node.0 => Ok(Member {
                node: other.node,
                highest_level: Level(reply.highest_level),
                window: Duration::from_millis(reply.configured_window_ms),
            }),
            Some(_) | None => Err(format!("{} at {} does not answer", other.node, other.address)),
        });
        let (mut members, mut silent) = (vec![ours], Vec::new());
        for answer in join_all(asked).await {
            match answer {
                Ok(member) => members.push(member),
                Err(error) => silent.push(error),
            }
        }
        if silent.is_empty() {
            Ok(members)
        } else {
            Err(SettingError::UnreachableMembers(silent.join(", ")))
        }
    }

    /// Raises the cluster to the level that `choose` selects. Membership changes wait until the proposal has
    /// ended, because a node added meanwhile might not support the level; it would then stop, but still count
    /// as a voter.
    async fn raise(
        self: &Arc<Self>,
        choose: fn(&[Member]) -> Result<Level, SettingError>,
    ) -> Result<Option<Settings>, SettingError> {
        let shared = Arc::clone(self);
        let raising = async move {
            let members = shared.ask_members().await?;
            let level = choose(&members)?;
            let command = Command::Configure(shared.first_settings(level, &members));
            let applied = shared.replica.propose_until_known(command).await;
            Ok(shared.apply_settings(applied.map_err(DriverError::from)?.pop()))
        };
        self.replica.change(|_| raising).await
    }

    /// The first settings: a new identity, and the longest retention window that a member has configured.
    fn first_settings(&self, level: Level, members: &[Member]) -> Setting {
        let windows = members.iter().map(|member| member.window);
        Setting::Level {
            level,
            identity: ClusterIdentity::from_u128(self.ids.random()),
            window: windows.max().unwrap_or(self.time.configured_window()),
        }
    }

    /// Applies changed settings to this node.
    fn apply_settings(&self, applied: Option<CommandResult>) -> Option<Settings> {
        let Some(CommandResult::Configured(settings)) = applied else {
            unreachable!("unexpected result of a setting change: {applied:?}")
        };
        self.participants.identify(settings);
        settings
    }

    /// Whether the cluster has just formed: it has neither settings nor a cluster time.
    pub(super) fn is_new(&self) -> bool {
        let has_no_time = matches!(self.table.horizon(), Ok(horizon) if horizon == Horizon::default());
        self.replica.settings().is_none() && has_no_time
    }

    /// Proposes the first settings, if all members support them.
    pub(super) async fn try_initialize_settings(self: &Arc<Self>) -> Result<(), SettingError> {
        let supported_by_all = |members: &[Member]| {
            let lowest = members.iter().map(|member| member.highest_level).min();
            Ok(lowest.unwrap_or_default())
        };
        self.raise(supported_by_all).await.map(drop)
    }

    /// Proposes the first settings of a new cluster before it takes transactions. If a member does not reply
    /// in time, the retention task proposes them later.
    pub(super) async fn initialize_settings(self: &Arc<Self>, term: u64) {
        self.participants.identify(self.replica.settings());
        let deadline = Instant::now() + FIRST_LEVELS_TIMEOUT;
        while self.is_new() {
            let leadership = self.replica.leadership().borrow().clone();
            if !leadership.this_node_leads || leadership.term != term {
                return;
            }
            match self.try_initialize_settings().await {
                Ok(()) => break,
                Err(error) if Instant::now() >= deadline => {
                    tracing::warn!(
                        %error,
                        "cluster settings not initialized: all initial members must reply first"
                    );
                    return;
                }
                Err(_) => sleep(LEVEL_POLL_INTERVAL).await,
            }
        }
        let level = self.level();
        if level < Level::HIGHEST {
            tracing::warn!(
                %level,
                "the cluster is at the level of an earlier version; run `unanimo upgrade finish` once all nodes run this \
                 version. `unanimo status` lists what is off until then"
            );
        }
    }
}

/// The highest level of this version, if every member supports it.
fn highest(members: &[Member]) -> Result<Level, SettingError> {
    let behind = members
        .iter()
        .filter(|member| member.highest_level < Level::HIGHEST);
    let behind: Vec<String> = behind
        .map(|member| format!("{} supports up to level {}", member.node, member.highest_level))
        .collect();
    match behind.is_empty() {
        true => Ok(Level::HIGHEST),
        false => Err(SettingError::UnsupportedLevel(behind.join(", "))),
    }
}

impl Driver {
    /// The cluster's settings as of this node's last applied entry.
    pub(crate) fn settings(&self) -> Option<Settings> {
        self.shared.replica.settings()
    }

    /// The retention window in force.
    pub(crate) fn window(&self) -> Duration {
        self.shared.window()
    }

    /// Raises the cluster to the highest level of this version, if every member supports it. Returns the
    /// level.
    pub(crate) async fn finish_upgrade(&self) -> Result<Level, SettingError> {
        let shared = &self.shared;
        shared.leader.term()?;
        if let Some(settings) = shared
            .replica
            .settings()
            .filter(|known| known.level >= Level::HIGHEST)
        {
            return Ok(settings.level);
        }
        let settings = shared.raise(highest).await?;
        Ok(settings.map_or(Level::FIRST, |settings| settings.level))
    }

    /// Changes the retention window of decisions and idempotency keys.
    pub(crate) async fn set_window(&self, seconds: u64) -> Result<(), SettingError> {
        self.shared.leader.term()?;
        check_window(seconds).map_err(SettingError::Window)?;
        self.change(Setting::Window(Duration::from_secs(seconds))).await
    }

    /// Accepts participants of a lost cluster.
    pub(crate) async fn accept_participants_of(&self, lost: ClusterIdentity) -> Result<(), SettingError> {
        self.shared.leader.term()?;
        // At a lower level, a leader that does not know of the lost cluster could abort its committed
        // transactions.
        self.shared
            .require_level(Level::RECOVERY, "accepting the participants of a lost cluster")?;
        if (self.shared.replica.settings()).is_some_and(|settings| settings.identity == lost) {
            return Err(SettingError::OwnIdentity(lost));
        }
        // Fails on a new leader that has not read the other nodes' clocks yet; the caller retries.
        let accepted = self.shared.time.majority_time().ok_or(DriverError::NotLeader)?;
        self.change(Setting::Predecessor {
            identity: lost,
            accepted,
        })
        .await
    }

    async fn change(&self, setting: Setting) -> Result<(), SettingError> {
        self.shared.require_level(Level::SETTINGS, "this setting")?;
        let applied = self.shared.table.propose(Command::Configure(setting)).await?;
        self.shared.apply_settings(Some(applied));
        tracing::info!(?setting, "cluster setting changed");
        Ok(())
    }
}
