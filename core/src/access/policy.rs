//! The access policy: the calls that each role may make. `docs/operations/security.md` shows the same table.

use thiserror::Error;

use super::{AllowedMembers, Call, Role, RoleKind};
use crate::ParticipantId;

/// Whether the holders of a role may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Never.
    Never,
    /// Only for the names in the caller's role: a participant or a node may name only itself, and a client
    /// only the participants that it may use.
    Own,
    /// Always.
    Always,
}

/// A call that the caller's role does not allow. Definite: it has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{call} needs the role {needed}, and the caller is {caller}; {remedy}")]
pub struct Forbidden {
    call: Call,
    caller: Role,
    needed: String,
    remedy: String,
}

/// The server that a caller expects to reach.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Server {
    /// Any coordinator node.
    Node,
    /// The named participant. Another server must not vote or acknowledge under its name.
    Participant(ParticipantId),
}

/// The server's certificate has a different role than the caller expects. The error is definite, because the
/// caller must send nothing to this server.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the server is {found}, not {expected}: check the address, and which certificate the server uses")]
pub struct WrongServer {
    found: Role,
    expected: String,
}

impl Call {
    /// Whether holders of this kind of role may make the call.
    pub const fn access(self, kind: RoleKind) -> Access {
        use Access::{Always, Never, Own};
        // In the order of `RoleKind::ALL`.
        let [node, participant, client, operator] = match self {
            Self::Submit | Self::Commit | Self::Abort | Self::Exchange => [Never, Never, Own, Never],
            Self::Begin => [Never, Never, Always, Never],
            // An agent asks whether the transaction of a ticket is decided.
            Self::GetOutcome => [Never, Always, Always, Always],
            // `unanimo status` also runs with the certificate of a node.
            Self::GetRevocations => [Always, Never, Always, Always],
            Self::Register | Self::Inquire | Self::ReportWaits => [Never, Own, Never, Never],
            // Nodes make these calls to read each other's clocks, to find the leader, and to collect the data
            // of the web page.
            Self::GetStatus | Self::GetTransactions => [Always, Never, Never, Always],
            // A node that has moved corrects its address.
            Self::AddNode => [Own, Never, Never, Always],
            Self::RemoveNode
            | Self::TransferLeader
            | Self::TakeSnapshot
            | Self::Backup
            | Self::ResolveTransaction
            | Self::FinishUpgrade
            | Self::SetRetention
            | Self::AcceptParticipants
            | Self::RemoveParticipant
            | Self::AdmitGeneration
            | Self::RevokeCertificate
            | Self::AbortVoting
            | Self::SettleBranch
            | Self::GetAuditTrail
            | Self::Page => [Never, Never, Never, Always],
            Self::RecordCommand | Self::Raft | Self::Participant => [Always, Never, Never, Never],
            Self::Health | Self::Reflection => [Always, Always, Always, Always],
        };
        match kind {
            RoleKind::Node => node,
            RoleKind::Participant => participant,
            RoleKind::Client => client,
            RoleKind::Operator => operator,
        }
    }

    /// Checks the role alone, before the message is read. A call with [`Access::Own`] must be checked again
    /// with the names in the message.
    ///
    /// # Errors
    ///
    /// The role may not make this call.
    pub fn check(self, role: &Role) -> Result<(), Forbidden> {
        if self.access(role.kind()) != Access::Never {
            return Ok(());
        }
        let allowed = RoleKind::ALL
            .into_iter()
            .filter(|kind| self.access(*kind) != Access::Never);
        let allowed: Vec<_> = allowed.map(RoleKind::as_str).collect();
        // The remedy suggests the last allowed role. If nodes and operators are both allowed, that role is
        // `operator`, because operators lack a certificate more often than nodes do.
        let example = allowed.last().copied().unwrap_or_default();
        let remedy = format!("use a certificate for that role: create one with `unanimo cert {example}`");
        Err(self.forbidden(role, allowed.join(" or "), remedy))
    }

