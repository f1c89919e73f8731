//! Servers for a participant, alone or with the service's own methods, and their graceful shutdown.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_stream::Stream;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TrackedFuture;
use tonic::Request;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::server::Connected;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};
use tower::{Layer, Service};
use unanimo_proto::v1::participant_server::ParticipantServer;
use unanimo_transport::with_reflection;
use unanimo_transport::{Acceptor, Connection, Keepalive, PlainText, Socket};

use super::grpc::AllowedCallers;
use crate::lifecycle::{Lifecycle, ParticipantState, spawn_supervised};
use crate::{Endpoint, Participant, ServeError, StopReason};

/// Time for connections to close after every call has been answered.
const CLOSE_GRACE_PERIOD: Duration = Duration::from_millis(500);

const SERVICE: &str = <ParticipantServer<Endpoint> as NamedService>::NAME;

impl Participant {
    /// Serves the participant, gRPC health and reflection on this listener, for services without methods of
    /// their own. When `shutdown` resolves, the participant is [shut down](Self::shutdown), and the server
    /// answers pending calls meanwhile.
    ///
    /// The limit for connections is three quarters of the process's file descriptors (`ulimit -n`). A
    /// connection past the limit, or silent for its first ten seconds, is closed. If the participant has
    /// [credentials](crate::ParticipantOptions::with_credentials), a connection without TLS, such as that of
    /// a health check, ends after ten seconds.
    ///
    /// # Errors
    ///
    /// [`ServeError`] if the participant or the server failed; the process should end with an error.
    pub async fn serve(
        &self,
        listener: TcpListener,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), ServeError> {
        // With credentials, a plain-text connection can call only health and reflection here, and must not
        // use up the connection limit that coordinators need.
        let acceptor = Acceptor::new(listener).with_plain_text(PlainText::Refused);
        let incoming = acceptor.incoming_with(self.credentials().cloned());
        self.serve_incoming(incoming, shutdown).await
    }

    /// [`serve`](Self::serve) with the service's own methods. If the service and the participant both have a
    /// method, such as that of gRPC health, the service's method takes precedence. A stream that its caller
    /// keeps open outlives this call, and keeps the data folder locked: end such streams when the participant
    /// has [stopped](Self::stopped).
    ///
    /// The server pings every caller each second, and closes the connection after another second without a
    /// reply. Serve callers on slow links, and those that do not poll their connection between calls, from a
    /// server of your own.
    ///
    /// ```no_run
    /// # use tonic_health::pb::health_server::{Health, HealthServer};
    /// # async fn serve(participant: unanimo_participant::Participant, seats: impl Health) -> Result<(), Box<dyn std::error::Error>> {
    /// # type SeatsServer<T> = HealthServer<T>;
    /// let listener = tokio::net::TcpListener::bind("0.0.0.0:7201").await?;
    /// let routes = tonic::service::Routes::new(SeatsServer::new(seats));
    /// let stop = async { _ = tokio::signal::ctrl_c().await };
    /// participant.serve_with(listener, routes, stop).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The same as for [`serve`](Self::serve).
    pub async fn serve_with(
        &self,
        listener: TcpListener,
        routes: Routes,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), ServeError> {
        self.serve_incoming_with(self.incoming(listener), routes, shutdown)
            .await
    }

    /// The connections of this listener, with TLS if the participant has
    /// [credentials](crate::ParticipantOptions::with_credentials), for an application that runs its own
    /// server.
    ///
    /// With TLS other programs may still connect in plain text, and call the service's own methods.
    /// [`Peer::of`](crate::Peer::of) gives a method the role and the address of its caller;
    /// `Request::remote_addr` returns `None` on these connections.
    pub fn incoming(
        &self,
        listener: TcpListener,
    ) -> impl Stream<Item = io::Result<Connection<Socket>>> + Send + use<> {
        Acceptor::new(listener).incoming_with(self.credentials().cloned())
    }

    /// [`serve`](Self::serve) on connections that the caller accepts.
    ///
    /// # Errors
    ///
    /// The same as for [`serve`](Self::serve).
    pub async fn serve_incoming<I, IO>(
        &self,
        incoming: I,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), ServeError>
    where
        I: Stream<Item = io::Result<IO>>,
        IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    {
        self.serve_incoming_with(incoming, Routes::default(), shutdown)
            .await
    }

    /// [`serve_with`](Self::serve_with) on connections that the caller accepts.
    ///
    /// # Errors
    ///
    /// The same as for [`serve`](Self::serve).
    pub async fn serve_incoming_with<I, IO>(
        &self,
        incoming: I,
        routes: Routes,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), ServeError>
    where
        I: Stream<Item = io::Result<IO>>,
        IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    {
        let calls = TaskTracker::new();
        let lifecycle = Arc::clone(self.lifecycle());
        let server = Keepalive::default()
            .server()
            .add_routes(self.with_own_methods(routes, &calls))
            .serve_with_incoming_shutdown(incoming, async move { lifecycle.stopping().await });
        let mut server = std::pin::pin!(server);
        // If the server has not ended, it is polled again below. The other two futures are cancel-safe.
        let ended = tokio::select! {
            ended = &mut server => Some(ended),
            () = shutdown => None,
            _ = self.stopped() => None,
        };
        let closed = match ended {
            Some(ended) => ended,
            // The server answers pending calls while the participant stops. After that it does not wait for a
            // peer that keeps its connection open, such as a health watcher.
            None => tokio::select! {
                closed = &mut server => closed,
                () = self.stop_and_linger(calls) => Ok(()),
            },
        };
        self.shutdown().await;
        match self.stopped().await {
            StopReason::Shutdown => Ok(closed?),
            reason => Err(ServeError::Stopped(reason)),
        }
    }

