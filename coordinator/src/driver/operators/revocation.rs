//! Certificate revocation.

use std::collections::BTreeSet;

use unanimo_core::Timestamp;
use unanimo_core::access::SerialNumber;
use unanimo_core::table::{Command, CommandResult, Level, Revocation, may_revoke, revoked_until};

use crate::driver::{Driver, SettingError};

impl Driver {
    /// Revokes a certificate until it expires. A node that has applied the revocation refuses new calls with
    /// the certificate, and closes the certificate's connections and streams within seconds. `by` is the
    /// certificate of the operator.
    pub(crate) async fn revoke_certificate(
        &self,
        serial: SerialNumber,
        expires: Option<Timestamp>,
        by: Option<SerialNumber>,
    ) -> Result<(), SettingError> {
        let shared = &self.shared;
        shared.leader.term()?;
        shared.require_level(Level::AUDIT, "revoking certificates")?;
        let revoked = shared.replica.revoked();
        if !revoked.contains_key(&serial) && !may_revoke(&revoked, by.as_ref()) {
            return Err(SettingError::TooManyRevoked(revoked.len()));
        }
        let expires = revoked_until(expires, shared.time.wall_clock());
        let command = Command::Revoke {
            serial: serial.clone(),
            revocation: Revocation { expires, by },
        };
        if let CommandResult::TooManyRevoked { revoked } = shared.table.propose(command).await? {
            return Err(SettingError::TooManyRevoked(revoked));
        }
        tracing::info!(%serial, expires = %expires.date(), "certificate revoked");
        Ok(())
    }

    /// Undoes a revocation, so that all nodes accept the certificate again.
    pub(crate) async fn undo_revocation(&self, serial: SerialNumber) -> Result<(), SettingError> {
        let shared = &self.shared;
        shared.leader.term()?;
        shared.require_level(Level::AUDIT, "revoking certificates")?;
        if !shared.replica.revoked().contains_key(&serial) {
            return Err(SettingError::NotRevoked(serial));
        }
        let undone = Revocation {
            expires: Timestamp::default(),
            by: None,
        };
        let command = Command::Revoke {
            serial: serial.clone(),
            revocation: undone,
        };
        shared.table.propose(command).await?;
        tracing::info!(%serial, "certificate revocation undone");
        Ok(())
    }

    /// Whether the certificate with this serial number is revoked as of this node's last applied entry.
    pub(crate) fn is_revoked(&self, serial: &str) -> bool {
        self.shared.replica.is_revoked(serial)
    }

    /// The addresses of all nodes. None if this node has not joined a cluster, and so knows nothing about
    /// revocations either.
    pub(crate) fn member_addresses(&self) -> Option<Vec<String>> {
        let replica = &self.shared.replica;
        let nodes = replica.is_formed().then(|| replica.status().nodes)?;
        Some(nodes.into_iter().map(|node| node.address).collect())
    }

    /// The revoked certificates as of this node's last applied entry.
    pub(crate) fn revoked_certificates(&self) -> BTreeSet<SerialNumber> {
        self.shared.replica.revoked().into_keys().collect()
    }
}