    /// Checks the role and every participant that the message names.
    ///
    /// # Errors
    ///
    /// The role may not make this call, or not for one of the participants.
    pub fn check_participants<'a>(
        self,
        role: &Role,
        participants: impl IntoIterator<Item = &'a ParticipantId>,
    ) -> Result<(), Forbidden> {
        self.check(role)?;
        if self.access(role.kind()) == Access::Always {
            return Ok(());
        }
        let foreign = participants.into_iter().find(|name| !may_name(role, name));
        foreign.map_or(Ok(()), |participant| {
            Err(match role {
                Role::Client { name, .. } => self.forbidden(
                    role,
                    format!("{role} with the right to use {participant}"),
                    format!("`unanimo cert client {name} --may-use` lists the participants that it may use"),
                ),
                Role::Node(_) | Role::Participant(_) | Role::Operator(_) => self.forbidden(
                    role,
                    format!("participant/{participant}"),
                    "each participant uses its own certificate".to_owned(),
                ),
            })
        })
    }

    /// Checks the role and the node that the message names.
    ///
    /// # Errors
    ///
    /// The role may not make this call, or not for this node.
    pub fn check_node(self, role: &Role, node: u64) -> Result<(), Forbidden> {
        self.check(role)?;
        if self.access(role.kind()) == Access::Always || *role == Role::Node(node) {
            return Ok(());
        }
        let remedy = "a node may change only its own address".to_owned();
        Err(self.forbidden(role, format!("node/{node} or operator"), remedy))
    }

    fn forbidden(self, caller: &Role, needed: String, remedy: String) -> Forbidden {
        Forbidden {
            call: self,
            caller: caller.clone(),
            needed,
            remedy,
        }
    }
}

/// Whether a role with [`Access::Own`] may name this participant.
fn may_name(role: &Role, participant: &ParticipantId) -> bool {
    match role {
        Role::Participant(own) => own == participant,
        Role::Client { may_use, .. } => match may_use {
            AllowedMembers::All => true,
            AllowedMembers::Only(participants) => participants.contains(participant),
        },
        Role::Node(_) | Role::Operator(_) => false,
    }
}

impl Forbidden {
    /// The refused call.
    pub fn call(&self) -> Call {
        self.call
    }

    /// The role of its caller.
    pub fn caller(&self) -> &Role {
        &self.caller
    }
}