    /// gRPC health for a server that the caller builds. It reports `SERVING` while this participant serves,
    /// both for the participant's gRPC service name and for the empty name. With a shared journal, the
    /// service name also requires that this process has registered its address, and has sent a heartbeat
    /// within five seconds. Spawns a task that keeps the status up to date.
    pub fn health_service(&self) -> HealthServer<HealthService> {
        let reporter = HealthReporter::new();
        let service = HealthService::from_health_reporter(reporter.clone());
        let now = self.lifecycle().state().borrow().clone();
        let is_ready = *self.lifecycle().readiness().borrow();
        // Sets the status before the first request. No other task has the reporter yet, so the future is
        // ready immediately.
        let reported = set_status(&reporter, &now, is_ready).now_or_never();
        assert!(
            reported.is_some(),
            "setting the initial health status must not block"
        );
        let reporting = report(Arc::clone(self.lifecycle()), reporter);
        spawn_supervised(self.lifecycle(), reporting);
        HealthServer::new(service)
    }

    /// Routes each call to the application's own methods first, and otherwise to the participant's. `calls`
    /// tracks the running calls of the application's methods.
    fn with_own_methods(&self, routes: Routes, calls: &TaskTracker) -> Routes {
        let endpoint = self.endpoint();
        // Checks the caller before the message is read, so that partial messages of other programs cannot
        // exhaust the memory that coordinators' messages need. The endpoint later refuses node-only calls
        // from other processes of this participant.
        let check = move |request: Request<()>| {
            let checked = endpoint.check_peer(request.extensions(), AllowedCallers::NodesAndProcesses);
            checked.map(|()| request)
        };
        let ours = Routes::new(InterceptedService::new(self.service(), check));
        let ours = with_reflection(ours.add_service(self.health_service()));
        let theirs = routes.into_axum_router().layer(CallCounter(calls.clone()));
        theirs.fallback_service(ours.into_axum_router()).into()
    }

    async fn stop_and_linger(&self, calls: TaskTracker) {
        self.shutdown().await;
        calls.close();
        // The wait has a timeout, because a method may never end, such as a stream that its caller keeps
        // open.
        let _ = timeout(self.shutdown_timeout(), calls.wait()).await;
        tokio::time::sleep(CLOSE_GRACE_PERIOD).await;
    }
}

/// Counts the running calls of a service.
#[derive(Clone)]
struct CallCounter(TaskTracker);

impl<S> Layer<S> for CallCounter {
    type Service = CountedService<S>;

    fn layer(&self, inner: S) -> CountedService<S> {
        let calls = self.0.clone();
        CountedService { inner, calls }
    }
}

#[derive(Clone)]
struct CountedService<S> {
    inner: S,
    calls: TaskTracker,
}

impl<S: Service<R>, R> Service<R> for CountedService<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = TrackedFuture<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: R) -> Self::Future {
        self.calls.track_future(self.inner.call(request))
    }
}

/// Reports the state of the participant to gRPC health until it has stopped.
async fn report(lifecycle: Arc<Lifecycle>, reporter: HealthReporter) {
    let (mut state, mut readiness) = (lifecycle.state(), lifecycle.readiness());
    loop {
        let (now, is_ready) = (state.borrow_and_update().clone(), *readiness.borrow_and_update());
        set_status(&reporter, &now, is_ready).await;
        if matches!(now, ParticipantState::Stopped(_)) {
            return release_watchers(reporter).await;
        }
        // Both are cancel-safe. They fail only without a sender, and `lifecycle` owns the senders.
        tokio::select! {
            _ = state.changed() => {}
            _ = readiness.changed() => {}
        }
    }
}

/// Ends the streams of health watchers after the final status, because the server waits for open streams.
/// Later requests get the same status.
async fn release_watchers(mut reporter: HealthReporter) {
    for service in ["", SERVICE] {
        reporter.clear_service_status(service).await;
        reporter
            .set_service_status(service, ServingStatus::NotServing)
            .await;
    }
}

/// The empty name ignores readiness, because a liveness probe must not restart all processes during an outage
/// of their database.
async fn set_status(reporter: &HealthReporter, state: &ParticipantState, is_ready: bool) {
    let is_serving = matches!(state, ParticipantState::Serving);
    for (service, is_healthy) in [("", is_serving), (SERVICE, is_serving && is_ready)] {
        let status = match is_healthy {
            true => ServingStatus::Serving,
            false => ServingStatus::NotServing,
        };
        reporter.set_service_status(service, status).await;
    }
}
