//! Checks a participant that implements the gRPC service by itself, against `docs/guides/own-participant.md`.
//!
//! The kit plays the cluster, so it can send the late, repeated and contradictory messages that a real one sends only after
//! rare faults. The test participant keeps counters. An operation adds 1 to a counter, and has the new value as its result, so
//! the kit reads a counter with a transaction that it aborts.
//!
//! `unanimo-testkit` has the opposite subject: it trusts the participant library, and tests the store below
//! it. It links that library, so this kit cannot build on it and remain independent of what it judges.

mod branch;
mod cases;
mod coordinator;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use unanimo_proto::v1::RegisterRequest;

pub(crate) use self::cases::CASES;
use self::coordinator::Coordinator;
use crate::process::{self, ANY_PORT, DATA, Process, free_address};
use crate::runner::Subject;
use crate::{Result, random_id};

/// The test participant, and the cluster that the kit plays for it.
pub(crate) struct Peer {
    name: String,
    command: Vec<String>,
    folder: PathBuf,
    /// The participant's data.
    data: PathBuf,
    coordinator: Coordinator,
    address: SocketAddr,
    process: Option<Process>,
}

impl Peer {
    pub(crate) async fn new(command: Vec<String>, folder: &Path) -> Result<Self> {
        Ok(Self {
            name: format!("kit-{}", random_id()),
            command,
            folder: folder.to_owned(),
            data: empty_data(folder)?,
            coordinator: Coordinator::start().await?,
            address: ANY_PORT,
            process: None,
        })
    }

    fn spawn(&mut self, coordinator: SocketAddr, data: &Path) -> Result<Process> {
        self.address = free_address()?;
        let mut command = process::command(&self.command[0], coordinator);
        command
            .args(&self.command[1..])
            .env("CONFORM_PORT", self.address.port().to_string())
            .env("CONFORM_FOLDER", data)
            .env("CONFORM_PARTICIPANT", &self.name);
        Process::spawn("participant", command, &self.folder)
    }

    /// Kills the participant. The kit forgets its registration.
    async fn kill(&mut self) -> Result {
        if let Some(process) = self.process.take() {
            process.stop(Signal::SIGKILL).await?;
        }
        self.coordinator.state().registration = None;
        Ok(())
    }

    fn registration(&self) -> Result<RegisterRequest> {
        Ok(self
            .coordinator
            .state()
            .registration
            .clone()
            .ok_or("it has not registered")?)
    }
}

fn empty_data(folder: &Path) -> Result<PathBuf> {
    let data = folder.join(DATA).join(random_id());
    std::fs::create_dir_all(&data)?;
    Ok(data)
}

impl Subject for Peer {
    async fn start_missing(&mut self) -> Result {
        if !self.process.as_mut().is_some_and(Process::is_running) {
            self.kill().await?;
            let mut process = self.spawn(self.coordinator.address, &self.data.clone())?;
            process
                .wait_until(async |_| self.registration().map(drop))
                .await?;
            self.process = Some(process);
        }
        Ok(())
    }

    /// The next case gets a participant without a past.
    async fn discard_work(&mut self) -> Result {
        self.kill().await?;
        self.data = empty_data(&self.folder)?;
        *self.coordinator.state() = Default::default();
        Ok(())
    }

    async fn shut_down(mut self) -> Result {
        self.kill().await
    }
}
