//! The keys `certificates` and `tls` of the configuration file. Without them a node uses plain text.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use unanimo_transport::PlainText;

/// How connections are protected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TlsConfig {
    /// Plain text, without the key `certificates`.
    #[default]
    Off,
    /// With mutual TLS.
    On {
        /// The folder with `ca.crt`, `tls.crt` and `tls.key`.
        certificates: PathBuf,
        /// Whether callers may use plain text.
        plain_text: PlainText,
    },
}

/// The key `tls`.
#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::config) enum TlsMode {
    Offered,
    Required,
}

impl TlsConfig {
    /// Whether callers may use plain text.
    pub(crate) fn plain_text(&self) -> PlainText {
        match self {
            Self::Off => PlainText::Allowed,
            Self::On { plain_text, .. } => *plain_text,
        }
    }

    pub(in crate::config) fn accepts_plain_text(&self) -> bool {
        self.plain_text() == PlainText::Allowed
    }

    pub(in crate::config) fn new(
        certificates: Option<PathBuf>,
        setting: Option<TlsMode>,
    ) -> Result<Self, String> {
        match (certificates, setting) {
            (None, None) => Ok(Self::Off),
            (None, Some(_)) => Err("TLS needs a certificate; name its folder (key certificates)".to_owned()),
            (Some(certificates), setting) => Ok(Self::On {
                certificates,
                plain_text: match setting {
                    Some(TlsMode::Offered) => PlainText::Allowed,
                    Some(TlsMode::Required) | None => PlainText::Refused,
                },
            }),
        }
    }
}
