//! What a follower tells the leader about the caller of a forwarded call.
//!
//! The leader sees only the follower's connection, but needs two facts about the original caller. One is its
//! host, for a participant that registers an unspecified address (`0.0.0.0`).
//!
//! The other is its name. Idempotency keys belong to the client's name, and `[[roles]]` may give the same
//! certificate different names at different nodes. So a follower forwards the names in the certificate, and
//! the leader's entry decides. The next leader may have another entry: the table then finds the key by the
//! holder that its binding records.

use http::HeaderMap;
use tonic::Request;
use tonic::metadata::{MetadataMap, MetadataValue};
use unanimo_core::Address;
use unanimo_core::access::{Principal, Role};
use unanimo_transport::certificate::{HolderNames, RoleTable};

/// Metadata of a forwarded call. The receiver does not forward it again, so it cannot loop between two nodes
/// that each consider the other the leader.
pub(super) const FORWARDED: &str = "unanimo-forwarded";
/// Metadata of a forwarded call: the host of the caller.
pub(super) const ORIGIN: &str = "unanimo-origin";

/// The host of the caller, as other machines reach it. None if the transport or the forwarding node does not
/// provide it.
pub(super) fn origin<M>(request: &Request<M>, own: &Address) -> Option<String> {
    if request.metadata().contains_key(FORWARDED) {
        return Some(request.metadata().get(ORIGIN)?.to_str().ok()?.to_owned());
    }
    let ip = request.remote_addr()?.ip().to_canonical();
    // A loopback caller runs on this machine, so other machines reach it at this node's host.
    let is_here = ip.is_loopback() && !own.is_loopback() && !own.is_unspecified();
    Some(if is_here {
        own.host().to_owned()
    } else {
        ip.to_string()
    })
}

/// Sets the origin of a forwarded call, and removes any origin that the caller has set.
pub(super) fn set_origin(metadata: &mut MetadataMap, origin: Option<&str>) {
    metadata.remove(ORIGIN);
    if let Some(origin) = origin.and_then(|origin| origin.parse().ok()) {
        metadata.insert(ORIGIN, origin);
    }
}

/// Metadata of a forwarded call: the subject and the URI in the certificate of its caller.
const HOLDER_KEYS: [&str; 2] = ["unanimo-caller-subject-bin", "unanimo-caller-uri-bin"];

pub(super) fn set_holder(metadata: &mut MetadataMap, holder: &HolderNames) {
    for (key, name) in HOLDER_KEYS.into_iter().zip([&holder.subject, &holder.uri]) {
        metadata.insert_bin(key, MetadataValue::from_bytes(name.as_bytes()));
    }
}

/// The holder that a forwarded call names.
pub(super) fn forwarded_holder(headers: &HeaderMap) -> Option<HolderNames> {
    let metadata = MetadataMap::from_headers(headers.clone());
    let [subject, uri] =
        HOLDER_KEYS.map(|key| String::from_utf8(metadata.get_bin(key)?.to_bytes().ok()?.into()).ok());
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

#[cfg(test)]
mod tests {
    use tonic::transport::server::TcpConnectInfo;

    use super::*;

    fn from(peer: &str) -> Request<()> {
        let mut request = Request::new(());
        request.extensions_mut().insert(TcpConnectInfo {
            local_addr: None,
            remote_addr: Some(peer.parse().unwrap()),
        });
        request
    }

    #[test]
    fn the_origin_is_the_peer_or_the_host_of_this_node() {
        let (far, near) = ("node-1:7101".parse().unwrap(), "127.0.0.1:7101".parse().unwrap());
        for (peer, own, host) in [
            ("10.0.0.7:50000", &far, "10.0.0.7"),
            ("[::ffff:10.0.0.7]:50000", &far, "10.0.0.7"),
            ("[fd00::7]:50000", &far, "fd00::7"),
            ("127.0.0.1:50000", &far, "node-1"),
            ("127.0.0.1:50000", &near, "127.0.0.1"),
        ] {
            assert_eq!(origin(&from(peer), own).as_deref(), Some(host));
        }
        assert_eq!(origin(&Request::new(()), &far), None);
    }

    #[test]
    fn a_forwarded_call_has_the_origin_that_the_follower_names() {
        let own = "node-1:7101".parse().unwrap();
        let mut forwarded = from("10.0.0.2:50000");
        forwarded.metadata_mut().insert(FORWARDED, 2.into());
        assert_eq!(origin(&forwarded, &own), None);
        set_origin(forwarded.metadata_mut(), Some("10.0.0.7"));
        assert_eq!(origin(&forwarded, &own).as_deref(), Some("10.0.0.7"));
        set_origin(forwarded.metadata_mut(), None);
        assert_eq!(origin(&forwarded, &own), None);
    }
}
