//! Roles of callers, and the participants that a client may use.

use std::fmt;

use thiserror::Error;

use crate::{ClientId, IdError, Members, OperatorId, ParticipantId};

/// The role that a certificate gives its holder in a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// A coordinator node, by its id.
    Node(u64),
    /// A participant, by its name.
    Participant(ParticipantId),
    /// An initiator of transactions.
    Client {
        /// The name that its certificate states.
        name: ClientId,
        /// The participants that may be members of its transactions.
        may_use: AllowedMembers,
    },
    /// An operator, by name.
    Operator(OperatorId),
}

/// The participants that may be members of a client's transactions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AllowedMembers {
    /// Every participant of the cluster.
    All,
    /// Only the listed participants.
    Only(Members),
}

/// A role without its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RoleKind {
    /// The kind of [`Role::Node`].
    Node,
    /// The kind of [`Role::Participant`].
    Participant,
    /// An initiator of transactions.
    Client,
    /// The kind of [`Role::Operator`].
    Operator,
}

/// A malformed name in a role.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RoleError {
    /// The id of a node is not a positive number.
    #[error("a node id must be a positive integer")]
    BadNode,
    /// The name of a participant, client or operator is malformed.
    #[error(transparent)]
    BadName(#[from] IdError),
}

impl RoleKind {
    /// All kinds, in the order of the policy's columns.
    pub const ALL: [Self; 4] = [Self::Node, Self::Participant, Self::Client, Self::Operator];

    /// The kind with this [word](Self::as_str).
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == word)
    }

    /// The word for the kind in URIs, commands and configurations.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Participant => "participant",
            Self::Client => "client",
            Self::Operator => "operator",
        }
    }
}

impl fmt::Display for RoleKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Role {
    /// The role of this kind and name. A client role created this way may use all participants.
    ///
    /// # Errors
    ///
    /// The name is malformed.
    pub fn new(kind: RoleKind, name: &str) -> Result<Self, RoleError> {
        Ok(match kind {
            RoleKind::Node => Self::Node(parse_node(name)?),
            RoleKind::Participant => Self::Participant(ParticipantId::new(name)?),
            RoleKind::Client => Self::Client {
                name: ClientId::new(name)?,
                may_use: AllowedMembers::All,
            },
            RoleKind::Operator => Self::Operator(OperatorId::new(name)?),
        })
    }

    /// The role without its name.
    pub const fn kind(&self) -> RoleKind {
        match self {
            Self::Node(_) => RoleKind::Node,
            Self::Participant(_) => RoleKind::Participant,
            Self::Client { .. } => RoleKind::Client,
            Self::Operator(_) => RoleKind::Operator,
        }
    }
}

/// Kind and name, such as `client/billing`. It stays the same when the certificate is renewed.
impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind();
        match self {
            Self::Node(id) => write!(f, "{kind}/{id}"),
            Self::Participant(name) => write!(f, "{kind}/{name}"),
            Self::Client { name, .. } => write!(f, "{kind}/{name}"),
            Self::Operator(name) => write!(f, "{kind}/{name}"),
        }
    }
}

/// Accepts only the canonical spelling of a node id. It rejects `+1` and `01`, which `str::parse` would read
/// as 1.
fn parse_node(text: &str) -> Result<u64, RoleError> {
    let node = text.parse().ok();
    let node = node.filter(|node: &u64| *node > 0 && node.to_string() == text);
    node.ok_or(RoleError::BadNode)
}
