//! The short way to run a participant: one call binds, starts, serves in the background, and waits for the
//! registration. A service with a server of its own uses the separate steps.

use std::future::pending;

use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use unanimo_core::Address;

use crate::lifecycle::StartGuard;
use crate::{Participant, ParticipantOptions, ResourceManager, ServeError, StartError, StopReason};

/// A participant that is served in the background: see [`Participant::spawn`].
///
/// A participant stops itself after a failure, and its process then has to exit (R10), so `main` ends with
/// [`wait`](Self::wait) or [`shutdown_after`](Self::shutdown_after). Dropping the handle does not stop the
/// participant.
#[must_use = "wait for the participant, so that the process exits if it fails"]
pub struct ServerHandle {
    participant: Participant,
    server: JoinHandle<Result<(), ServeError>>,
}

impl Participant {
    /// Listens on the participant's [address](ParticipantOptions::address), [starts](Self::start) it,
    /// [serves](Self::serve) it in the background, and returns when it is [ready](Self::ready). Port 0 stands
    /// for any free port. Dropping the future cancels the start.
    ///
    /// # Errors
    ///
    /// [`StartError`]; the participant does not run, and its port is free.
    pub async fn spawn(
        mut options: ParticipantOptions,
        manager: impl ResourceManager,
    ) -> Result<ServerHandle, StartError> {
        // Bound first: a second process with the same address fails here, before it touches the journal.
        let listener = listen(&mut options.address).await?;
        ServerHandle::serve(Self::start(options, manager).await?, listener).await
    }
}

/// Binds the address. If it asks for any free port, replaces it with the one that the system has chosen.
async fn listen(address: &mut String) -> Result<TcpListener, StartError> {
    let given = address.clone();
    let to_error = |source| StartError::Listen {
        address: given.clone(),
        source,
    };
    if !given.ends_with(":0") {
        let parsed: Address = given.parse()?;
        return TcpListener::bind((parsed.host(), parsed.port()))
            .await
            .map_err(to_error);
    }
    let listener = TcpListener::bind(&given).await.map_err(to_error)?;
    *address = listener.local_addr().map_err(to_error)?.to_string();
    Ok(listener)
}

impl ServerHandle {
    async fn serve(participant: Participant, listener: TcpListener) -> Result<Self, StartError> {
        let guard = StartGuard::new(participant.lifecycle());
        let serving = participant.clone();
        let server = tokio::spawn(async move {
            // A participant without its server would stay registered, and never be reached.
            let _stop = StartGuard::new(serving.lifecycle());
            serving.serve(listener, pending()).await
        });
        let handle = Self { participant, server };
        if let Err(error) = handle.participant.ready().await {
            // An error of the shutdown would repeat this one.
            let _ = handle.shutdown().await;
            return Err(error.into());
        }
        guard.disarm();
        Ok(handle)
    }

    /// The participant, for its statistics or a [`JoinLayer`](crate::JoinLayer).
    pub fn participant(&self) -> &Participant {
        &self.participant
    }

    /// The address at which it is served, with the chosen port in the place of 0.
    pub fn address(&self) -> &str {
        &self.participant.options().address
    }

    /// Waits until the participant has failed, or has been [shut down](Participant::shutdown).
    ///
    /// # Errors
    ///
    /// [`ServeError`] if the participant or its server failed; the process should end with an error.
    pub async fn wait(self) -> Result<(), ServeError> {
        // The task has panicked, or its runtime has ended.
        let broken = Err(ServeError::Stopped(StopReason::Broken));
        self.server.await.unwrap_or(broken)
    }

    /// Stops gracefully, as [`Participant::shutdown`] does, and frees the port.
    ///
    /// # Errors
    ///
    /// As [`wait`](Self::wait).
    pub async fn shutdown(self) -> Result<(), ServeError> {
        self.participant.shutdown().await;
        self.wait().await
    }

    /// As [`wait`](Self::wait), and stops gracefully when `signal` resolves, such as
    /// `tokio::signal::ctrl_c()`.
    ///
    /// # Errors
    ///
    /// As [`wait`](Self::wait).
    pub async fn shutdown_after(self, signal: impl Future + Send) -> Result<(), ServeError> {
        let signal = async { drop(signal.await) };
        self.participant.shutdown_after(signal).await;
        self.wait().await
    }
}
