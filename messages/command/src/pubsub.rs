//! The options for Pub/Sub. The URL has the region and the project; the credentials and an emulator come from
//! the environment variables that Google's own clients read.

use unanimo_messages::BoxError;
use unanimo_messages_pubsub::PubSubOptions;

/// Reads `pubsub://REGION/PROJECT`. The error does not quote the URL, which may contain a secret.
pub(crate) fn options(url: &str) -> Result<PubSubOptions, BoxError> {
    let is_region =
        |region: &str| !region.is_empty() && region.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    let parts = url
        .strip_prefix("pubsub://")
        .and_then(|rest| rest.trim_end_matches('/').split_once('/'));
    let Some((region, project)) = parts.filter(|(region, _)| is_region(region)) else {
        return Err("invalid Pub/Sub URL: write the region and the project, such as pubsub://europe-west3/shop-project".into());
    };
    let mut options = PubSubOptions::new(project, region);
    if let Some(address) = std::env::var("PUBSUB_EMULATOR_HOST")
        .ok()
        .filter(|address| !address.is_empty())
    {
        tracing::warn!("PUBSUB_EMULATOR_HOST is set: messages go to an emulator, and not to Google");
        options.endpoint = format!("http://{address}");
    }
    Ok(options)
}
