//! HTTP requests with an idempotency key.

use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde::Serialize;
use tokio::time::timeout;
use unanimo::BoxError;

/// Timeout of a request: longer than the shop may take, and shorter than the timeout of a message's handler.
const TIMEOUT: Duration = Duration::from_secs(40);

/// An HTTP client. Clones share a connection pool.
#[derive(Clone)]
pub struct HttpClient(Client<HttpConnector, Full<Bytes>>);

impl Default for HttpClient {
    fn default() -> Self {
        Self(Client::builder(TokioExecutor::new()).build_http())
    }
}

impl HttpClient {
    /// Posts JSON, and returns the response, whatever its status.
    pub async fn post(
        &self,
        url: &str,
        key: &str,
        content: &(impl Serialize + Sync),
    ) -> Result<Response<Bytes>, BoxError> {
        let request = Request::post(url)
            .header(CONTENT_TYPE, "application/json")
            .header("idempotency-key", format!("\"{key}\""))
            .body(Full::from(serde_json::to_vec(content)?))?;
        let answered = timeout(TIMEOUT, async {
            let (parts, content) = self.0.request(request).await?.into_parts();
            let content = content.collect().await?.to_bytes();
            Ok::<_, BoxError>(Response::from_parts(parts, content))
        });
        answered
            .await
            .map_err(|_| format!("POST {url} timed out after {TIMEOUT:?}"))?
    }

    /// Calls a service that deduplicates requests by key. Any status but success is an error, after which the
    /// consumer retries the message.
    pub async fn call(
        &self,
        url: &str,
        key: &str,
        content: &(impl Serialize + Sync),
    ) -> Result<(), BoxError> {
        let response = self.post(url, key, content).await?;
        if response.status().is_success() {
            return Ok(());
        }
        let reason = String::from_utf8_lossy(response.body());
        Err(format!("{url} answered {}: {reason}", response.status()).into())
    }
}
