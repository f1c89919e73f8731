//! openraft's configuration, and a check that refuses unsafe ones.

use openraft::{Config, SnapshotPolicy};
use unanimo_core::mutants::{self, Mutant};

use super::error::StartError;
use super::types::ReplicaOptions;

/// Limit of the entries in a message. The log store limits their bytes.
const ENTRIES_PER_MESSAGE: u64 = 1000;
/// Backoff between attempts to reach a node. Short, because a restart takes about a second.
const BACKOFF: &str = "50ms 100ms 200ms ...500ms";

pub(super) fn of(options: &ReplicaOptions) -> Result<Config, StartError> {
    if options.snapshot_every_entries == 0 {
        let reason = "snapshot_every_entries must be at least 1".to_owned();
        return Err(StartError::Options { reason });
    }
    let config = Config {
        cluster_name: options.cluster.to_string(),
        heartbeat_interval: options.heartbeat_ms,
        election_timeout_min: options.election_min_ms,
        election_timeout_max: options.election_max_ms,
        install_snapshot_timeout: options.snapshot_timeout_ms,
        max_payload_entries: ENTRIES_PER_MESSAGE,
        // Leaves snapshots to `snapshot::schedule`, and purging to `log::purge`.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // The proposer and the journal batch already.
        api_batch_linger_ms: Some(0),
        // A node that was paused or cut off must not depose a healthy leader with its higher term.
        enable_pre_vote: Some(!mutants::is_on(Mutant::M28)),
        // A leader that restarts must not campaign without a pre-vote: it would depose its successor.
        enable_leader_restore: Some(false),
        // A leader without a quorum falls silent for this long. Otherwise its heartbeats keep the followers
        // that it still reaches from voting, although the majority needs them. The time covers their lease,
        // and two election timeouts in case of a split vote.
        quorum_loss_probe_interval: Some(options.election_max_ms.saturating_mul(3)),
        // A node that lost its log must not return under its old id.
        allow_log_reversion: Some(false),
        backoff: Some(BACKOFF.to_owned()),
        ..Config::default()
    };
    let config = config.validate().map_err(|error| StartError::Options {
        reason: error.to_string(),
    })?;
    check(&config)?;
    Ok(config)
}

/// Refuses a configuration that loses decisions or disturbs the cluster.
fn check(config: &Config) -> Result<(), StartError> {
    let refuse = |reason: &str| {
        Err(StartError::Options {
            reason: reason.to_owned(),
        })
    };
    if config.enable_leader_restore != Some(false) {
        return refuse("leader restore must be off: otherwise a leader that restarts deposes its successor");
    }
    if config.enable_pre_vote != Some(true) && !mutants::is_on(Mutant::M28) {
        return refuse("pre-vote must be on: otherwise a node that was paused deposes a healthy leader");
    }
    if config.allow_log_reversion != Some(false) {
        return refuse("a node that lost its log must not return under its old id");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use unanimo_core::ClusterId;

    use super::*;
    use crate::raft::NodeId;

    fn options() -> ReplicaOptions {
        crate::mutants::plant_selected().unwrap();
        ReplicaOptions::new(ClusterId::new("test").unwrap(), NodeId(1), "127.0.0.1:1")
    }

    #[test]
    fn a_leader_does_not_campaign_at_once_after_a_restart() {
        let config = of(&options()).unwrap();
        assert_eq!(config.enable_leader_restore, Some(false));
        for restore in [Some(true), None] {
            let config = Config {
                enable_leader_restore: restore,
                ..config.clone()
            };
            let error = check(&config).unwrap_err().to_string();
            assert!(error.contains("deposes its successor"), "{error}");
        }
    }

    #[test]
    fn unsafe_configurations_are_refused() {
        let config = of(&options()).unwrap();
        assert!(
            check(&Config {
                enable_pre_vote: None,
                ..config.clone()
            })
            .is_err()
        );
        assert!(
            check(&Config {
                allow_log_reversion: Some(true),
                ..config
            })
            .is_err()
        );
        assert!(
            of(&ReplicaOptions {
                election_min_ms: 50,
                ..options()
            })
            .is_err()
        );
        assert!(
            of(&ReplicaOptions {
                snapshot_every_entries: 0,
                ..options()
            })
            .is_err()
        );
    }
}
