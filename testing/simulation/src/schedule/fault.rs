//! Faults and their times.

use crate::counters::FaultCounter;
use crate::node::Node;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    /// The time of the fault, in milliseconds.
    pub(crate) at_ms: u64,
    pub(crate) fault_kind: FaultKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The node loses power after this many more steps; immediately if 0. Of the unsynced records, `keep`
    /// thousandths survive, and none is torn. If the node is down, it crashes after it has restarted.
    Crash {
        node: Node,
        after: u64,
        down_ms: u64,
        keep: u64,
    },
    /// All nodes lose power simultaneously.
    CrashAll { down_ms: u64 },
    /// The node's next sync fails: the node stops, and is restarted later.
    FailSync { node: Node, down_ms: u64 },
    /// Messages from one node to the other are lost; the opposite direction works.
    Cut { from: Node, to: Node, for_ms: u64 },
    /// All messages to and from the node are lost.
    Isolate { node: Node, for_ms: u64 },
    /// Slows the node down by this factor.
    Slow { node: Node, times: u64, for_ms: u64 },
    /// All messages to the node are delivered again later.
    Replay { node: Node, for_ms: u64 },
    /// The node's wall clock jumps.
    Jump { node: Node, by_ms: i64 },
    /// Copies the participant's disk.
    Copy { node: Node },
    /// Restarts the participant with the last copy of its disk.
    FallBack { node: Node, down_ms: u64 },
    /// An operator restarts the node: modelled as a crash in which all unsynced records survive.
    Restart { node: Node, down_ms: u64 },
    /// The node becomes a candidate immediately, as in a leadership transfer.
    Elect { node: Node },
}

impl FaultKind {
    /// The counter under which this fault is tallied.
    pub(crate) const fn kind(&self) -> FaultCounter {
        match self {
            Self::Crash { after: 0, .. } => FaultCounter::Crash,
            Self::Crash { .. } => FaultCounter::CrashAtAStep,
            Self::CrashAll { .. } => FaultCounter::CrashOfAll,
            Self::FailSync { .. } => FaultCounter::FailedSync,
            Self::Cut { .. } => FaultCounter::OneWayCut,
            Self::Isolate { .. } => FaultCounter::Isolation,
            Self::Slow { .. } => FaultCounter::SlowNode,
            Self::Replay { .. } => FaultCounter::Replay,
            Self::Jump { .. } => FaultCounter::ClockJump,
            Self::Copy { .. } => FaultCounter::DiskCopied,
            Self::FallBack { .. } => FaultCounter::OldDisk,
            Self::Restart { .. } => FaultCounter::RestartByOperator,
            Self::Elect { .. } => FaultCounter::LeadershipMovedByOperator,
        }
    }
}
