//! The services of a node, and the server that they run on.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures::Stream;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::server::Connected;
use tonic_health::pb::health_server::HealthServer;
use unanimo_proto::internal::raft_server::RaftServer;
use unanimo_proto::v1::admin_server::AdminServer;
use unanimo_proto::v1::coordinator_server::CoordinatorServer;
use unanimo_transport::{Keepalive, MAX_MESSAGE_BYTES};

use super::{Parts, RunError};
use crate::cluster::{ClusterNodes, LocalNode};
use crate::config::Config;
use crate::driver::Driver;
use crate::page::NodePage;
use crate::process::DiskSpaceReader;
use crate::raft::{RaftService, Replica};
use crate::readiness::Readiness;
use crate::service::{
    AccessLayer, AdminService, AuditedAdmin, CoordinatorService, Forwarder, Gateway, HealthService,
    IdentityCheck, StatusReporter,
};

type ServeFuture = BoxFuture<'static, Result<(), tonic::transport::Error>>;

/// The incoming connections of a node: any stream of connections that tonic can serve.
pub trait IncomingConnections: Send + 'static {
    /// Serves the connections until the token is cancelled.
    fn serve(self: Box<Self>, routes: Routes, stop: CancellationToken) -> ServeFuture;
}

impl<I, S, E> IncomingConnections for I
where
    I: Stream<Item = Result<S, E>> + Send + 'static,
    S: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    E: Into<Box<dyn std::error::Error + Send + Sync>> + Send + 'static,
{
    fn serve(self: Box<Self>, routes: Routes, stop: CancellationToken) -> ServeFuture {
        let server = Keepalive::default().node_server().add_routes(routes);
        Box::pin(server.serve_with_incoming_shutdown(*self, stop.cancelled_owned()))
    }
}

/// The dependencies of the services.
pub(super) struct Services<'a> {
    pub(super) config: &'a Config,
    pub(super) parts: &'a Parts,
    pub(super) local: LocalNode,
    pub(super) replica: &'a Replica,
    pub(super) driver: &'a Driver,
    pub(super) nodes: ClusterNodes,
    pub(super) readiness: Readiness,
    pub(super) admitted: Arc<AtomicBool>,
    pub(super) disk: DiskSpaceReader,
    pub(super) stopping: CancellationToken,
}

impl Services<'_> {
    pub(super) fn routes(self, raft: RaftService) -> Result<Routes, RunError> {
        let (replica, driver) = (self.replica, self.driver);
        let coordinator = CoordinatorService::new(
            self.config,
            driver.clone(),
            Forwarder::new(self.local.id, replica.clone(), self.parts.connector.clone()),
            self.parts.ids.clone(),
            self.stopping.clone(),
        )?;
        let access = AccessLayer::new(self.config, driver.clone());
        let gateway = Gateway::new(
            self.config,
            coordinator.clone(),
            driver.clone(),
            access.clone(),
            self.stopping.clone(),
        );
        let status = StatusReporter::new(
            self.local,
            replica.clone(),
            driver.clone(),
            self.admitted,
            self.parts.clock.clone(),
            self.config,
            (self.parts.credentials.clone(), self.disk),
        );
        let admin = AdminService::new(status, replica.clone(), driver.clone(), self.nodes);
        let admin = AuditedAdmin::new(admin, driver.clone());
        let mut routes = Routes::builder();
        routes
            .add_service(InterceptedService::new(
                CoordinatorServer::new(coordinator)
                    .max_decoding_message_size(MAX_MESSAGE_BYTES)
                    .max_encoding_message_size(MAX_MESSAGE_BYTES),
                IdentityCheck::new(driver.clone()),
            ))
            .add_service(AdminServer::new(admin))
            .add_service(
                RaftServer::new(raft)
                    .max_decoding_message_size(MAX_MESSAGE_BYTES)
                    .max_encoding_message_size(MAX_MESSAGE_BYTES),
            )
            .add_service(HealthServer::new(HealthService::new(
                self.readiness,
                self.stopping,
            )));
        let mut routes = routes.routes().into_axum_router();
        let page = NodePage::new(
            self.parts.connector.clone(),
            self.config.address(),
            driver.clone(),
        );
        for path in NodePage::PATHS {
            routes = routes.route_service(path, page.clone());
        }
        // The gateway applies the access check itself, so that it can answer a refusal in JSON.
        Ok(routes.layer(access).fallback_service(gateway).into())
    }
}
