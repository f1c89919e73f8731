//! Short names of processes and transactions: `c1`, `p2`, `t1`.

use std::fmt;
use std::sync::LazyLock;

use unanimo_core::{ClusterId, ParticipantId, TransactionId};

static CLUSTER: LazyLock<ClusterId> = LazyLock::new(|| ClusterId::new("cluster").unwrap());

static PARTICIPANTS: LazyLock<Vec<ParticipantId>> = LazyLock::new(|| {
    let id = |number| ParticipantId::new(&Member(number).to_string()).unwrap();
    (1..=9).map(id).collect()
});

pub(super) fn cluster_id() -> ClusterId {
    CLUSTER.clone()
}

/// The name of a transaction, from the random bits of its id.
pub(crate) fn name(id: TransactionId) -> impl fmt::Display {
    fmt::from_fn(move |f| write!(f, "t{}", id.as_u128() & 0x3fff_ffff_ffff_ffff))
}

/// The participant `p1`, `p2` and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Member(pub(crate) usize);

impl Member {
    pub(crate) fn of(id: &ParticipantId) -> Self {
        let index = PARTICIPANTS.iter().position(|known| known == id);
        Self(1 + index.expect("all participants are known"))
    }

    pub(crate) fn id(self) -> &'static ParticipantId {
        &PARTICIPANTS[self.0 - 1]
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p{}", self.0)
    }
}

/// One incarnation of a coordinator node. A restart loses the node's state, and replies to an earlier
/// incarnation are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct NodeRun {
    pub(crate) node: usize,
    pub(crate) run: u32,
}

impl fmt::Display for NodeRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.run {
            1 => write!(f, "c{}", self.node),
            run => write!(f, "c{}.{run}", self.node),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Process {
    Node(usize),
    Participant(Member),
}
