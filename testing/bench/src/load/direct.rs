//! One-shot transactions without the client library: a unary gRPC call or an HTTP request each, to the leader,
//! over connections that stay open. Both send the same operations, in JSON. Neither retries.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http_body_util::{BodyExt as _, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde::{Deserialize, Serialize};
use tonic::transport::Channel;
use unanimo_core::TransactionId;
use unanimo_postgres::BoxError;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::{ErrorReason, Outcome, reason_of, v1};
use unanimo_transport::{BadAddress, Connector as _, TcpConnector};

use super::PaymentResult;
use crate::CLUSTER;
use crate::bank::JsonChange;

/// Calls one node.
#[derive(Clone)]
pub(crate) struct DirectCalls {
    protocol: Protocol,
    /// Whether a request has an idempotency key, or only an id.
    has_key: bool,
}

#[derive(Clone)]
enum Protocol {
    Grpc(CoordinatorClient<Channel>),
    Http(Client<HttpConnector, Full<Bytes>>, String),
}

#[derive(Serialize)]
struct Submission<'a> {
    branches: BTreeMap<&'a str, JsonChange>,
    #[serde(skip_serializing_if = "Option::is_none")]
    transaction: Option<String>,
}

#[derive(Deserialize)]
struct Answer<'a> {
    outcome: &'a str,
}

impl DirectCalls {
    /// All calls share one connection.
    pub(crate) fn grpc(address: &str, has_key: bool) -> Result<Self, BadAddress> {
        let protocol = Protocol::Grpc(CoordinatorClient::new(TcpConnector::default().channel(address)?));
        Ok(Self { protocol, has_key })
    }

    /// HTTP/1.1, with a connection for each request in flight.
    pub(crate) fn http(address: &str, has_key: bool) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let client = Client::builder(TokioExecutor::new()).build(connector);
        let protocol = Protocol::Http(client, format!("http://{address}/v1/transactions"));
        Self { protocol, has_key }
    }

    pub(super) async fn submit(
        &self,
        id: TransactionId,
        branches: BTreeMap<&str, JsonChange>,
    ) -> Result<PaymentResult, BoxError> {
        let key = self.has_key.then(|| id.to_string());
        match &self.protocol {
            Protocol::Grpc(client) => {
                let branch = |(name, change): (&str, JsonChange)| {
                    let (participant, operation) = (name.to_owned(), serde_json::to_vec(&change)?.into());
                    Ok(v1::Branch {
                        participant,
                        operation,
                    })
                };
                let request = v1::SubmitRequest {
                    cluster: CLUSTER.to_owned(),
                    transaction: id.into(),
                    branches: branches
                        .into_iter()
                        .map(branch)
                        .collect::<serde_json::Result<_>>()?,
                    attempt: self.has_key.then(v1::Attempt::default),
                    idempotency_key: key.unwrap_or_default(),
                    ..Default::default()
                };
                Ok(match client.clone().submit(request).await {
                    Ok(reply) => PaymentResult::from(&Outcome::try_from(reply.into_inner().outcome)?.0),
                    Err(status) if reason_of(&status) == Some(ErrorReason::Overloaded) => {
                        PaymentResult::Refused
                    }
                    Err(_) => PaymentResult::Unknown(id),
                })
            }
            Protocol::Http(client, url) => {
                let transaction = key.is_none().then(|| id.to_string());
                let body = serde_json::to_vec(&Submission {
                    branches,
                    transaction,
                })?;
                let mut request = http::Request::post(url).header(CONTENT_TYPE, "application/json");
                if let Some(key) = key {
                    request = request.header("idempotency-key", key);
                }
                let response = client.request(request.body(Full::from(body))?).await?;
                if response.status() == http::StatusCode::TOO_MANY_REQUESTS {
                    return Ok(PaymentResult::Refused);
                }
                let body = response.into_body().collect().await?.to_bytes();
                match serde_json::from_slice(&body) {
                    Ok(Answer { outcome: "committed" }) => Ok(PaymentResult::Committed),
                    Ok(Answer { outcome: "aborted" }) => Ok(PaymentResult::Refused),
                    _ => Err(String::from_utf8_lossy(&body).into()),
                }
            }
        }
    }
}
