//! gRPC's health protocol: liveness under the empty name, readiness under the name of the service.

use std::pin::Pin;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::server::NamedService as _;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use unanimo_proto::v1::coordinator_server::CoordinatorServer;

use super::CoordinatorService;
use crate::readiness::Readiness;

/// How often the readiness is polled for a `Watch` call.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// Serves `grpc.health.v1.Health`.
pub(crate) struct HealthService {
    readiness: Readiness,
    /// Ends the `Watch` calls.
    stopping: CancellationToken,
}

impl HealthService {
    pub(crate) fn new(readiness: Readiness, stopping: CancellationToken) -> Self {
        Self { readiness, stopping }
    }
}

#[derive(Clone, Copy)]
enum Probe {
    Liveness,
    Readiness,
}

impl Probe {
    fn parse(service: &str) -> Result<Self, Status> {
        match service {
            "" => Ok(Self::Liveness),
            CoordinatorServer::<CoordinatorService>::NAME => Ok(Self::Readiness),
            _ => Err(Status::not_found(format!(
                "unknown service {service:?}; use the empty name for liveness, or {:?} for readiness",
                CoordinatorServer::<CoordinatorService>::NAME
            ))),
        }
    }

    fn answer(self, readiness: &Readiness) -> ServingStatus {
        match self {
            Self::Readiness if readiness.check().is_err() => ServingStatus::NotServing,
            Self::Liveness | Self::Readiness => ServingStatus::Serving,
        }
    }
}

fn reply(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status.into(),
    }
}

#[tonic::async_trait]
impl Health for HealthService {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let probe = Probe::parse(&request.get_ref().service)?;
        Ok(Response::new(reply(probe.answer(&self.readiness))))
    }

    /// Streams the current status, followed by each change.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let probe = Probe::parse(&request.get_ref().service)?;
        let (readiness, stopping) = (self.readiness.clone(), self.stopping.clone());
        let changes = futures::stream::unfold((readiness, None), move |(readiness, sent)| {
            let stopping = stopping.clone();
            async move {
                loop {
                    let now = probe.answer(&readiness);
                    if sent != Some(now) {
                        return Some((Ok(reply(now)), (readiness, Some(now))));
                    }
                    match probe {
                        // Liveness does not change while the process runs.
                        Probe::Liveness => {
                            stopping.cancelled().await;
                            return None;
                        }
                        Probe::Readiness => {
                            let next = sleep(WATCH_INTERVAL);
                            stopping.run_until_cancelled(next).await?;
                        }
                    }
                }
            }
        });
        Ok(Response::new(changes.boxed()))
    }
}
