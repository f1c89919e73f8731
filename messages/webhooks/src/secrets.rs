//! A file with a sender's secrets.

use std::path::PathBuf;

use parking_lot::Mutex;
use unanimo_messages::secret_file;
use unanimo_values::trim_secret;

use crate::scheme::Scheme;
use crate::signature::Keys;

/// A file of secrets. It is read for each request whose signature matches no secret in the options, so that a
/// change needs no restart.
pub(crate) struct SecretFile {
    path: PathBuf,
    scheme: Scheme,
    /// The last error.
    failure: Mutex<Option<String>>,
}

impl SecretFile {
    pub(crate) fn new(path: PathBuf, scheme: Scheme) -> Self {
        Self {
            path,
            scheme,
            failure: Mutex::default(),
        }
    }

    /// Reads the keys in the file. None after an error, which is logged only if it differs from the last one:
    /// otherwise any client could flood the log by sending requests.
    pub(crate) async fn keys(&self) -> Option<Keys> {
        let keys = match tokio::fs::read_to_string(&self.path).await {
            Ok(text) => {
                let secrets = trim_secret(&text).lines().filter(|line| !line.trim().is_empty());
                Keys::read(self.scheme, secrets).map_err(|error| error.to_string())
            }
            Err(error) => Err(error.to_string()),
        };
        self.report(keys.as_ref().err());
        keys.ok()
    }

    fn report(&self, failure: Option<&String>) {
        let mut last = self.failure.lock();
        if last.as_ref() == failure {
            return;
        }
        let file = secret_file(&self.path);
        match failure {
            Some(error) => {
                tracing::error!(%file, %error, "cannot read webhook secrets; requests signed with them are refused");
            }
            None => tracing::info!(%file, "webhook secrets are readable again"),
        }
        *last = failure.cloned();
    }
}
