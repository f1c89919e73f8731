//! Replicated settings of a cluster: the level of its replicated protocol, its identity, and its retention
//! window.
//!
//! A node of an earlier version silently drops fields that it does not know, which would make its table
//! diverge. So each change of [`apply`](super::apply) is gated by a [`Level`], which the cluster reaches when
//! every node supports it.

use std::fmt;
use std::time::Duration;

use super::Horizon;
use super::identity::{ClusterIdentity, Predecessors};
use crate::mutants::{self, Mutant};
use crate::{Timestamp, TransactionId};

/// To catch up, cluster time may run faster than clocks by 1/`CATCH_UP` of the elapsed time.
pub(crate) const CATCH_UP: u32 = 64;

/// Version of the replicated protocol. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Level(pub u32);

impl Level {
    /// Each node uses the retention window of its own configuration, which counts from the timestamp in a
    /// transaction's id.
    pub const FIRST: Self = Self(0);
    /// The cluster has [`Settings`]: an identity, and one retention window, which counts from the time at
    /// which a decision is recorded.
    pub const SETTINGS: Self = Self(1);
    /// A participant may register [several addresses](super::Addresses::Shared).
    pub const SHARED_JOURNAL: Self = Self(2);
    /// The commands of operators are [recorded](super::AuditEntry), and certificates can be revoked.
    pub const AUDIT: Self = Self(3);
    /// Idempotency keys belong to [clients](super::KeyBinding::owner), and revocations to the
    /// [certificate](super::Revocation::by) that made them.
    pub const OWNERSHIP: Self = Self(4);
    /// The cluster may replace lost ones: every leader [checks](crate::coordinator::check_decision) whether
    /// an abort could contradict their decisions.
    pub const RECOVERY: Self = Self(5);
    /// Replies name the cluster's identity, so that clients can pin it.
    pub const PINNING: Self = Self(6);
    /// A key also belongs to the [holder](super::KeyBinding::holder) of the certificate, whatever name a node
    /// gives it.
    pub const KEY_HOLDERS: Self = Self(6);
    /// Decisions keep [results](crate::Output) and [causes](crate::Cause), and keys may have several
    /// [attempts](crate::attempt).
    pub const ANSWERS: Self = Self(6);
    /// The highest level that this version supports.
    pub const HIGHEST: Self = Self::ANSWERS;
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The settings of a cluster from [`Level::SETTINGS`] on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Settings {
    /// The level of the replicated protocol.
    pub level: Level,
    /// The identity of the cluster.
    pub identity: ClusterIdentity,
    /// The lost clusters that this one replaces: it was restored from a backup of them, or an operator has
    /// accepted their participants.
    pub predecessors: Predecessors,
    /// The retention window of decisions and their idempotency keys.
    pub window: Duration,
    /// Cluster time when the cluster formed or reached [`Level::SETTINGS`], or the first cluster time after a
    /// restore; the Unix epoch until that time is known. The retention of earlier records counts from here.
    pub since: Timestamp,
    /// When an operator last accepted the participants of a lost cluster; the Unix epoch if never. Needed
    /// because the lost cluster may have run after `since`.
    pub accepted: Timestamp,
}

impl Settings {
    /// Whether the retention window of a decision that was recorded at this cluster time has passed.
    pub(super) fn is_past_retention(&self, recorded: Timestamp, now: Timestamp) -> bool {
        let recorded = recorded.max(self.since);
        now >= recorded.after(retained_for(self.window)) || mutants::is_on(Mutant::M31)
    }

    /// Whether a transaction without a record may have been decided by the lost cluster that this cluster
    /// replaces.
    ///
    /// The only evidence is the timestamp in the id. The cutoff is the first start of this cluster or the
    /// acceptance of the participants, whichever is later. So the check misses a transaction if its
    /// initiator's clock was ahead by more than the time between the loss and the cutoff.
    pub fn may_have_lost(&self, transaction: TransactionId) -> bool {
        let cutoff = self.since.max(self.accepted);
        !self.predecessors.is_empty() && (!self.has_time() || transaction.timestamp() < cutoff)
    }

    /// Whether the cluster was restored and has not run since.
    pub fn is_unused_restore(&self) -> bool {
        !self.predecessors.is_empty() && !self.has_time()
    }

    fn has_time(&self) -> bool {
        self.since != Timestamp::default()
    }

    /// The horizon from which the leader advances. Like a new cluster, a restored cluster takes its time from
    /// the wall clocks, because the lost cluster may have run long after the backup, and even after the
    /// restore.
    pub(crate) fn starting_horizon(&self, known: Horizon) -> Horizon {
        match self.has_time() {
            true => known,
            false => Horizon {
                time: Timestamp::default(),
                ..known
            },
        }
    }

    /// Holds the watermark of `next` at that of `known` during the first retention window of a cluster that
    /// replaces a lost one. A closed transaction cannot be decided, and members of the lost cluster's
    /// transactions still need decisions.
    pub(crate) fn limit(&self, next: Horizon, known: Horizon) -> Horizon {
        let closes = self.has_time() && next.time >= self.since.after(retained_for(self.window));
        match self.predecessors.is_empty() || closes {
            true => next,
            false => Horizon {
                watermark: known.watermark,
                ..next
            },
        }
    }

