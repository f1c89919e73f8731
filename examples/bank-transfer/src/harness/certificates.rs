//! The certificates of a run.

use std::path::PathBuf;

use unanimo_harness::{Certificates, CertificatesError};

use super::cluster::{CLUSTER, NODES};
use crate::BankName;

/// The name of the application, which submits the transfers.
pub(crate) const APPLICATION: &str = "transfers";

/// Creates a certificate authority in this folder, and certificates for all processes, the application and an
/// operator.
pub(crate) fn make(folder: PathBuf) -> Result<Certificates, CertificatesError> {
    let certificates = Certificates::make(folder, CLUSTER, NODES)?;
    for bank in BankName::ALL {
        certificates.add_participant(bank.participant().as_str())?;
    }
    certificates.add_client(APPLICATION)?;
    Ok(certificates)
}
