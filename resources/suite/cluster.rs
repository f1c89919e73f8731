//! A real coordinator, and the processes of services.

use std::time::Duration;

use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use unanimo_client::{Client, Decision, Operation, SubmitError};
use unanimo_harness::{InProcessCluster, retry_until_ok, wait_until};
use unanimo_participant::{Bytes, Participant, ParticipantOptions, ResourceManager, Statistics};

use super::support::{TIMEOUT, connect_reserving, patient_options};

/// A cluster of one coordinator.
pub(crate) struct Shop(InProcessCluster);

impl Shop {
    pub(crate) async fn start() -> Self {
        // Long timeouts, because votes may wait for many other steps of a test, or for the restart of a
        // server with a stalled disk.
        let settings = "limits = { voting_timeout_ms = 600000, longest_voting_timeout_ms = 600000 }";
        Self(InProcessCluster::start("shop", 1, settings))
    }

    /// Options for a process with a data folder. Processes with different numbers as `port` have different
    /// addresses.
    pub(crate) fn options(&self, name: &str, port: u16) -> ParticipantOptions {
        let (cluster, data) = ("shop".parse().unwrap(), self.0.folder().join(name));
        let (name, address) = (name.parse().unwrap(), self.0.spare_address(port));
        let mut options = ParticipantOptions::new(cluster, name, address, self.0.addresses(), data);
        // A short maximum backoff, because marks are deleted only after thirty times this duration.
        options.retry_pause_max = Duration::from_millis(10);
        options
    }

    /// Options for a process whose journal is in its database.
    pub(crate) fn without_folder(&self, name: &str, port: u16) -> ParticipantOptions {
        let with_folder = self.options(name, port);
        let (cluster, name) = (with_folder.cluster, with_folder.name);
        ParticipantOptions::without_folder(cluster, name, with_folder.address, with_folder.coordinators)
    }

    /// Serves a participant. Returns when the cluster has confirmed it.
    pub(crate) async fn serve(
        &self,
        options: ParticipantOptions,
        manager: impl ResourceManager,
    ) -> Participant {
        let listener = TcpListener::bind(&options.address).await.unwrap();
        let participant = Participant::start(options, manager).await.unwrap();
        let serving = participant.clone();
        tokio::spawn(async move { serving.serve(listener, std::future::pending()).await });
        wait_until("the registration", async || participant.statistics().registered).await;
        participant
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect("shop".parse().unwrap(), self.0.addresses()).unwrap()
    }
}

/// A simulated process of a service, with a separate runtime.
pub(crate) struct Process {
    runtime: Runtime,
    pub(crate) participant: Participant,
}

impl Process {
    /// Starts a process with reservations, and waits until the cluster has registered it.
    pub(crate) async fn start_reserving(url: &str, options: ParticipantOptions) -> Self {
        let manager = connect_reserving(patient_options(url, &options));
        let process = Self::spawn(options, manager).await;
        process.wait_until_registered().await;
        process
    }

    /// Starts a process without waiting for the cluster. `manager` runs in that process, which so owns its
    /// connections.
    pub(crate) async fn spawn<M: ResourceManager>(
        options: ParticipantOptions,
        manager: impl Future<Output = M> + Send + 'static,
    ) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let starting = runtime.spawn(async move {
            let listener = listen(options.address.clone()).await;
            let participant = Participant::start(options, manager.await).await.unwrap();
            let serving = participant.clone();
            tokio::spawn(async move { serving.serve(listener, std::future::pending()).await });
            participant
        });
        let participant = starting.await.unwrap();
        Self { runtime, participant }
    }

    pub(crate) async fn wait_until_registered(&self) {
        self.wait_until(|statistics| statistics.registered).await;
    }

    pub(crate) async fn wait_until(&self, condition: fn(&Statistics) -> bool) {
        retry_until_ok("the expected statistics", async || {
            let statistics = self.participant.statistics();
            condition(&statistics).then_some(()).ok_or(statistics)
        })
        .await;
    }

    /// Runs a future in this process.
    pub(crate) async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        self.runtime.spawn(work).await.unwrap()
    }

    /// Stops the process immediately, and closes its connections, like a `kill -9`.
    pub(crate) fn kill(self) {
        self.runtime.shutdown_background();
    }
}

/// Binds an address that a killed process may still be releasing.
async fn listen(address: String) -> TcpListener {
    retry_until_ok("a free address", move || TcpListener::bind(address.clone())).await
}

/// Submits a transaction in a background task.
pub(crate) fn submit_bytes<'a>(
    shop: &Shop,
    branches: impl IntoIterator<Item = (&'a str, Bytes)>,
) -> JoinHandle<Result<Decision, SubmitError>> {
    let (client, branches) = (shop.client(), branches.into_iter());
    let branches = branches
        .map(|(name, operation)| (name.parse().unwrap(), Operation::new(operation)))
        .collect();
    tokio::spawn(async move {
        client
            .submit(client.new_transaction(), branches, 10 * TIMEOUT)
            .await
    })
}