impl Server {
    /// Checks the role in the server's certificate.
    ///
    /// # Errors
    ///
    /// The server has another role.
    pub fn check(&self, role: &Role) -> Result<(), WrongServer> {
        let expected = match (self, role) {
            (Self::Node, Role::Node(_)) => return Ok(()),
            (Self::Participant(expected), Role::Participant(found)) if expected == found => return Ok(()),
            (Self::Node, _) => "a node of the cluster".to_owned(),
            (Self::Participant(name), _) => format!("participant/{name}"),
        };
        Err(WrongServer {
            found: role.clone(),
            expected,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Principal;

    fn role(path: &str) -> Role {
        let principal: Principal = format!("spiffe://demo/{path}").parse().unwrap();
        principal.role().clone()
    }

    fn name(name: &str) -> ParticipantId {
        ParticipantId::new(name).unwrap()
    }

    /// Each call with the roles that may make it. `~` stands for `Access::Own`.
    const CALLERS: [(Call, &str); 33] = [
        (Call::Submit, "~client"),
        (Call::Begin, "client"),
        (Call::Commit, "~client"),
        (Call::Abort, "~client"),
        (Call::Exchange, "~client"),
        (Call::GetOutcome, "participant client operator"),
        (Call::GetRevocations, "node client operator"),
        (Call::Register, "~participant"),
        (Call::Inquire, "~participant"),
        (Call::ReportWaits, "~participant"),
        (Call::GetStatus, "node operator"),
        (Call::AddNode, "~node operator"),
        (Call::RemoveNode, "operator"),
        (Call::TransferLeader, "operator"),
        (Call::TakeSnapshot, "operator"),
        (Call::Backup, "operator"),
        (Call::ResolveTransaction, "operator"),
        (Call::FinishUpgrade, "operator"),
        (Call::SetRetention, "operator"),
        (Call::AcceptParticipants, "operator"),
        (Call::RemoveParticipant, "operator"),
        (Call::AdmitGeneration, "operator"),
        (Call::RevokeCertificate, "operator"),
        (Call::AbortVoting, "operator"),
        (Call::SettleBranch, "operator"),
        (Call::GetTransactions, "node operator"),
        (Call::GetAuditTrail, "operator"),
        (Call::Page, "operator"),
        (Call::RecordCommand, "node"),
        (Call::Raft, "node"),
        (Call::Participant, "node"),
        (Call::Health, "node participant client operator"),
        (Call::Reflection, "node participant client operator"),
    ];

    #[test]
    fn each_call_is_authorized_only_for_its_roles() {
        let calls: Vec<Call> = CALLERS.iter().map(|(call, _)| *call).collect();
        assert_eq!(calls, Call::ALL);
        // The participant is `a`, and the client may use only `a`.
        let roles = ["node/1", "participant/a", "client/c/may-use/a", "operator/o"].map(role);
        for (call, callers) in CALLERS {
            for role in &roles {
                let kind = role.kind().as_str();
                let mut callers = callers.split(' ');
                let cell = callers.find(|caller| caller.trim_start_matches('~') == kind);
                let (own, others) = (cell.is_some(), cell.is_some_and(|cell| !cell.starts_with('~')));
                assert_eq!(call.check(role).is_ok(), own, "{call} {role}");
                let checked = match role {
                    Role::Node(id) => [*id, 2].map(|node| call.check_node(role, node)),
                    _ => ["a", "b"].map(|participant| call.check_participants(role, &[name(participant)])),
                };
                assert_eq!(
                    checked.map(|result| result.is_ok()),
                    [own, others],
                    "{call} {role}"
                );
            }
        }
    }

    #[test]
    fn one_foreign_participant_among_others_is_refused() {
        let limited = role("client/billing/may-use/a/b");
        let check = |role: &Role, names: &[&str]| {
            let names: Vec<_> = names.iter().map(|one| name(one)).collect();
            Call::Submit.check_participants(role, &names)
        };
        assert_eq!(check(&limited, &[]), Ok(()));
        assert_eq!(check(&limited, &["a", "b"]), Ok(()));
        assert!(check(&limited, &["a", "b", "c"]).is_err());
        assert_eq!(check(&role("client/billing"), &["a", "b", "c"]), Ok(()));
    }

    #[test]
    fn a_name_gives_no_right_to_a_similar_one() {
        let names = [
            "bank",
            "bank-admin",
            "my-bank",
            "bank1",
            "bank2",
            "bank10",
            "bank-1",
        ];
        for own in names {
            let client = role(&format!("client/billing/may-use/{own}"));
            let participant = role(&format!("participant/{own}"));
            for other in names {
                let named = [name(other)];
                let granted = [
                    Call::Submit.check_participants(&client, &named).is_ok(),
                    Call::Register.check_participants(&participant, &named).is_ok(),
                    Server::Participant(name(other)).check(&participant).is_ok(),
                ];
                assert_eq!(granted, [own == other; 3], "{own} {other}");
            }
        }
        for (own, other) in [(1, 11), (11, 1), (12, 13)] {
            assert!(
                Call::AddNode
                    .check_node(&role(&format!("node/{own}")), other)
                    .is_err()
            );
        }
    }

    #[test]
    fn a_refusal_names_the_missing_role_and_the_remedy() {
        let (bank, billing) = (role("participant/bank-north"), role("client/billing/may-use/a"));
        let south = [name("bank-south")];
        for (refused, names) in [
            (
                Call::Submit.check(&bank),
                [
                    "Submit needs the role client,",
                    "participant/bank-north",
                    "cert client",
                ],
            ),
            (
                Call::GetStatus.check(&bank),
                [
                    "the role node or operator,",
                    "participant/bank-north",
                    "cert operator",
                ],
            ),
            (
                Call::Register.check_participants(&bank, &south),
                [
                    "Register needs the role participant/bank-south,",
                    "is participant/bank-north",
                    "its own",
                ],
            ),
            (
                Call::Submit.check_participants(&billing, &south),
                [
                    "the role client/billing with the right to use bank-south,",
                    "is client/billing",
                    "cert client billing --may-use",
                ],
            ),
            (
                Call::AddNode.check_node(&role("node/1"), 2),
                ["the role node/2 or operator,", "is node/1", "its own address"],
            ),
        ] {
            let refused = refused.unwrap_err().to_string();
            assert!(names.iter().all(|name| refused.contains(name)), "{refused}");
        }
    }

    #[test]
    fn a_server_has_the_expected_role() {
        let bank = Server::Participant(name("bank-north"));
        for (found, is_node, is_bank) in [
            ("node/2", true, false),
            ("participant/bank-north", false, true),
            ("participant/bank-south", false, false),
            ("client/bank-north", false, false),
            ("operator/bank-north", false, false),
        ] {
            let found = role(found);
            assert_eq!(Server::Node.check(&found).is_ok(), is_node, "{found}");
            assert_eq!(bank.check(&found).is_ok(), is_bank, "{found}");
        }
        let wrong = bank
            .check(&role("participant/bank-south"))
            .unwrap_err()
            .to_string();
        assert!(
            wrong.contains("is participant/bank-south, not participant/bank-north"),
            "{wrong}"
        );
    }
}
