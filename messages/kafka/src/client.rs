//! Connects to a cluster, with the current password and certificates.

use std::path::Path;
use std::time::Duration;

use krafka::Kafka;
use krafka::auth::{AuthConfig, TlsConfig};
use unanimo_messages::broker::{AUTHORITIES, CERTIFICATE, Failure, KEY, normalize_pem, password, tls};

use crate::failure::connect_failure;
use crate::options::{KafkaOptions, SaslMechanism};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout of a request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to one of the servers. The client caches the id and the partitions of a topic for `metadata_age`, by default five minutes.
pub(crate) async fn connect(
    options: &KafkaOptions,
    metadata_age: Option<Duration>,
) -> Result<Kafka, Failure> {
    options.check()?;
    let servers = &options.servers;
    let security = security(options).await?;
    let mut builder = Kafka::builder(servers)
        .client_id("unanimo")
        .connect_timeout(CONNECT_TIMEOUT)
        .request_timeout(REQUEST_TIMEOUT);
    if let Some(age) = metadata_age {
        builder = builder.metadata_max_age(age);
    }
    if let Some(security) = security {
        builder = builder.security(security);
    }
    let client = builder.connect().await;
    client.map_err(|error| connect_failure(&error, servers))
}

/// The security settings. None for plain text without a user.
async fn security(options: &KafkaOptions) -> Result<Option<AuthConfig>, Failure> {
    let tls = if options.tls {
        Some(certificates(options.certificates.as_deref()).await?)
    } else {
        None
    };
    let Some(user) = &options.user else {
        return Ok(tls.map(AuthConfig::ssl));
    };
    let password = password(options.password_file.as_deref()).await?;
    let password = password.unwrap_or_default();
    let sasl = match options.mechanism {
        SaslMechanism::Plain => AuthConfig::sasl_plain(user, password),
        SaslMechanism::ScramSha256 => AuthConfig::sasl_scram_sha256(user, password),
        SaslMechanism::ScramSha512 => AuthConfig::sasl_scram_sha512(user, password),
    };
    Ok(Some(match tls {
        Some(tls) => sasl.with_tls(tls),
        None => sasl,
    }))
}

async fn certificates(folder: Option<&Path>) -> Result<TlsConfig, Failure> {
    let mut config = TlsConfig::new();
    let Some(folder) = folder else {
        return Ok(config);
    };
    // Validates the files first, so that errors name the file and the problem, as for the other brokers.
    tls(Some(folder)).await?;
    if let Some(authorities) = read(folder, AUTHORITIES).await {
        config = config.with_ca_cert_pem(authorities);
    }
    if let (Some(certificate), Some(key)) = (read(folder, CERTIFICATE).await, read(folder, KEY).await) {
        config = config.with_client_cert_pem(certificate, key);
    }
    Ok(config)
}

async fn read(folder: &Path, file: &str) -> Option<Vec<u8>> {
    let content = tokio::fs::read(folder.join(file)).await.ok()?;
    Some(normalize_pem(&content))
}
