//! The SQS client. The URL has the region; all other settings come from the environment variables and files
//! that AWS's own tools read.
//!
//! Left out: proxies, and profiles with SSO, `aws login` or `credential_process`.

use std::path::PathBuf;

use aws_config::{BehaviorVersion, Region};
use aws_sdk_sqs::Client;
use aws_smithy_http_client::Builder;
use aws_smithy_http_client::tls::Provider;
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;
use unanimo_messages::BoxError;
use unanimo_messages_sqs::SqsOptions;

/// Reads `sqs://REGION`. The error does not quote the URL, which may contain an access key.
pub(crate) async fn options(url: &str, key_file: Option<PathBuf>) -> Result<SqsOptions, BoxError> {
    let region = url
        .strip_prefix("sqs://")
        .unwrap_or_default()
        .trim_end_matches('/');
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-';
    if region.is_empty() || !region.chars().all(is_allowed) {
        return Err("invalid SQS URL: write only the region, such as sqs://eu-central-1".into());
    }
    // Passed explicitly, because the SDK's default client needs a second cryptographic provider.
    let tls = Provider::Rustls(CryptoMode::Ring);
    let config = aws_config::defaults(BehaviorVersion::latest())
        .region(Region::new(region.to_owned()))
        .http_client(Builder::new().tls_provider(tls).build_https());
    let options = SqsOptions::new(Client::new(&config.load().await));
    Ok(match key_file {
        Some(file) => options.key_file(file),
        None => options,
    })
}
