//! `unanimo cert revoke`.

use std::path::Path;
use std::time::SystemTime;

use unanimo_core::Timestamp;
use unanimo_core::access::{Principal, RoleKind, SerialNumber};
use unanimo_proto::v1;
use unanimo_transport::certificate::Certificate;

use super::{ClusterOperator, OperatorError};
use crate::commands::cert::replaced_certificates;

impl ClusterOperator {
    /// Revokes a certificate on all nodes, or accepts it again with `undo`. `certificate` is its folder or
    /// its serial number. Returns a report.
    pub async fn revoke_certificate(&self, certificate: &str, undo: bool) -> Result<String, OperatorError> {
        // Parsed before any call, so that a wrong name is reported even if no node answers.
        let (serial, expires) = revoked_certificate(certificate, undo)?;
        let request = v1::RevokeCertificateRequest {
            cluster: String::new(),
            serial: serial.to_string(),
            expires_unix_ms: expires.map_or(0, Timestamp::unix_ms),
            undo,
        };
        self.leader().await?.revoke_certificate(request).await?;
        let state = if undo { "accepted again" } else { "revoked" };
        Ok(format!(
            "the certificate with serial number {serial} is {state}\n"
        ))
    }
}

/// The serial number of a certificate, and its expiry if its folder is given.
fn revoked_certificate(
    certificate: &str,
    undo: bool,
) -> Result<(SerialNumber, Option<Timestamp>), OperatorError> {
    let failed = |problem: String| OperatorError::NoCertificate {
        certificate: certificate.to_owned(),
        problem,
    };
    let folder = Path::new(certificate);
    if !folder.is_dir() {
        // The name of a client, such as `cafe`, may also be a hexadecimal number.
        let suggested = Path::new("certificates").join(certificate);
        if suggested.is_dir() {
            return Err(failed(format!(
                "there is no such folder; did you mean {}?",
                suggested.display()
            )));
        }
        let problem = "there is no such folder, and a serial number has hexadecimal digits only";
        let serial = certificate.parse::<SerialNumber>();
        let serial = serial.map_err(|_| failed(problem.to_owned()))?;
        return Ok((serial, None));
    }
    let pem = std::fs::read(folder.join("tls.crt"));
    let pem = pem.map_err(|error| failed(format!("cannot read tls.crt: {error}")))?;
    let read = Certificate::from_pem(&pem).map_err(|error| failed(error.to_string()))?;
    let is_of_node = |uri: &String| {
        let principal = uri.parse::<Principal>();
        principal.is_ok_and(|principal| principal.role().kind() == RoleKind::Node)
    };
    if undo && read.uris().iter().any(is_of_node) {
        let remedy = "a node's certificate stays revoked, because a peer that misses the undo could refuse it indefinitely: renew it with \
                      `unanimo cert node ID --replace`";
        return Err(failed(remedy.to_owned()));
    }
    let line = |listed: &Certificate, meaning: &str| {
        let (serial, date) = (listed.serial(), expiry(listed).date());
        format!("\n  {serial} is the {meaning} certificate, valid until {date}")
    };
    let replaced: String = replaced_certificates(folder)
        .map_err(|error| failed(error.to_string()))?
        .iter()
        .filter(|(replaced, _)| replaced.serial() != read.serial())
        .map(|(replaced, _)| line(replaced, "replaced"))
        .collect();
    if !replaced.is_empty() {
        return Err(failed(format!(
            "it was renewed, and a replaced certificate has not expired. Repeat the command with a serial number instead of the \
             folder:{replaced}{}",
            line(&read, "new")
        )));
    }
    let serial = read.serial().parse::<SerialNumber>();
    let serial = serial.map_err(|error| failed(error.to_string()))?;
    Ok((serial, Some(expiry(&read))))
}

fn expiry(certificate: &Certificate) -> Timestamp {
    let expires = certificate.expires().duration_since(SystemTime::UNIX_EPOCH);
    Timestamp::default().after(expires.unwrap_or_default())
}
