//! A service that carries out the plan in a call, behind axum and behind tonic.

use std::future::pending;
use std::sync::LazyLock;

use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::{Json, Router, routing::post};
use futures::FutureExt as _;
use futures::stream::BoxStream;
use hyper_util::{client::legacy, rt::TokioExecutor};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tonic::Status;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Endpoint, Server};
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tower::{BoxError, Layer as _, ServiceExt as _};
use unanimo_client::TransactionLayer;
use unanimo_participant::{Enlistment, JoinError, JoinLayer, Reason};

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Via {
    Grpc,
    Hyper,
    Reqwest,
}

pub(crate) const ALL_CLIENTS: [Via; 3] = [Via::Grpc, Via::Hyper, Via::Reqwest];

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Step {
    Join(String),
    Call(Call),
    /// Makes the call, and ignores its error.
    Ignore(Call),
    /// Begins a call that is never answered.
    Abandon,
    /// Replies with this HTTP status, or with the gRPC status `Internal`.
    Reply(u16),
    /// Over HTTP, sends the head of the reply, and then closes the connection.
    BreakOff,
}

pub(crate) fn join(operation: &str) -> Step {
    Step::Join(operation.to_owned())
}

/// The URLs of a service.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) http: String,
    pub(crate) grpc: String,
}

impl Service {
    pub(crate) async fn start(layer: JoinLayer) -> Self {
        let router = Router::new()
            .route("/", post(answer_http))
            .route("/elsewhere", axum::routing::any(async || ()));
        let (listener, grpc) = listen().await;
        let server = Server::builder().add_service(layer.layer(HealthServer::new(GrpcMethods)));
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true))));
        let http = serve(router.layer(layer)).await;
        Self { http, grpc }
    }

    pub(crate) fn call(&self, via: Via, plan: impl Into<Vec<Step>>) -> Call {
        let url = match via {
            Via::Grpc => self.grpc.clone(),
            Via::Hyper | Via::Reqwest => self.http.clone(),
        };
        let plan = plan.into();
        Call { url, via, plan }
    }
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    (listener, url)
}

/// Returns the URL.
pub(crate) async fn serve(router: Router) -> String {
    let (listener, url) = listen().await;
    tokio::spawn(axum::serve(listener, router).into_future());
    url
}

#[allow(deprecated, reason = "the provider that the `tls` feature uses")]
pub(crate) fn reqwest_client() -> reqwest::Client {
    static CLIENT: LazyLock<reqwest::Client> = LazyLock::new(|| {
        // Another crate of the workspace turns on reqwest's TLS without a provider.
        let _ = rustls::crypto::ring::default_provider().install_default();
        // An idle connection would outlive the runtime of its test.
        reqwest::Client::builder()
            .no_proxy()
            .pool_max_idle_per_host(0)
            .build()
            .unwrap()
    });
    CLIENT.clone()
}

pub(crate) fn hyper_client() -> legacy::Client<legacy::connect::HttpConnector, Body> {
    legacy::Client::builder(TokioExecutor::new()).build_http()
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Call {
    url: String,
    via: Via,
    plan: Vec<Step>,
}

impl Call {
    /// The error has the body of an error reply.
    pub(crate) async fn make(&self, layer: TransactionLayer) -> Result<(), BoxError> {
        let plan = serde_json::to_string(&self.plan)?;
        let (status, body) = match self.via {
            Via::Grpc => {
                let channel = Endpoint::try_from(self.url.clone())?.connect_lazy();
                let mut client = HealthClient::new(layer.layer(channel));
                client.check(HealthCheckRequest { service: plan }).await?;
                return Ok(());
            }
            Via::Hyper => {
                let request = Request::post(&self.url).header("content-type", "application/json");
                let reply = layer
                    .layer(hyper_client())
                    .oneshot(request.body(Body::from(plan))?)
                    .await?;
                (
                    reply.status(),
                    to_bytes(Body::new(reply.into_body()), usize::MAX).await?,
                )
            }
            Via::Reqwest => {
                let reply = layer.send(self.request()).await?;
                (reply.status(), reply.bytes().await?)
            }
        };
        match status.is_success() {
            true => Ok(()),
            false => Err(format!("{status}: {}", String::from_utf8_lossy(&body)).into()),
        }
    }

    pub(crate) fn request(&self) -> reqwest::RequestBuilder {
        reqwest_client().post(&self.url).json(&self.plan)
    }
}

async fn carry_out(enlistment: &Enlistment, plan: Vec<Step>) -> Result<StatusCode, JoinError> {
    for step in plan {
        match step {
            Step::Join(operation) => enlistment.join(operation.into()).await?,
            Step::Call(
                call @ Call {
                    via: Via::Reqwest, ..
                },
            ) => {
                enlistment.send(call.request()).await?.error_for_status()?;
            }
            Step::Call(call) => {
                let made = call.make(enlistment.layer()).await;
                made.map_err(|error| JoinError::NestedCall {
                    reason: Reason::failed(error.to_string()),
                })?;
            }
            Step::Ignore(call) => _ = call.make(enlistment.layer()).await,
            Step::Abandon => {
                let silent = tower::service_fn(|_: Request<()>| pending::<Result<Response, Status>>());
                tokio::spawn(tower::Service::call(
                    &mut enlistment.channel(silent),
                    Request::new(()),
                ));
            }
            Step::BreakOff => {}
            Step::Reply(status) => return Ok(status.try_into().unwrap()),
        }
    }
    Ok(StatusCode::OK)
}

async fn answer_http(enlistment: Enlistment, Json(plan): Json<Vec<Step>>) -> Result<Response, JoinError> {
    let breaks_off = matches!(plan.last(), Some(Step::BreakOff));
    let status = carry_out(&enlistment, plan).await?;
    if breaks_off {
        // The server flushes the head while the body is pending.
        let error = tokio::task::yield_now().map(|()| Err::<String, _>("broken off"));
        return Ok(Body::from_stream(error.into_stream()).into_response());
    }
    Ok((status, [("location", "/elsewhere")]).into_response())
}

/// Borrows the messages of gRPC's health service, which need no build script.
struct GrpcMethods;

#[tonic::async_trait]
impl Health for GrpcMethods {
    async fn check(
        &self,
        request: tonic::Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<HealthCheckResponse>, Status> {
        let plan = serde_json::from_str(&request.get_ref().service).unwrap();
        match carry_out(Enlistment::of(&request)?, plan).await? {
            StatusCode::OK => Ok(tonic::Response::new(HealthCheckResponse::default())),
            status => Err(Status::internal(status.to_string())),
        }
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn watch(
        &self,
        _: tonic::Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<Self::WatchStream>, Status> {
        Err(Status::unimplemented("only check carries out plans"))
    }
}
