//! The interface of faults, and the record of an injected one.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::effect::{FaultEffect, Response};
use crate::cluster::{Cluster, ClusterError};
use crate::late::LateAnswers;

/// Timeout for a healthy cluster after a fault. Ample for a busy machine; the real limit on recovery time is
/// enforced by `checker/liveness/availability.rs`.
pub(super) const HEALTHY_TIMEOUT: Duration = Duration::from_secs(180);

/// An injected fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InjectedFault {
    /// Its name: `kill-leader`.
    pub fault: String,
    /// Nanoseconds since the history began.
    pub begun_ns: u64,
    /// When the fault took effect, which is after its targets were chosen.
    pub in_force_ns: Option<u64>,
    /// When its cause was removed: processes restarted or resumed, links restored. Recovery time starts here.
    pub healed_ns: Option<u64>,
    /// Whether a node, participant or database server was restarted or added during the fault.
    pub has_restarts: Option<bool>,
    /// When the cluster had recovered from this fault: restarted processes have caught up.
    pub ended_ns: u64,
    /// Its description: "kill -9 of c2, the leader".
    pub what: String,
    /// The evidence of its effect. Absent if the fault had no effect or could not prove one; that fails the
    /// run.
    pub evidence: Option<String>,
    /// How the affected process responded, if the fault requires a particular response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub response: Option<Response>,
}

impl InjectedFault {
    /// The description, followed by the evidence.
    pub(crate) fn with_evidence(&self) -> String {
        format!("{}: {}", self.what, self.evidence.as_deref().unwrap_or_default())
    }
}

/// A kind of fault.
pub trait Fault: Send {
    /// Its name on the command line: `kill-leader`.
    fn name(&self) -> &'static str;

    /// The reason why this machine does not support the fault. None if it does.
    fn unavailable(&self) -> Option<String> {
        None
    }

    /// Whether the fault may have no visible effect, for example because the affected processes were idle.
    /// The run then repeats it.
    fn may_pass_unnoticed(&self) -> bool {
        false
    }

    /// The transaction retention that the fault needs, if any. Applies to the whole run.
    fn retention(&self) -> Option<Duration> {
        None
    }

    /// Called before each injection of any fault, so that this fault can collect data throughout the run.
    fn collect_data<'a>(&'a mut self, cluster: &'a Cluster) -> BoxFuture<'a, ()> {
        let _ = cluster;
        Box::pin(async {})
    }

    /// The replies to all messages that this fault has sent.
    fn answers(&self) -> Vec<LateAnswers> {
        Vec::new()
    }

    /// Chooses how long one injection of the fault lasts.
    fn draw_duration(&self, random: &mut StdRng) -> Duration;

    /// Starts the fault, and returns its description.
    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>>;

    /// Ends the fault completely, and returns the evidence of its effect, or `None`. An implementation that
    /// waits for the cluster to recover must first call [`Cluster::note_healed`], as soon as it has removed
    /// the cause.
    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>>;
}

/// A fault could not be started or ended. Fails the run.
#[derive(Debug, Error)]
pub enum NemesisError {
    /// A process cannot be killed, started, or found.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// Any other problem.
    #[error("{0}")]
    Other(String),
}

/// The planted bug M30: a fault that is reported as injected but does nothing. Only the missing evidence
/// reveals it.
pub(super) struct IdleFault {
    fault: Box<dyn Fault>,
}

impl IdleFault {
    pub(super) fn instead_of(fault: Box<dyn Fault>) -> Box<dyn Fault> {
        Box::new(Self { fault })
    }
}

impl Fault for IdleFault {
    fn name(&self) -> &'static str {
        self.fault.name()
    }

    fn unavailable(&self) -> Option<String> {
        self.fault.unavailable()
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        self.fault.draw_duration(random)
    }

    fn begin<'a>(
        &'a mut self,
        _: &'a mut Cluster,
        _: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async { Ok("it began".to_owned()) }.boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        self.fault.end(cluster)
    }
}
