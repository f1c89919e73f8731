//! Cluster identities in the metadata of calls.
//!
//! If all nodes lose their data, they bootstrap a new cluster with the old name and an empty table; only its
//! identity differs. Each header is optional: without it only the cluster's name is checked.

use std::sync::Arc;

use parking_lot::RwLock;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};
use unanimo_core::table::{ClusterIdentity, Settings};
use unanimo_core::{ClusterId, ParticipantId};

use crate::{ErrorReason, refusal};

/// Header in which a coordinator sends its cluster's identity to a participant or another node, and an
/// initiator sends the identity that it expects.
pub const CLUSTER: &str = "unanimo-cluster-identity";
/// Header in which a participant sends the identity of the cluster in which it prepared its branches.
const MEMBER_OF: &str = "unanimo-member-of";

/// The role of the caller, which selects the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// An initiator, or the cluster itself.
    Cluster,
    /// A participant that calls its cluster; sends `unanimo-member-of`.
    Participant,
}

impl Caller {
    const fn key(self) -> &'static str {
        match self {
            Self::Cluster => CLUSTER,
            Self::Participant => MEMBER_OF,
        }
    }
}

/// An identity and its header value.
type EncodedIdentity = (ClusterIdentity, MetadataValue<Ascii>);

/// Interceptor that adds the known identity to every call. Clones share the identity.
#[derive(Clone, Debug)]
pub struct IdentityHeader {
    caller: Caller,
    known: Arc<RwLock<Option<EncodedIdentity>>>,
}

impl IdentityHeader {
    /// Starts without an identity.
    pub fn of(caller: Caller) -> Self {
        Self {
            caller,
            known: Arc::default(),
        }
    }

    /// Sets the identity for later calls.
    pub fn set(&self, identity: Option<ClusterIdentity>) {
        let named = identity.and_then(|identity| Some((identity, identity.to_string().parse().ok()?)));
        *self.known.write() = named;
    }

    /// The identity that calls carry, or `None` if none is known yet.
    pub fn known(&self) -> Option<ClusterIdentity> {
        let known = self.known.read();
        known.as_ref().map(|(identity, _)| *identity)
    }

    /// Whether another identity has replaced the one that was [known](Self::known) earlier.
    pub fn has_replaced(&self, earlier: Option<ClusterIdentity>) -> bool {
        earlier.is_some() && earlier != self.known()
    }

    /// Adds the header to one call.
    pub fn add_to(&self, metadata: &mut MetadataMap) {
        let known = self.known.read();
        if let Some((_, value)) = &*known {
            metadata.insert(self.caller.key(), value.clone());
        }
    }
}

impl Interceptor for IdentityHeader {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        self.add_to(request.metadata_mut());
        Ok(request)
    }
}

/// Adds the identity of the caller's cluster to one call between its nodes, or between the processes of a
/// participant.
pub fn add_cluster_identity(metadata: &mut MetadataMap, identity: ClusterIdentity) {
    // Hexadecimal digits are a valid header value.
    if let Ok(value) = identity.to_string().parse() {
        metadata.insert(CLUSTER, value);
    }
}

/// The identity in the metadata of a call.
///
/// # Errors
///
/// `MALFORMED` if the header's value is not an identity.
pub fn identity_from_metadata(
    metadata: &MetadataMap,
    caller: Caller,
) -> Result<Option<ClusterIdentity>, Status> {
    let Some(value) = metadata.get(caller.key()) else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(value.as_bytes());
    let identity = text.parse();
    identity
        .map(Some)
        .map_err(|error| refusal(ErrorReason::Malformed, format!("{}: {error}", caller.key())))
}

/// Refuses a call whose cluster identity differs from the one in these settings.
///
/// # Errors
///
/// `WRONG_CLUSTER`, with the remedy.
pub fn check_identity(settings: Option<Settings>, metadata: &MetadataMap) -> Result<(), Status> {
    let ours = settings.map_or("none".to_owned(), |settings| settings.identity.to_string());
    if let Some(expected) = identity_from_metadata(metadata, Caller::Cluster)?
        && settings.is_none_or(|settings| settings.identity != expected)
    {
        return Err(refusal(
            ErrorReason::WrongCluster,
            format!(
                "the call is for the cluster with identity {expected}, and this one has {ours}: it formed anew or was restored, and \
                 may lack decisions of the expected cluster; nothing was started"
            ),
        ));
    }
    if let Some(known) = identity_from_metadata(metadata, Caller::Participant)?
        && settings.is_none_or(|settings| !settings.admits(known))
    {
        let cause = match settings.is_some_and(|settings| !settings.predecessors.is_empty()) {
            true => {
                "it replaces a lost cluster, but its data lacks that identity, as after a second restore. Only if the participant's \
                 cluster is permanently stopped"
            }
            false => {
                "it formed anew, because all of its nodes started with empty data folders. Stop the nodes and mount their folders \
                 again. Only if those are permanently lost"
            }
        };
        return Err(refusal(
            ErrorReason::WrongCluster,
            format!(
                "the participant belongs to the cluster with identity {known}, and this one has {ours}. Check the coordinators' \
                 addresses and their DNS records. If they lead to the right cluster, {cause}, run \
                 `unanimo accept-participants --identity {known}` and start the participant again: \
                 docs/operations/runbook.md, \"All data folders empty\", describes which data is lost"
            ),
        ));
    }
    Ok(())
}

