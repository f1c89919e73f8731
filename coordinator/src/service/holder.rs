//! Gives a client one name, at whichever node its call arrives.
//!
//! Idempotency keys belong to the client's name, and `[[roles]]` may give the same certificate different
//! names at different nodes. So a follower forwards the names in the certificate, and the leader's entry
//! decides. The next leader may have another entry: the table then finds the key by the holder that its
//! binding records.

use http::HeaderMap;
use tonic::metadata::{MetadataMap, MetadataValue};
use unanimo_core::access::{Principal, Role};
use unanimo_transport::certificate::{HolderNames, RoleTable};

/// Metadata of a forwarded call: the subject and the URI in the certificate of its caller. Nodes of the
/// previous release send neither.
const KEYS: [&str; 2] = ["unanimo-caller-subject-bin", "unanimo-caller-uri-bin"];

pub(super) fn set_holder(metadata: &mut MetadataMap, holder: &HolderNames) {
    for (key, name) in KEYS.into_iter().zip([&holder.subject, &holder.uri]) {
        metadata.insert_bin(key, MetadataValue::from_bytes(name.as_bytes()));
    }
}

/// The holder that a forwarded call names.
pub(super) fn forwarded_holder(headers: &HeaderMap) -> Option<HolderNames> {
    let metadata = MetadataMap::from_headers(headers.clone());
    let [subject, uri] =
        KEYS.map(|key| String::from_utf8(metadata.get_bin(key)?.to_bytes().ok()?.into()).ok());
    Some(HolderNames {
        subject: subject?,
        uri: uri?,
    })
}

/// The caller of a forwarded call, under the name that this node has for it. Without an entry here the
/// follower's name stands, so that a new client works while its entry is added to one node after the other.
pub(super) fn rename(caller: Principal, holder: &HolderNames, roles: &RoleTable) -> Principal {
    let (Role::Client { may_use, .. }, Some(Role::Client { name, .. })) =
        (caller.role(), roles.entry(holder).map(Principal::role))
    else {
        return caller;
    };
    let role = Role::Client {
        name: name.clone(),
        may_use: may_use.clone(),
    };
    Principal::new(caller.cluster().clone(), role).unwrap_or(caller)
}
