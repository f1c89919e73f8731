//! The calls that the policy distinguishes, with the paths of their gRPC methods.

use std::fmt;

/// Defines the calls, each with the path of its gRPC method, or with the common prefix of a service's
/// methods.
macro_rules! calls {
    ($($(#[$doc:meta])* $call:ident $path:literal,)*) => {
        /// An entry of the access policy: one gRPC method, or a whole service if all its methods have the
        /// same callers.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Call {
            $($(#[$doc])* $call,)*
        }

        impl Call {
            /// All calls.
            pub const ALL: &[Self] = &[$(Self::$call,)*];

            const fn path(self) -> &'static str {
                match self {
                    $(Self::$call => $path,)*
                }
            }
        }
    };
}

calls! {
    /// Runs a transaction.
    Submit "/unanimo.v1.Coordinator/Submit",
    /// Starts an interactive transaction.
    Begin "/unanimo.v1.Coordinator/Begin",
    /// Commits an interactive transaction.
    Commit "/unanimo.v1.Coordinator/Commit",
    /// Aborts a transaction unless it is decided.
    Abort "/unanimo.v1.Coordinator/Abort",
    /// `Submit` and `Commit` on a stream. The policy applies to each call on the stream, too.
    Exchange "/unanimo.v1.Coordinator/Exchange",
    /// Asks for an outcome.
    GetOutcome "/unanimo.v1.Coordinator/GetOutcome",
    /// Asks for the revoked certificates.
    GetRevocations "/unanimo.v1.Coordinator/GetRevocations",
    /// Registers a participant.
    Register "/unanimo.v1.Coordinator/Register",
    /// Asks for the decisions of branches in doubt.
    Inquire "/unanimo.v1.Coordinator/Inquire",
    /// Reports operations that wait for locks.
    ReportWaits "/unanimo.v1.Coordinator/ReportWaits",
    /// The state of a node.
    GetStatus "/unanimo.v1.Admin/GetStatus",
    /// Adds a node, or corrects its address.
    AddNode "/unanimo.v1.Admin/AddNode",
    /// Removes a node.
    RemoveNode "/unanimo.v1.Admin/RemoveNode",
    /// Hands over the leadership.
    TransferLeader "/unanimo.v1.Admin/TransferLeader",
    /// Writes a snapshot.
    TakeSnapshot "/unanimo.v1.Admin/TakeSnapshot",
    /// Reads the replicated state of the cluster.
    Backup "/unanimo.v1.Admin/Backup",
    /// Records the decision of a transaction that a lost cluster may have decided.
    ResolveTransaction "/unanimo.v1.Admin/ResolveTransaction",
    /// Raises the level of the cluster.
    FinishUpgrade "/unanimo.v1.Admin/FinishUpgrade",
    /// Changes the retention window.
    SetRetention "/unanimo.v1.Admin/SetRetention",
    /// Admits the participants of a lost cluster.
    AcceptParticipants "/unanimo.v1.Admin/AcceptParticipants",
    /// Removes a participant.
    RemoveParticipant "/unanimo.v1.Admin/RemoveParticipant",
    /// Lets a waiting generation of a participant replace the running one.
    AdmitGeneration "/unanimo.v1.Admin/AdmitGeneration",
    /// Revokes a certificate.
    RevokeCertificate "/unanimo.v1.Admin/RevokeCertificate",
    /// Aborts a transaction that waits for votes.
    AbortVoting "/unanimo.v1.Admin/AbortVoting",
    /// Ends a branch whose decision an operator has applied by hand, or stops the delivery of an abort to a
    /// member.
    SettleBranch "/unanimo.v1.Admin/SettleBranch",
    /// The transactions that have not ended.
    GetTransactions "/unanimo.v1.Admin/GetTransactions",
    /// The audit trail.
    GetAuditTrail "/unanimo.v1.Admin/GetAuditTrail",
    /// The page that shows the cluster in a browser, and its data.
    Page "/page/",
    /// Forwards an audit entry to the leader, from the node that received the operator's command.
    RecordCommand "/unanimo.v1.Admin/RecordCommand",
    /// The Raft messages between nodes.
    Raft "/unanimo.internal.v1.Raft/",
    /// Every call to a participant, such as `Prepare`.
    Participant "/unanimo.v1.Participant/",
    /// The gRPC health check.
    Health "/grpc.health.v1.Health/",
    /// gRPC reflection: the schema, which is public.
    Reflection "/grpc.reflection.",
}

impl Call {
    /// The call for a request path, such as `/unanimo.v1.Coordinator/Submit`.
    ///
    /// None for a method that this version lacks, and for a method of another service on a participant's
    /// port. Only the server can distinguish the two: a coordinator answers both with `UNIMPLEMENTED`.
    pub fn of_path(path: &str) -> Option<Self> {
        let is_at = |call: &Self| {
            let known = call.path();
            path == known || (known.ends_with(['/', '.']) && path.starts_with(known))
        };
        Self::ALL.iter().copied().find(is_at)
    }

    /// Whether this is an operator's command, which the audit trail records: every method of `Admin` except
    /// queries and `RecordCommand`.
    pub fn is_command(self) -> bool {
        let is_exempt = matches!(
            self,
            Self::GetStatus | Self::GetTransactions | Self::GetAuditTrail | Self::RecordCommand
        );
        self.path().starts_with("/unanimo.v1.Admin/") && !is_exempt
    }
}

/// The name of the method, or of the service.
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_operators_are_recorded() {
        for (call, is_command) in [
            (Call::AddNode, true),
            (Call::Backup, true),
            (Call::GetStatus, false),
            (Call::RecordCommand, false),
            (Call::Abort, false),
            (Call::Page, false),
        ] {
            assert_eq!(call.is_command(), is_command, "{call}");
        }
    }

    #[test]
    fn a_path_maps_to_at_most_one_call() {
        for call in Call::ALL {
            let path = call.path();
            let is_method = !path.ends_with(['/', '.']);
            assert_eq!(Call::of_path(path), Some(*call));
            assert_eq!(
                Call::of_path(&format!("{path}Any")),
                (!is_method).then_some(*call)
            );
        }
        for unknown in [
            "",
            "/",
            "/unanimo.v1.Coordinator/",
            "/unanimo.v1.Coordinator/submit",
            "/unanimo.v1.Admin/Reboot",
            "/unanimo.v1.ParticipantX/Prepare",
            "unanimo.v1.Coordinator/Submit",
            "/shop.Orders/Submit",
        ] {
            assert_eq!(Call::of_path(unknown), None, "{unknown}");
        }
    }
}