    /// Whether a participant may register if `known` is the identity of the cluster that it belongs to.
    pub fn admits(&self, known: ClusterIdentity) -> bool {
        known == self.identity || self.predecessors.iter().any(|lost| lost == known)
    }
}

/// A change of the settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Setting {
    /// Raises the level, once all nodes support it. The other fields are the initial settings of a cluster
    /// that has none.
    Level {
        /// The level to raise the cluster to.
        level: Level,
        /// The identity for a cluster that has none.
        identity: ClusterIdentity,
        /// The initial retention window.
        window: Duration,
    },
    /// Sets the retention window.
    Window(Duration),
    /// Allows the participants of a lost cluster to register.
    Predecessor {
        /// The identity of the lost cluster.
        identity: ClusterIdentity,
        /// The time of the acceptance, by a majority's clocks. Cluster time is unsuitable: it lags after an
        /// outage, so it may be earlier than the loss.
        accepted: Timestamp,
    },
}

impl Setting {
    /// The settings with this change.
    pub(super) fn applied_to(self, known: Option<Settings>, now: Timestamp) -> Option<Settings> {
        match (self, known) {
            (Self::Level { level, .. }, Some(known)) => Some(Settings {
                level: known.level.max(level),
                ..known
            }),
            (Self::Level { level, .. }, None) if level < Level::SETTINGS => None,
            (
                Self::Level {
                    level,
                    identity,
                    window,
                },
                None,
            ) => Some(Settings {
                level,
                identity,
                predecessors: Predecessors::default(),
                window,
                since: now,
                accepted: Timestamp::default(),
            }),
            (Self::Window(window), Some(known)) => Some(Settings { window, ..known }),
            (Self::Predecessor { identity, accepted }, Some(known)) => {
                let earlier = match known.level < Level::RECOVERY {
                    true => Predecessors::default(),
                    false => known.predecessors,
                };
                Some(Settings {
                    predecessors: earlier.with(identity),
                    // Updated even for a known predecessor, which may have run since the restore or the last
                    // acceptance.
                    accepted: known.accepted.max(accepted),
                    ..known
                })
            }
            // Leaders propose these changes only after the cluster has settings.
            (Self::Window(_) | Self::Predecessor { .. }, None) => None,
        }
    }
}

/// Interval between steps of cluster time: a hundredth of the retention window, clamped to between one and
/// ten seconds. Each step costs a log entry. For windows below 100 s, which are meant for tests, the interval
/// is a tenth of the window.
pub fn time_step(window: Duration) -> Duration {
    const SECOND: Duration = Duration::from_secs(1);
    if window < SECOND * 100 {
        return window / 10;
    }
    (window / 100).clamp(SECOND, SECOND * 10)
}

/// Maximum step of cluster time. A record gets the time of the preceding step, so its timestamp may be early
/// by this much.
pub(crate) fn max_time_step(window: Duration) -> Duration {
    time_step(window) * 2
}

/// The retention window in cluster time, with a margin so that records last for the whole window by every
/// clock: cluster time may run fast, and a record gets the time of the preceding step.
///
/// [`apply`](super::apply) depends on the result, so a change of this formula needs a new [`Level`].
pub fn retained_for(window: Duration) -> Duration {
    window + window / CATCH_UP + max_time_step(window)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn participants_of_the_latest_lost_clusters_are_admitted() {
        let identity = ClusterIdentity::from_u128;
        let level = |level| Setting::Level {
            level,
            identity: identity(9),
            window: Duration::ZERO,
        };
        let admitted = |settings: &[Setting]| -> Vec<u128> {
            let settings = settings.iter().fold(None, |known, setting| {
                setting.applied_to(known, Timestamp::default())
            });
            (1..=9)
                .filter(|bits| settings.unwrap().admits(identity(*bits)))
                .collect()
        };
        let [one, two] = [1, 2].map(|bits| Setting::Predecessor {
            identity: identity(bits),
            accepted: Timestamp::default(),
        });
        assert_eq!(admitted(&[level(Level::RECOVERY), one, two]), [1, 2, 9]);
        // Nodes of an earlier version keep one predecessor only, and all tables must agree.
        assert_eq!(admitted(&[level(Level::OWNERSHIP), one, two]), [2, 9]);
    }

    #[test]
    fn accepting_a_lost_cluster_again_advances_its_cutoff() {
        let at = Timestamp::from_unix_ms;
        let accept = |known, unix_ms| {
            let setting = Setting::Predecessor {
                identity: ClusterIdentity::from_u128(1),
                accepted: at(unix_ms),
            };
            setting.applied_to(known, at(10))
        };
        let level = Setting::Level {
            level: Level::RECOVERY,
            identity: ClusterIdentity::from_u128(9),
            window: Duration::ZERO,
        };
        let begun = TransactionId::new(at(25), 0);
        let first = accept(level.applied_to(None, at(10)), 20);
        assert!(!first.unwrap().may_have_lost(begun));
        let second = accept(first, 30);
        assert!(second.unwrap().may_have_lost(begun));
        // A delayed command does not move the cutoff back.
        assert_eq!(accept(second, 20), second);
    }

    #[test]
    fn time_steps_are_short_compared_to_the_window() {
        let seconds = |seconds: f64| Duration::from_secs_f64(seconds);
        for (window, step) in [
            (1.0, 0.1),
            (99.0, 9.9),
            (100.0, 1.0),
            (500.0, 5.0),
            (86_400.0, 10.0),
        ] {
            assert_eq!(time_step(seconds(window)), seconds(step));
        }
    }
}