/// Refuses a request with an idempotency key from a client that has pinned another cluster. `pinned` is empty
/// if it has pinned none.
///
/// # Errors
///
/// `WRONG_CLUSTER`, with the remedy; `MALFORMED` if `pinned` is not an identity.
pub fn check_pinned(settings: Option<Settings>, pinned: &str) -> Result<(), Status> {
    if pinned.is_empty() {
        return Ok(());
    }
    let pinned = pinned.parse::<ClusterIdentity>();
    let pinned = pinned.map_err(|error| refusal(ErrorReason::Malformed, format!("identity: {error}")))?;
    if settings.is_some_and(|settings| settings.identity == pinned) {
        return Ok(());
    }
    Err(refusal(
        ErrorReason::WrongCluster,
        format!(
            "this client has used the cluster with identity {pinned}, and this one was restored or formed anew. It may have lost the \
             idempotency key, and would run the request a second time; nothing was started. Check in the participants' data which of \
             the application's open requests have taken effect, then restart it: docs/operations/recovery.md"
        ),
    ))
}

/// Refuses a coordinator's call to a participant that belongs to another cluster.
///
/// # Errors
///
/// `WRONG_CLUSTER`. The message names the participant and its cluster, because the call may be meant for
/// another service.
pub fn check_coordinator(
    participant: &ParticipantId,
    cluster: &ClusterId,
    ours: Option<ClusterIdentity>,
    metadata: &MetadataMap,
) -> Result<(), Status> {
    match (identity_from_metadata(metadata, Caller::Cluster)?, ours) {
        (Some(theirs), Some(ours)) if theirs != ours => Err(refusal(
            ErrorReason::WrongCluster,
            format!(
                "this is participant {participant} of cluster {cluster} with identity {ours}, and the call comes from {theirs}: either a \
                 service of another cluster has the called address, or the cluster formed anew or was restored. See \
                 docs/operations/runbook.md, \"All data folders empty\", and docs/operations/recovery.md"
            ),
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use unanimo_core::Timestamp;
    use unanimo_core::table::Level;

    use super::*;
    use crate::reason_of;

    fn identity(bits: u128) -> ClusterIdentity {
        ClusterIdentity::from_u128(bits)
    }

    #[test]
    fn only_a_cluster_without_predecessors_blames_empty_folders() {
        let (header, mut metadata) = (IdentityHeader::of(Caller::Participant), MetadataMap::new());
        header.set(Some(identity(2)));
        header.add_to(&mut metadata);
        for (predecessor, cause) in [
            (None, "empty data folders"),
            (Some(identity(1)), "a second restore"),
        ] {
            let settings = Settings {
                level: Level::HIGHEST,
                identity: identity(3),
                predecessors: predecessor.into_iter().collect(),
                window: Duration::ZERO,
                since: Timestamp::default(),
                accepted: Timestamp::default(),
            };
            let refused = check_identity(Some(settings), &metadata).unwrap_err();
            let remedy = format!("`unanimo accept-participants --identity {}`", identity(2));
            let message = refused.message();
            assert!(message.contains(cause) && message.contains(&remedy), "{message}");
        }
    }

    #[test]
    fn a_call_with_another_identity_is_refused_unless_an_operator_accepts_the_lost_cluster() {
        let settings = |predecessor: Option<ClusterIdentity>| {
            Some(Settings {
                level: Level::HIGHEST,
                identity: identity(1),
                predecessors: predecessor.into_iter().collect(),
                window: Duration::ZERO,
                since: Timestamp::default(),
                accepted: Timestamp::default(),
            })
        };
        let named = |caller, named: Option<ClusterIdentity>, settings| {
            let (header, mut metadata) = (IdentityHeader::of(caller), MetadataMap::new());
            header.set(named);
            header.add_to(&mut metadata);
            check_identity(settings, &metadata).map_err(|error| reason_of(&error))
        };
        let refused = Err(Some(ErrorReason::WrongCluster));
        for caller in [Caller::Cluster, Caller::Participant] {
            assert_eq!(named(caller, None, settings(None)), Ok(()));
            assert_eq!(named(caller, Some(identity(1)), settings(None)), Ok(()));
            assert_eq!(named(caller, Some(identity(2)), settings(None)), refused);
            assert_eq!(named(caller, Some(identity(2)), None), refused);
        }
        let accepted = settings(Some(identity(2)));
        assert_eq!(named(Caller::Participant, Some(identity(2)), accepted), Ok(()));
        assert_eq!(named(Caller::Cluster, Some(identity(2)), accepted), refused);
        let mut metadata = MetadataMap::new();
        metadata.insert(CLUSTER, MetadataValue::from_static("no identity"));
        let malformed = check_identity(accepted, &metadata).unwrap_err();
        assert_eq!(reason_of(&malformed), Some(ErrorReason::Malformed));
    }
}
