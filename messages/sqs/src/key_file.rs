//! Access keys in a file, which is read for each request, so that changed keys need no restart. The SDK reads
//! its own files only once.

use std::path::PathBuf;

use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{ProvideCredentials, future};
use aws_sdk_sqs::config::Credentials;
use unanimo_messages::border::trim_secret;

#[derive(Debug)]
pub(crate) struct KeyFile(pub(crate) PathBuf);

impl KeyFile {
    /// The errors do not quote the file's content, which is a secret.
    async fn read(&self) -> Result<Credentials, String> {
        let file = self.0.display();
        let text = tokio::fs::read_to_string(&self.0).await;
        let text = text.map_err(|error| format!("cannot read the access key from {file}: {error}"))?;
        parse(&text).ok_or_else(|| {
            format!("{file} has no access key: write ACCESS_KEY_ID:SECRET_ACCESS_KEY, and :SESSION_TOKEN for a temporary one")
        })
    }
}

impl ProvideCredentials for KeyFile {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(async { self.read().await.map_err(CredentialsError::provider_error) })
    }
}

fn parse(text: &str) -> Option<Credentials> {
    let mut parts = trim_secret(text).split(':').map(str::trim);
    let (id, secret, token) = (parts.next()?, parts.next()?, parts.next());
    let is_value = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_graphic());
    let is_valid = is_value(id) && is_value(secret) && token.is_none_or(is_value) && parts.next().is_none();
    is_valid.then(|| Credentials::new(id, secret, token.map(str::to_owned), None, "key file"))
}
